"""Takes MariaDB, Kafka and Redis from the service catalog through updates, faults, a restore and the loss of a region.

examples/orders writes to the services with stock drivers, and every acknowledged write must be readable afterwards. The script needs root,
a running platform, and the variables that suite.py describes. After `deploy`, any phase can run by itself.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
import pymysql
from applications import WORKSPACE
from clients import Client
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, EXIT_INVALID, EXIT_REJECTED, FAR, HOME, NEAR, dujiang, frozen_all, processes_of, run, unique, wait_for
from deployments import ROOT, member, replace, report
from existing import REQUEST_ERRORS
from stateful import approver

RECOVERY_TIMEOUT = 300
THINK_TIME = 0.2


class Service:
    """A service with three members, and the writes that it has acknowledged."""

    def __init__(self):
        self.client = Client("orders.localhost")
        self.acknowledged = []
        self.gateways = DATA_CENTERS

    def create(self):
        with cluster.in_scope(cluster.PLATFORM):
            dujiang("service", "install", ROOT / "services" / self.engine)
        member().run("service", "create", self.name, "--class", self.engine, "--data-centers", ",".join(DATA_CENTERS), *self.settings)

    def deploy_client(self):
        project = shutil.copytree(ROOT / "examples/orders", Path(WORKSPACE.name, unique("orders")))
        replace(project / "dujiang.yaml", "orders-db: mariadb, events: kafka", f"{self.name}: {self.engine}")
        (project / "version").write_text(unique("version"))
        member().run("app", "deploy", project)

    def status(self):
        return cluster.get("service", self.name)["status"]

    def conditions(self):
        return {condition["type"]: condition["status"] for condition in self.status()["conditions"]}

    def wait_for_condition(self, kind, status="True"):
        wait_for(f"{kind}={status}", self.conditions, lambda conditions: conditions.get(kind) == status, RECOVERY_TIMEOUT)

    def write(self, dc):
        name = unique("order")
        self.client.via(dc).request(self.path, name).json()
        return name

    def read(self):
        return set(self.client.via(self.gateways[-1]).request(self.path).json())

    def verify(self):
        lost = set(self.acknowledged) - wait_for("all data", self.read, lambda _: True)
        assert not lost, f"lost: {lost}"

    def wait_for_writes(self):
        target = len(self.acknowledged) + 10
        wait_for(f"{self.name} to accept writes", lambda: len(self.acknowledged) >= target, timeout=RECOVERY_TIMEOUT)

    def victim(self):
        """The data center of the writer, or else of the first member."""
        members = self.status()["members"]
        return next((entry for entry in members if entry["state"] == "writer"), members[0])["dc"]

    def servers(self, data_centers=DATA_CENTERS):
        """The /proc directories of the engine's servers."""
        wanted = {f"MEMBER_NAME={self.name}-{DATA_CENTERS.index(dc)}" for dc in data_centers}
        return cluster.find_processes(
            lambda directory, arguments: self.is_server(arguments) and wanted & set((directory / "environ").read_text().split("\0"))
        )

    def lagging(self, data_centers: list[str]) -> contextlib.AbstractContextManager:
        """Lets the other members acknowledge writes that these members do not yet have on their volumes, if the engine can do that."""
        return contextlib.nullcontext()

    def has_first_write(self, dc: str) -> bool:
        """Whether a member's files have the first acknowledged write, and none of the damage."""
        content = b"".join(path.read_bytes() for server in self.servers([dc]) for path in (server / "root/volume").glob(self.files))
        return self.acknowledged[0].encode() in content and b"0rder-" not in content

    @contextlib.contextmanager
    def writing(self):
        """Writes from three clients. Yields the growing list of the times of the acknowledgments."""
        stopping = threading.Event()
        times = []

        def write(first):
            for turn in itertools.takewhile(lambda _: not stopping.wait(THINK_TIME), itertools.count(first)):
                with contextlib.suppress(*REQUEST_ERRORS):
                    self.acknowledged.append(self.write(self.gateways[turn % len(self.gateways)]))
                    times.append(time.monotonic())

        threads = [threading.Thread(target=write, args=[first], daemon=True) for first in range(3)]
        for thread in threads:
            thread.start()
        self.wait_for_writes()
        yield times

        stopping.set()
        for thread in threads:
            thread.join()

    @contextlib.contextmanager
    def in_use(self):
        """Keeps writing. Afterwards waits until all members have caught up, and checks every acknowledged write."""
        with self.writing() as times:
            yield
            self.gateways = DATA_CENTERS
            self.wait_for_writes()
            self.wait_for_condition("Replicated")
            self.wait_for_writes()

        self.verify()
        gap = max(after - before for before, after in itertools.pairwise(sorted(times)))
        report(f"{len(self.acknowledged)} acknowledged writes are intact; the longest gap was {gap:.0f} s")


