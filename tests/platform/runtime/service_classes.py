"""Runs the scripts of the classes mariadb, kafka and redis against their real servers, without a platform.

It needs root, and mount and network namespaces of its own: `unshare --mount --net python3 service_classes.py`.
"""

import codecs
import concurrent.futures
import contextlib
import json
import os
import resource
import shutil
import subprocess
import sys
import time
import unittest
import unittest.mock
from collections.abc import Callable
from pathlib import Path

sys.dont_write_bytecode = True

import confluent_kafka
import confluent_kafka.admin
import redis

SERVICES = Path(__file__).resolve().parents[3] / "services"
os.environ.update(
    MEMBER_INDEX="0",
    MEMBER_NAME="shop-0",
    MEMBER_ADDRESS="127.0.0.1",
    MEMBER_ADDRESSES="127.0.0.1",
    CLUSTER_NAME="shop",
    CLUSTER_SECRET="secret",
    CLUSTER_FILE="/tmp/cluster.json",
    ENGINE_VERSION="10.11",
    MEMORY_MIB="8",
    PYTHONDONTWRITEBYTECODE="1",
)
sys.path.insert(0, str(SERVICES / "mariadb"))

import binlog
import differences
import loading
import member
import schemas
import server
import volume

# The first line of a dump that `dujiang service import` has converted to UTF-8.
DECODED = b"DECODED\n"
END = "-- Dump completed\n"
MYSQL_8_DUMP = """/*!50503 SET NAMES utf8mb4 */;
{database}
CREATE TABLE `accounts` (`no` varchar(20) NOT NULL, PRIMARY KEY (`no`)) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
INSERT INTO `accounts` VALUES ('a1');
DELIMITER ;;
CREATE DEFINER=`root`@`%` PROCEDURE `find`(p_no varchar(20))
SELECT no FROM accounts WHERE no = p_no ;;
CREATE DEFINER=`root`@`%` FUNCTION `first`() RETURNS varchar(20) CHARSET utf8mb4 DETERMINISTIC
RETURN 'a1' ;;
DELIMITER ;
"""
SEVERAL_DUMP = """CREATE DATABASE `ry-cloud`;
USE `ry-cloud`;
CREATE TABLE `log` (`text` text);
INSERT INTO `log` VALUES ('same'),('same');
CREATE DATABASE `ry_config`;
USE `ry_config`;
CREATE TABLE `log` (`id` int PRIMARY KEY);
INSERT INTO `log` VALUES (1);
USE `ry-cloud`;
CREATE VIEW `counts` AS SELECT (SELECT COUNT(*) FROM `log`) a, (SELECT COUNT(*) FROM `ry_config`.`log`) b;
"""
# These definitions have the forms that mysqldump 8.4 writes.
DIFFERENT_DUMP = """CREATE DATABASE /*!32312 IF NOT EXISTS*/ `bank` /*!40100 DEFAULT CHARACTER SET utf8mb4 */ /*!80016 DEFAULT ENCRYPTION='Y' */;
CREATE TABLE `places` (
  `id` int NOT NULL,
  `details` json DEFAULT NULL,
  `note` int DEFAULT NULL /*!80023 INVISIBLE */,
  `position` point NOT NULL /*!80003 SRID 4326 */,
  KEY `k` (`id`) /*!80000 INVISIBLE */,
  CONSTRAINT `c` CHECK ((`id` > 0)) /*!80016 NOT ENFORCED */
) /*!50100 TABLESPACE `archive` */ ENGINE=InnoDB;
"""
UNSUPPORTED_DUMP = """CREATE TABLE `old` (`id` int) ENGINE=MyISAM DEFAULT CHARSET=gb18030;
CREATE TABLE `texts` (
  `name` varchar(20) COLLATE utf8mb4_zh_0900_as_cs,
  `size` int GENERATED ALWAYS AS (length(`name`)) STORED NOT NULL,
  KEY `k` (`size`,(lower(`name`))),
  FULLTEXT KEY `f` (`name`) /*!50100 WITH PARSER `ngram` */
) ENGINE=InnoDB COMPRESSION='zlib'
/*!50100 PARTITION BY HASH (`size`) */;
DELIMITER ;;
/*!50106 CREATE*/ /*!50117 DEFINER=`root`@`%`*/ /*!50106 EVENT `nightly` ON SCHEDULE EVERY 1 DAY DO DELETE FROM old */ ;;
CREATE DEFINER=`root`@`%` PROCEDURE `report`()
BEGIN
  SELECT any_value(id), details->>'$.a', 1 MEMBER OF (CAST('[1]' AS JSON)) FROM places, LATERAL (SELECT 1) l FOR SHARE;
  INSERT INTO old VALUES ROW(1);
  INSERT INTO old VALUES (1) AS new ON DUPLICATE KEY UPDATE id = new.id;
END ;;
DELIMITER ;
"""
NAMES_DUMP = """/*!40101 SET NAMES {charset} */;
CREATE TABLE `客户` (`id` int PRIMARY KEY, `name` text) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4;
INSERT INTO `客户` VALUES (1,'王錦'),(2,'李\\'冰');
"""