class MariaDB(Service):
    engine, name, path, settings = "mariadb", "orders-db", "/rows", []
    files = "data/orders*/orders.ibd"
    recovers_with_region = True

    def is_server(self, arguments):
        return arguments[0].endswith("mariadbd")

    def query(self, server: Path, statement: str, text: str = "") -> list[tuple]:
        """The rows that contain `text`, of a statement that the administrator runs on one server."""
        socket = f"{server}/root/tmp/mariadb.sock"
        with pymysql.connect(unix_socket=socket, read_default_file=f"{socket}.cnf") as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return [row for row in cursor if text in str(row)]

    @contextlib.contextmanager
    def lagging(self, data_centers: list[str]) -> Iterator[None]:
        with contextlib.ExitStack() as connections:
            for server in self.servers(data_centers):
                socket = f"{server}/root/tmp/mariadb.sock"
                connection = connections.enter_context(pymysql.connect(unix_socket=socket, read_default_file=f"{socket}.cnf"))
                connection.query("FLUSH TABLES WITH READ LOCK")
            self.wait_for_writes()
            yield


class Kafka(Service):
    engine, name, path = "kafka", "events", "/messages"
    settings = ["--engine-version", "4.3.2", "--set", "topics=orders:3"]
    files = "kafka/orders-*/*.log"
    recovers_with_region = False

    def is_server(self, arguments):
        return "dujiang.Member" in arguments


class Redis(Service):
    engine, name, path, settings = "redis", "sessions", "/keys", []

    def is_server(self, arguments):
        return arguments[0].endswith("python3") and arguments[2:4] == ["member.py", "start"]

    def victim(self):
        """The data center of the cache's primary."""
        cache = cluster.get("cache", self.name)["status"]
        return cache["members"][cache["primary"]]["dc"]


def avoid(service, *data_centers):
    service.gateways = [dc for dc in DATA_CENTERS if dc not in data_centers]


def survive(service):
    """Waits until the status shows the fault, and the other members accept writes nevertheless."""
    service.wait_for_condition("Replicated", "False")
    service.wait_for_writes()


def redeploy(service):
    """Replaces the application's instances, and then all members. Kafka is also upgraded."""
    with service.in_use():
        service.deploy_client()

        before = set(service.servers())
        if isinstance(service, Kafka):
            member().run("service", "update", service.name, "--engine-version", "4.4.0")
        else:
            member().run("service", "restart", service.name)
        assert before and not before & set(service.servers())


def move(service):
    """A member leaves its volume, as it does when its host is retired."""
    with service.in_use():
        member().run("service", "replace-member", service.name, "--dc", service.victim())


def freeze(service):
    with service.in_use(), frozen_all(service.servers([service.victim()])):
        survive(service)
        service.wait_for_condition("Replicated")