def setUpModule() -> None:
    if os.readlink("/proc/self/ns/mnt") == os.readlink(f"/proc/{os.getppid()}/ns/mnt"):
        sys.exit(__doc__)

    if not os.path.exists("/volume"):
        os.mkdir("/volume")
        unittest.addModuleCleanup(os.rmdir, "/volume")
    for directory in ["/volume", "/tmp"]:
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], check=True)
        unittest.addModuleCleanup(subprocess.run, ["umount", "--lazy", directory], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    server.COMMON_OPTIONS += "user=root\n"
    set_parameters()


def set_parameters(**parameters: str) -> None:
    member.write_json(os.environ["CLUSTER_FILE"], {"accounts": {"web": "password"}, "parameters": parameters})


def script(path: str, *arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess:
    """Runs a class's script with the memory that a member has for scripts."""

    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_AS, (400 << 20, 400 << 20))
        resource.setrlimit(resource.RLIMIT_CPU, (60, 60))

    return subprocess.run([sys.executable, SERVICES / path, *arguments], input=stdin, capture_output=True, preexec_fn=limit)


def with_scratch_server(module: str, function: str, stdin: bytes) -> subprocess.CompletedProcess:
    """Runs a script of MariaDB that starts a server. A member is not root, but this test is."""
    code = f"import member, server, {module}; server.COMMON_OPTIONS += 'user=root\\n'; member.run({module}.{function})"
    return subprocess.run([sys.executable, "-c", code], cwd=SERVICES / "mariadb", input=stdin, capture_output=True)


def wait_for(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, condition
        time.sleep(0.2)


class Import(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        server.create("/volume/import", member.SOCKET)
        cls.admin = cls.enterClassContext(server.standalone("/volume/import", member.SOCKET))

    def load(self, dump: bytes, status: int = 0) -> str:
        for name in schemas.existing(self.admin):
            member.execute(self.admin, f"DROP DATABASE `{name}`")
        schemas.create(self.admin, "shop")
        result = script("mariadb/dump_import.py", stdin=dump)
        self.assertEqual(result.returncode, status, result.stderr)
        return (result.stdout + result.stderr).decode()

    def query(self, statement: str) -> tuple:
        with loading.connect_as_owner() as connection:
            return member.query(connection, statement)

    def test_routines_and_later_tables_compare_with_imported_tables(self) -> None:
        declared = "CREATE DATABASE /*!32312 IF NOT EXISTS*/ `bank` /*!40100 DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_ai_ci */ /*!80016 DEFAULT ENCRYPTION='N' */;"
        for database in ["", declared]:
            summary = self.load((MYSQL_8_DUMP.format(database=database) + END).encode())
            self.assertIn("collation is utf8mb4_uca1400_nopad_ai_ci", summary)
            self.assertEqual(self.query("CALL find('A1')"), (("a1",),))
            self.assertEqual(self.query("SELECT no FROM accounts WHERE no = first()"), (("a1",),))
            self.query("CREATE TABLE cards (no varchar(20) PRIMARY KEY)")
            self.assertEqual(self.query("SELECT 1 FROM cards JOIN accounts USING (no)"), ())

    def test_restored_routine_keeps_its_collation(self) -> None:
        self.load((MYSQL_8_DUMP.format(database="") + END).encode())
        self.query("ALTER DATABASE COLLATE utf8mb4_general_ci")
        restored = script("mariadb/backup.py", "restore", stdin=script("mariadb/backup.py", "backup").stdout)
        self.assertEqual(restored.returncode, 0, restored.stderr)
        self.assertEqual(self.query("CALL find('A1')"), (("a1",),))

    def test_reads_what_windows_saves(self) -> None:
        for charset in ["utf8mb4", "gbk"]:
            text = (NAMES_DUMP.format(charset=charset) + END).replace("\n", "\r\n")
            for dump in [text.encode("gbk" if charset == "gbk" else "utf-8"), text.encode("utf-8-sig"), DECODED + text.encode()]:
                self.load(dump)
                self.assertEqual(self.query("SELECT name FROM 客户 ORDER BY id"), (("王錦",), ("李'冰",)))

    def test_binary_value_is_intact_or_refused(self) -> None:
        def dump(value: bytes, columns: str = "") -> bytes:
            start = f"CREATE TABLE t (id int PRIMARY KEY, name text, photo blob);\nINSERT INTO t {columns} VALUES (1,'王,(',NULL),(2,'芳',"
            return start.encode() + value + b");\n" + END.encode()

        for marked in [codecs.BOM_UTF8 + dump(b"_binary '\xcd\xf5'"), DECODED + dump(b"0xCDF5")]:
            self.load(marked)
            self.assertEqual(self.query("SELECT name, photo FROM t ORDER BY id"), (("王,(", None), ("芳", b"\xcd\xf5")))

        for changed in [DECODED + dump("'王'".encode()), DECODED + dump(b"''", "(id, `photo`, name)"), codecs.BOM_UTF8 + dump("'\ufffd'".encode())]:
            self.assertRegex(self.load(changed, status=1), "Line 2 has a binary value of t.photo.*--hex-blob")

    def test_real_dump_in_gbk_keeps_text_and_binary_values(self) -> None:
        self.load((NAMES_DUMP.format(charset="utf8mb4") + END).encode())
        pairs = bytes(byte for first in range(0x7F, 0x100) for second in range(0x100) for byte in (first, second))
        self.query("ALTER TABLE 客户 ADD photo mediumblob COMMENT '錦'")
        self.query(f"UPDATE 客户 SET photo = x'{pairs.hex()}'")
        rows = self.query("SELECT * FROM 客户")

        command = ["mariadb-dump", f"--defaults-file={member.SOCKET}.cnf", "--default-character-set=gbk", "shop"]
        self.load(subprocess.run(command, check=True, capture_output=True).stdout)
        self.assertEqual(self.query("SELECT * FROM 客户"), rows)

    def test_names_the_line_that_contradicts_the_declared_encoding(self) -> None:
        text = NAMES_DUMP.format(charset="utf8mb4").replace("客户", "c") + END
        for dump in [text, text.replace("錦", "芳")]:
            self.assertIn("Line 3 has binary data, or text that is not UTF-8", self.load(dump.encode("gbk"), status=1))

        table = "CREATE TABLE t (id int PRIMARY KEY) COMMENT '客户';\n"
        for statement in [table, "CREATE FUNCTION f() RETURNS text DETERMINISTIC RETURN '客户';\n"]:
            dump = "SET NAMES utf8mb4;\nSET sql_mode = '';\n" + statement + END
            self.assertIn("Line 3 has binary data", self.load(dump.encode("gbk"), status=1))

    def test_several_schemas_are_imported_and_restored(self) -> None:
        self.load((SEVERAL_DUMP + END).encode())
        backup = script("mariadb/backup.py", "backup").stdout
        verified = with_scratch_server("backup", "verify", backup)
        self.assertEqual(verified.returncode, 0, verified.stderr[-2000:])

        schemas.create(self.admin, "later")
        self.query("DELETE FROM `ry-cloud`.log")
        restored = script("mariadb/backup.py", "restore", stdin=backup)
        self.assertEqual(restored.returncode, 0, restored.stderr)
        self.assertEqual(schemas.existing(self.admin), ["ry-cloud", "ry_config", "shop"])
        self.assertEqual(self.query("SELECT * FROM `ry-cloud`.counts"), ((2, 1),))

        # Other schemas need not be empty, and an interrupted import loses only its own.
        loading.ClosedDatabase("import").empty(["shop"])
        self.query("CREATE TABLE half (id int)")
        self.assertEqual(script("mariadb/dump_import.py", stdin=f"CREATE TABLE whole (id int);\n{END}".encode()).returncode, 0)
        self.assertEqual(self.query("SHOW TABLES") + self.query("SELECT * FROM `ry-cloud`.counts"), (("whole",), (2, 1)))
        self.assertIn(b"ry-cloud is not empty", script("mariadb/dump_import.py", stdin=(SEVERAL_DUMP + END).encode()).stderr)

    def next_second(self) -> int:
        """Commits heartbeats around the start of the next second, as a member does, and returns that second."""
        second = int(time.time()) + 1
        wait_for(lambda: time.time() >= second)
        member.execute(self.admin, "UPDATE dujiang_member.heartbeat SET beats = beats + 1 WHERE member = 0")
        return second

    def rewind(self, backup: bytes, second: int) -> subprocess.CompletedProcess:
        return with_scratch_server("rewind", "main", b"%d\n%s" % (second, backup))

    def test_rewinds_to_any_second_after_a_backup(self) -> None:
        self.load(f"CREATE TABLE account (id int PRIMARY KEY, name text);\nINSERT INTO account VALUES (1,'王芳');\n{END}".encode())
        self.query("TRUNCATE account")
        before_backup = self.next_second()
        backup = script("mariadb/backup.py", "backup").stdout

        states = {}
        for statements in [
            ["INSERT INTO account VALUES (1, '李冰')", "SET STATEMENT timestamp = 2100000000 FOR INSERT INTO account VALUES (2, UUID())"],
            ["CREATE TABLE log (line text)", "CREATE TRIGGER t AFTER UPDATE ON account FOR EACH ROW INSERT INTO log VALUES (OLD.name)"],
            ["UPDATE account SET name = 'wrong'", "ALTER TABLE account ADD balance int DEFAULT 7"],
            ["DROP TABLE account"],
        ]:
            for statement in statements:
                self.query(statement)
            member.execute(self.admin, "UPDATE dujiang_member.heartbeat SET beats = beats + 1 WHERE member = 0")
            member.execute(self.admin, "FLUSH BINARY LOGS")
            # The first line has the position.
            expected = script("mariadb/backup.py", "backup").stdout.partition(b"\n")[2]
            states[self.next_second()] = expected

        for second, expected in states.items():
            rewound = self.rewind(backup, second)
            self.assertEqual(rewound.stdout.partition(b"\n")[2], expected, rewound.stderr[-2000:])
            # The result is the base of the next rewind.
            backup = rewound.stdout

        self.assertIn(b"has later data", self.rewind(backup, before_backup).stderr)
        self.assertIn(b"does not reach that time yet", self.rewind(backup, second + 3600).stderr)
        binlog.discard(self.admin)
        self.assertIn(b"does not reach back", self.rewind(backup, self.next_second()).stderr)

    def test_names_every_difference_before_it_loads(self) -> None:
        refusal = self.load((DIFFERENT_DUMP + UNSUPPORTED_DUMP + END).encode(), status=1)
        for construct in [*differences.UNSUPPORTED, *differences.DIFFERENT, "old: the engine MyISAM", "report: the function ANY_VALUE"]:
            self.assertIn(construct, refusal)
        self.assertEqual(self.query("SHOW TABLES"), ())

        self.addCleanup(set_parameters)
        set_parameters(accept_differences="true")
        self.assertIn("Accepted differences", self.load((DIFFERENT_DUMP + END).encode()))

        harmless = "CREATE TABLE `lateral` (`json` int COMMENT 'a->b, FOR SHARE', KEY `k` (`json`), CHECK ((`json` > 0)));\n"
        set_parameters()
        self.load((harmless + END).encode())

    def test_limits_the_size_of_a_statement(self) -> None:
        start = b"CREATE TABLE t (id int PRIMARY KEY, v longblob);\nINSERT INTO t VALUES (1,'"
        self.load(start + b"\\0" * (31 << 20) + b"');\n" + END.encode())
        self.assertEqual(self.query("SELECT LENGTH(v) FROM t"), ((31 << 20,),))

        for endless in [b"x" * (65 << 20), (b"x" * 62 + b";\n") * (65 << 14)]:
            self.assertIn("more than 64 MiB", self.load(start + endless, status=1))


class Damage(unittest.TestCase):
    def is_damaged(self) -> bool:
        volume.inspect()
        return os.path.exists(member.DAMAGE_FILE)

    def test_member_notices_a_damaged_file(self) -> None:
        self.enterContext(unittest.mock.patch("member.ADDRESSES", ["127.0.0.1", "127.0.0.2", "127.0.0.3"]))
        volume.create()
        self.addCleanup(volume.discard)
        with server.standalone(server.DATA, volume.OFFLINE_SOCKET) as connection:
            member.execute(connection, "CREATE TABLE shop.t (id int PRIMARY KEY) SELECT seq id FROM shop.seq_1_to_50000")
            member.execute(connection, "CREATE SEQUENCE shop.numbers NOCACHE")
            member.execute(connection, "CREATE VIEW shop.v AS SELECT 1")
            member.execute(connection, "CREATE TABLE shop.`文档` (id int PRIMARY KEY, body longtext, FULLTEXT (body))")
            member.execute(connection, "INSERT INTO shop.`文档` VALUES (1, REPEAT('large value ', 10000))")
            member.execute(connection, "CREATE TABLE shop.small (id int PRIMARY KEY) ROW_FORMAT=COMPRESSED SELECT seq id FROM shop.seq_1_to_5000")
            member.execute(connection, "DELETE FROM shop.t WHERE id > 40000")
        self.assertFalse(self.is_damaged())

        [document] = Path(server.DATA, "shop").glob("@*.ibd")
        table = Path(server.DATA, "shop/t.ibd")
        page = 16 << 10
        # The page with the key 20,000, which InnoDB stores with its highest bit set.
        leaf = table.read_bytes().index((2**31 + 20_000).to_bytes(4)) // page * page
        for path, damage in [
            (table, lambda content: content[: 8 * page]),
            (table, lambda content: content[:leaf] + bytes(page) + content[leaf + page :]),
            (table, lambda content: None),
            (table.with_suffix(".frm"), lambda content: None),
            (table.with_suffix(".frm"), lambda content: content[:100]),
            (document, lambda content: b"Large".join(content.rsplit(b"large", 1))),
        ]:
            shutil.copytree(server.DATA, "/volume/intact")
            content = damage(path.read_bytes())
            path.unlink()
            if content:
                path.write_bytes(content)
            with self.subTest(path=path, size=len(content or b"")):
                self.assertTrue(self.is_damaged())

            volume.discard()
            os.rename("/volume/intact", server.DATA)


class Kafka(unittest.TestCase):
    CLIENT = {
        "bootstrap.servers": "127.0.0.1:9092",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "web",
        "sasl.password": "password",
    }
    PARAMETERS = {"topics": "orders:2,expired:1", "retention_hours": "168", "retention_mib": "-1", "quota_kib_per_s": "-1"}

    def start(self, **variables: str) -> subprocess.Popen:
        Path("/tmp/member.sock").unlink(missing_ok=True)
        variables |= {"ENGINE_VERSION": "4.4.0", "MEMORY_MIB": "768", "CLUSTER_UID": "uid"}
        process = subprocess.Popen(["sh", "start.sh"], cwd=SERVICES / "kafka", env=os.environ | variables)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def status(self) -> dict:
        return json.loads(script("kafka/ask.py", "status").stdout or "{}")

    def ask(self, request: str, stdin: bytes = b"", status: int = 0) -> bytes:
        result = script("kafka/ask.py", request, stdin=stdin)
        self.assertEqual(result.returncode, status, result.stderr)
        return result.stdout + result.stderr

    def consumer(self) -> confluent_kafka.Consumer:
        return confluent_kafka.Consumer(self.CLIENT | {"group.id": "billing", "enable.auto.commit": False, "enable.partition.eof": True})

    def contents(self) -> dict:
        """For each partition: its first and next offset, the group's offset, and its messages."""
        contents = {}
        with contextlib.closing(self.consumer()) as consumer:
            topics = consumer.list_topics().topics
            for name, index in [(topic, number) for topic in topics for number in topics[topic].partitions]:
                partition = confluent_kafka.TopicPartition(name, index, confluent_kafka.OFFSET_BEGINNING)
                consumer.assign([partition])
                messages = []
                while not (message := consumer.poll()).error():
                    messages.append((message.offset(), message.timestamp(), message.key(), message.value(), message.headers()))
                contents[name, index] = consumer.get_watermark_offsets(partition), consumer.committed([partition])[0].offset, messages
        return contents

    def fill(self, admin: confluent_kafka.admin.AdminClient) -> None:
        topic = confluent_kafka.admin.NewTopic("balances", 1, 1, config={"cleanup.policy": "compact"})
        admin.create_topics([topic])["balances"].result()

        producer = confluent_kafka.Producer(self.CLIENT | {"transactional.id": "payments"})
        producer.init_transactions()
        for end in [producer.commit_transaction, producer.abort_transaction, producer.commit_transaction]:
            producer.begin_transaction()
            producer.produce("orders", "王芳".encode(), b"key", partition=0, headers=[("trace", b"\xff"), ("empty", None)])
            producer.produce("balances", None, b"closed")
            producer.produce("balances", os.urandom(700_000), b"photo")
            producer.flush()
            end()

        # Retention deletes this message at its next check, and the partition keeps its offset.
        producer = confluent_kafka.Producer(self.CLIENT)
        producer.produce("expired", b"old", timestamp=1000)
        producer.flush()
        with contextlib.closing(self.consumer()) as consumer:
            consumer.commit(offsets=[confluent_kafka.TopicPartition("orders", 0, 1)], asynchronous=False)
            wait_for(lambda: consumer.get_watermark_offsets(confluent_kafka.TopicPartition("expired", 0)) == (1, 1))

    def test_backup_restores_and_damage_is_found(self) -> None:
        cluster = {"accounts": {"web": "password"}, "parameters": self.PARAMETERS, "members": [], "initialized": False}
        member.write_json(os.environ["CLUSTER_FILE"], cluster)
        process = self.start()
        wait_for(lambda: self.status().get("ready"))
        self.ask("configure")
        admin = confluent_kafka.admin.AdminClient(self.CLIENT)
        self.fill(admin)

        before = self.contents()
        self.assertEqual([message[0] for message in before["orders", 0][2]], [0, 4])
        backup = self.ask("backup")
        self.assertIn(b"3 topics with 6 messages, and 1 groups", self.ask("verify", backup))
        self.assertIn(b"differs from the backup", self.ask("verify", backup.replace(b"photo", b"Photo"), status=1))

        # An interrupted restore keeps applications out, and its half of the data is never backed up.
        admin.create_topics([confluent_kafka.admin.NewTopic("later", 1, 1)])["later"].result()
        self.assertIn(b"damaged or incomplete", self.ask("restore", backup[:-100_000], status=1))
        self.assertTrue(self.status()["locked"])
        self.ask("backup", status=1)

        self.ask("restore", backup)
        wait_for(lambda: self.status()["synced"])
        self.assertEqual(self.contents(), before)
        [settings] = admin.describe_configs([confluent_kafka.admin.ConfigResource("topic", "balances")]).values()
        self.assertEqual([settings.result()[name].value for name in ["cleanup.policy", "retention.ms"]], ["compact", str(168 * 3_600_000)])

        admin.create_topics([confluent_kafka.admin.NewTopic("photos", 1, 1, config={"segment.bytes": "1048576"})])["photos"].result()
        producer = confluent_kafka.Producer(self.CLIENT)
        for topic in ["photos", "photos", "expired"]:
            producer.produce(topic, bytes(700_000))
            producer.flush()
        self.assertEqual([message[0] for message in self.contents()["expired", 0][2]], [1])

        self.check_transactions(admin)

        process.terminate()
        process.wait()
        member.write_json(os.environ["CLUSTER_FILE"], cluster | {"initialized": True})
        self.check_damage()

    def offsets(self, backup: bytes, group: str) -> dict[int, int]:
        catalog = json.loads(backup[4 : 4 + int.from_bytes(backup[:4], "big")])
        return {position["partition"]: position["offset"] for position in catalog["groups"].get(group, [])}

    def check_transactions(self, admin: confluent_kafka.admin.AdminClient) -> None:
        """An open transaction holds back the consumers of one partition, while later transactions commit in both partitions."""
        admin.create_topics([confluent_kafka.admin.NewTopic("transfers", 2, 1)])["transfers"].result()
        slow, fast = [confluent_kafka.Producer(self.CLIENT | {"transactional.id": name}) for name in ["slow", "fast"]]
        with contextlib.closing(confluent_kafka.Consumer(self.CLIENT | {"group.id": "ledger"})) as consumer:
            group = consumer.consumer_group_metadata()

        def send_offset(producer: confluent_kafka.Producer, partition: int, offset: int) -> None:
            producer.send_offsets_to_transaction([confluent_kafka.TopicPartition("orders", partition, offset)], group)

        slow.init_transactions()
        fast.init_transactions()
        slow.begin_transaction()
        slow.produce("transfers", b"<undecided>", partition=0)
        send_offset(slow, 1, 7)
        slow.flush()

        fast.begin_transaction()
        fast.produce("transfers", b"<debit>", partition=0)
        fast.produce("transfers", b"<credit>", partition=1)
        send_offset(fast, 0, 1)
        fast.commit_transaction()
        # This waits until the coordinator has written the commit to both partitions.
        fast.begin_transaction()
        fast.produce("transfers", b"<undecided>", partition=1)
        send_offset(fast, 0, 2)
        fast.flush()

        backup = self.ask("backup")
        self.assertEqual([backup.count(value) for value in [b"<debit>", b"<credit>", b"<undecided>"]], [1, 1, 0])
        self.assertEqual(self.offsets(backup, "ledger"), {0: 1})
        self.ask("verify", backup)
        slow.abort_transaction()
        fast.abort_transaction()
        self.assertEqual(self.offsets(self.ask("backup"), "ledger"), {0: 1})

        # An application keeps committing during the backups. Its offset always counts its results.
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            backups = pool.submit(lambda: [self.ask("backup") for _ in range(20)])
            offset = 1
            while not backups.done():
                offset += 1
                fast.begin_transaction()
                fast.produce("transfers", b"<debit>", partition=0)
                send_offset(fast, 0, offset)
                fast.commit_transaction()
        for backup in backups.result():
            self.assertEqual(self.offsets(backup, "ledger"), {0: backup.count(b"<debit>")})

    def check_damage(self) -> None:
        """Starts the member as one of three, whose peers are absent."""
        for deleted in Path("/volume/kafka").glob("*-delete"):
            shutil.rmtree(deleted)
        closed, _ = sorted(Path("/volume/kafka/photos-0").glob("*.log"))
        [active] = Path("/volume/kafka/orders-0").glob("*.log")
        metadata = max(Path("/volume/kafka/__cluster_metadata-0").glob("*.log"))

        for path, damage in [
            (closed, lambda content: b""),
            (closed, lambda content: None),
            (active, lambda content: content[:70] + bytes([content[70] ^ 1]) + content[71:]),
            (active, lambda content: content[:-1]),
            (metadata, lambda content: content[: len(content) // 2]),
        ]:
            intact = path.read_bytes()
            path.unlink()
            if damage(intact) is not None:
                path.write_bytes(damage(intact))

            process = self.start(MEMBER_ADDRESSES="127.0.0.1,127.0.0.2,127.0.0.3")
            wait_for(lambda: "checking" not in self.status().get("reason", "checking"))
            self.assertIn(f"{path.parent.name} are damaged", self.status()["reason"])
            process.kill()
            process.wait()
            path.write_bytes(intact)

        self.start(MEMBER_ADDRESSES="127.0.0.1,127.0.0.2,127.0.0.3")
        wait_for(lambda: "checking" not in self.status().get("reason", "checking"))
        self.assertNotIn("damaged", self.status()["reason"])


class Redis(unittest.TestCase):
    def serve(self, *options: str) -> subprocess.Popen:
        process = subprocess.Popen(["redis-server", "--save", "", "--requirepass", "secret", *options], stdout=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        wait_for(lambda: "confirm" not in self.status()["reason"])
        return process

    def status(self) -> dict:
        return json.loads(script("redis/member.py", "status").stdout)

    def test_keys_of_the_members_own_server_move_into_the_cache(self) -> None:
        own = self.serve("--dir", "/volume", "--appendonly", "yes", "--appendfsync", "always")
        with redis.Redis(password="secret", db=3) as client:
            client.mset({f"key-{number}": number for number in range(1000)})
            client.hset(b"\xff\r\n", "user", "王芳")
            client.expireat(b"\xff\r\n", 4_000_000_000)
        own.kill()
        own.wait()

        # A plain server stands for the sidecar's relay.
        self.serve("--dir", "/tmp")
        self.assertFalse(self.status()["ready"])
        process = subprocess.Popen([sys.executable, SERVICES / "redis/member.py", "start"], stdout=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        wait_for(lambda: self.status()["ready"])

        with redis.Redis(password="secret", db=3) as client:
            self.assertEqual((client.dbsize(), client.get("key-999")), (1001, b"999"))
            self.assertEqual(client.hget(b"\xff\r\n", "user").decode(), "王芳")
            self.assertEqual(client.execute_command("EXPIRETIME", b"\xff\r\n"), 4_000_000_000)


if __name__ == "__main__":
    unittest.main()