def partition(service):
    """Drops all packets between one member and its peers, within the member's own network. Applications still reach the member."""
    dc = service.victim()
    subnet = cluster.get("application", service.name)["status"]["members"]["routes"]["subnet"]
    peers = ", ".join(f"127.64.{subnet}.{index + 1}" for index, other in enumerate(DATA_CENTERS) if other != dc)
    rules = f"table ip cut {{ chain output {{ type filter hook output priority 0; ip daddr {{ {peers} }} drop; ip saddr {{ {peers} }} drop; }}; }}"

    with service.in_use():
        [server] = service.servers([dc])
        with open(server / "ns/net") as namespace:
            nft = ["nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace.fileno()}", "nft"]
            run(*nft, rules)
            survive(service)
            run(*nft, "delete table ip cut")


def stall(service):
    """A whole host stops, and continues after the other members have accepted writes."""
    dc = service.victim()
    with service.in_use():
        avoid(service, dc)
        with frozen_all(processes_of(dc) + service.servers([dc])):
            survive(service)
        cluster.wait_control()


def loss(service):
    dc = service.victim()
    with service.in_use():
        avoid(service, dc)
        with cluster.powered_off(dc):
            survive(service)


def overload(service: Service) -> None:
    """Thirty busy loops for two minutes evict no member, and cut no session."""
    servers = set(service.servers())
    held = 'MYSQL_PWD=$MYSQL_PASSWORD mariadb -u "$MYSQL_USER" --skip-reconnect -e "SELECT SLEEP(130) AS held"'
    with service.in_use(), contextlib.ExitStack() as stack:
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(1))
        session = pool.submit(member().run, "app", "exec", "orders", "--", "sh", "-c", held)
        wait_for("the session", lambda: any(service.query(server, "SHOW PROCESSLIST", "SLEEP(130)") for server in servers))
        views = [service.query(server, "SHOW STATUS LIKE 'wsrep_cluster_conf_id'") for server in servers]

        for _ in range(30):
            loop = subprocess.Popen(["timeout", "120", "sh", "-c", "while :; do :; done"])
            stack.callback(loop.wait)
            stack.callback(loop.terminate)
        assert "held" in session.result()

        assert set(service.servers()) == servers
        assert [service.query(server, "SHOW STATUS LIKE 'wsrep_cluster_conf_id'") for server in servers] == views


def outage(service):
    """All servers are killed at once."""
    with service.in_use():
        for server in service.servers():
            os.kill(int(server.name), signal.SIGKILL)
        service.wait_for_condition("Ready", "False")


def damage(service: Service) -> None:
    """All servers are killed, and the files of the writer or leader are damaged. That member passes on the writes that
    only it has, and then copies the others.
    """
    for harm in [lambda content: content[: len(content) // 2], lambda content: content.replace(b"order-", b"0rder-", 1)]:
        dc = service.victim()
        with service.in_use():
            [server] = service.servers([dc])
            servers = service.servers()
            with service.lagging([other for other in DATA_CENTERS if other != dc]), frozen_all(servers):
                for path in (server / "root/volume").glob(service.files):
                    path.write_bytes(harm(path.read_bytes()))
                for server in servers:
                    os.kill(int(server.name), signal.SIGKILL)
            service.wait_for_condition("Ready", "False")

        wait_for("intact files on all members", lambda: all(service.has_first_write(dc) for dc in DATA_CENTERS), timeout=RECOVERY_TIMEOUT)


def approve(request: list[str], statement: str) -> None:
    """Requests an operation whose summary must have `statement`, and lets a second person approve it."""
    operation = json.loads(wait_for("the request", lambda: dujiang(*request, "-o", "json")))["metadata"]["name"]
    description = " ".join(dujiang("describe", "operation", operation).split())
    assert statement in description and "awaiting" in description.lower(), description

    wait_for("the approval", lambda: dujiang("approve", operation, "--yes", "--identity", approver()))
    dujiang("operation", "watch", operation)


def region(service):
    """The last member stays closed until a second person accepts the loss. The others return with empty volumes."""
    recover = ["service", "recover", service.name, "--dc", FAR]
    assert "can commit" in dujiang(*recover, status=EXIT_REJECTED)
    with service.in_use():
        pass

    avoid(service, HOME, NEAR)
    with cluster.powered_off(HOME, NEAR):
        service.wait_for_condition("Ready", "False")
        assert service.client.via(FAR).request(service.path, unique("refused")).status != 200

        if service.recovers_with_region:
            with cluster.in_scope(cluster.PLATFORM):
                approve(["platform", "recover", "--region", "chengdu"], "continues alone")
        else:
            approve(recover, "The loss:")
        service.acknowledged.append(wait_for("a write", lambda: service.write(FAR)))

    with service.in_use():
        pass


def continuing_region(service: Service) -> None:
    """Redis needs no operator after the loss of two data centers."""
    with service.in_use():
        avoid(service, HOME, NEAR)
        with cluster.powered_off(HOME, NEAR):
            survive(service)
            service.verify()


def parameters(service: Service) -> None:
    """The engine's own client sees a change of the parameters."""
    assert "volatile-lru" in member().run("service", "update", service.name, "--set", "eviction=random", status=EXIT_INVALID)
    member().run("service", "update", service.name, "--set", "eviction=volatile-lru", "--set", "keyspace_events=all")

    client = 'redis-cli --no-auth-warning -u "$REDIS_URL" config get maxmemory-policy notify-keyspace-events'
    wait_for("the parameters", lambda: member().run("app", "exec", "orders", "--", "sh", "-c", client).split(), lambda found: {"volatile-lru", "AKE"} <= set(found))


def restore(service):
    """A damaged backup changes nothing. An intact backup has the earlier rows, and not the later row. A second restore undoes the first."""
    service.acknowledged.append(service.write(HOME))
    member().run("service", "backup", service.name)
    backup = service.status()["backups"][-1]["id"]
    later = service.write(HOME)

    uid = cluster.get("application", service.name)["metadata"]["uid"]
    packs = {path: path.read_bytes() for path in DATA.glob(f"*/_volumes/{uid}/*/data/*/*")}
    for path, content in packs.items():
        path.write_bytes(bytes(len(content)))
    assert "restic dump failed" in member().run("service", "restore", service.name, "--backup", backup, status=EXIT_FAILED)
    assert later in service.read()

    for path, content in packs.items():
        path.write_bytes(content)
    earlier = list(service.acknowledged)
    with service.writing():
        member().run("service", "restore", service.name, "--backup", backup)
    restored = wait_for("all data", service.read)
    assert restored >= set(earlier) and later not in restored

    # Each write during the restore is in the restored data, or else in the backup of the replaced data.
    member().run("service", "restore", service.name, "--backup", service.status()["backups"][-1]["id"])
    service.acknowledged = earlier + list(set(service.acknowledged) - restored)
    service.acknowledged.append(later)
    with service.in_use():
        pass


def rewind(service: Service) -> None:
    """A restore to a time undoes a wrong DELETE, and keeps every earlier write. Another member than the writer has taken the backup."""
    member().run("service", "backup", service.name)
    loss(service)

    second = int(time.time()) + 1
    wait_for("the next second", lambda: time.time() >= second)
    wrong = 'MYSQL_PWD=$MYSQL_PASSWORD mariadb -u "$MYSQL_USER" "$MYSQL_DATABASE" -e "DELETE FROM orders"'
    before = service.read()
    member().run("app", "exec", "orders", "--", "sh", "-c", wrong)
    later = service.write(HOME)
    assert service.read() == {later}

    restore = ["service", "restore", service.name, "--time"]
    assert "no backup before" in member().run(*restore, "2020-01-01T00:00:00Z", status=EXIT_REJECTED)
    assert "in the future" in member().run(*restore, "2100-01-01T00:00:00Z", status=EXIT_REJECTED)
    member().run(*restore, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second)))
    assert wait_for("all data", service.read) == before


def load(service: Service) -> None:
    """MariaDB imports a dump in the forms that Windows saves."""
    text = "SET NAMES utf8mb4;\r\nCREATE TABLE orders (name varchar(100) PRIMARY KEY);\r\nINSERT INTO orders VALUES ('王錦'),('李冰的订单');\r\n"
    path = Path(WORKSPACE.name, "dump.sql")
    for encoding in ["gbk", "utf-16"]:
        for server in service.servers([service.victim()]):
            socket = f"{server}/root/tmp/mariadb.sock"
            with pymysql.connect(unix_socket=socket, read_default_file=f"{socket}.cnf", database=service.name) as connection:
                connection.query("DROP TABLE IF EXISTS orders")

        path.write_bytes(f"{text}-- Dump completed\r\n".encode(encoding))
        member().run("service", "import", service.name, "--file", path)
        assert wait_for("all data", service.read) == {"王錦", "李冰的订单"}


def mysql(service: Service) -> None:
    """A further schema, the parameters, and a table without a primary key reach all members."""
    member().run("service", "update", service.name, "--set", "schemas=ry-config", "--set", "sql_mode=ANSI_QUOTES", "--set", "slow_query_s=0.2")
    assert "cannot change" in member().run("service", "update", service.name, "--set", "lower_case_table_names=1", status=EXIT_INVALID)

    statements = (
        'CREATE TABLE "log" (n int, text text); INSERT INTO log SELECT seq % 3, 1 FROM seq_1_to_300; '
        "UPDATE log SET text = 2 WHERE n = 1 LIMIT 7; DELETE FROM log WHERE n = 2 LIMIT 50; SELECT SLEEP(0.3) AS slow_marker"
    )
    client = 'MYSQL_PWD=$MYSQL_PASSWORD mariadb -u "$MYSQL_USER" ry-config -e "$0"'
    wait_for("the parameters", lambda: member().run("app", "exec", "orders", "--", "sh", "-c", client, statements))
    wait_for("the slow log", lambda: "slow_marker" in dujiang("app", "logs", service.name, "-n", "200"))

    def contents():
        return [service.query(server, "SELECT @@sql_mode, COUNT(*), SUM(text) FROM `ry-config`.log") for server in service.servers()]

    wait_for("equal members", contents, lambda found: found == [[("ANSI_QUOTES", 250, 257)]] * 3)


def purge(service: Service) -> None:
    """A new service gets the data of a purged service, including a write after the last backup."""
    service.acknowledged.append(service.write(HOME))
    member().run("delete", "application", "orders", "--yes")
    backup = cluster.purge("service", service.name)

    service.create()
    member().run("service", "restore", service.name, "--backup", backup)
    service.deploy_client()
    service.verify()


def full(service):
    """All volumes fill up. The status says so, and larger volumes cure the fault."""
    with service.in_use():
        for server in service.servers():
            volume = server / "root/volume"
            space = os.statvfs(volume)
            run("fallocate", "--length", space.f_bavail * space.f_frsize - (8 << 20), volume / "ballast")

        wait_for("the reason", lambda: service.status()["conditions"][0], lambda ready: ready["status"] == "False" and "volume" in ready["reason"])
        size = cluster.get("service", service.name)["spec"]["volume_mib"]
        member().run("service", "update", service.name, "--volume-mib", str(size + 512))


SERVICES = {service.engine: service for service in [MariaDB, Kafka, Redis]}
FAULTS = [freeze, partition, stall, loss, overload, outage, damage, region, continuing_region]
PHASES = {phase.__name__: phase for phase in [redeploy, move, *FAULTS, load, mysql, parameters, restore, rewind, purge, full]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=SERVICES)
    parser.add_argument("phases", nargs="+", choices=["deploy", *PHASES])
    arguments = parser.parse_args()

    service = SERVICES[arguments.engine]()
    try:
        if "deploy" in arguments.phases:
            service.create()
            service.deploy_client()

        for phase in filter(PHASES.__contains__, arguments.phases):
            report(f"== {phase}")
            PHASES[phase](service)
    except Exception:
        print(dujiang("service", "status", service.name), dujiang("app", "logs", service.name, "-n", "100"), sep="\n")
        raise

    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
