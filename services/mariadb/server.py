"""The configuration of mariadbd, new data directories, and servers that run outside the cluster."""

import contextlib
import os
import subprocess
import time

import pymysql

import member
import schemas
from member import ADDRESS, ADMIN, OWNER, Refusal

MARIADBD = "/usr/sbin/mariadbd"
DATA = "/volume/data"
SCRATCH = "/volume/scratch"
PROVIDER = "/usr/lib/galera/libgalera_smm.so"

COMMON_OPTIONS = """
[client]
user={admin}
password={password}
socket={socket}

[mariadbd]
datadir={directory}
socket={socket}
pid_file={socket}.pid
tmpdir=/tmp
skip_name_resolve
log_warnings=1
local_infile=0
character_set_server=utf8mb4
collation_server=utf8mb4_general_ci
max_allowed_packet=128M
lower_case_table_names={lower_case_table_names}
log_bin_trust_function_creators=1
innodb_buffer_pool_size={buffer_pool_mib}M
innodb_log_file_size=64M
innodb_use_native_aio=0
key_buffer_size=1M
aria_pagecache_buffer_size=8M
"""

# Crash recovery reads the binary log, so every server on the member's data needs these options.
LOG_OPTIONS = """
log_bin=binlog
log_slave_updates
sync_binlog=1
binlog_format=ROW
binlog_annotate_row_events=0
max_binlog_size=16M
binlog_expire_logs_seconds=604800
"""

CLUSTER_OPTIONS = """
bind_address={address}
port=3306
default_time_zone={time_zone}
max_connections={connections}
max_user_connections={user_connections}
read_only=1
init_connect='CALL dujiang_member.admit()'
innodb_flush_log_at_trx_commit=1
innodb_autoinc_lock_mode=2
slow_query_log_file=/dev/stdout
# wsrep_mode alone allows CREATE TABLE ... ENGINE=MyISAM AS SELECT, which stays on one member.
enforce_storage_engine=InnoDB
# Neither setting checks PARTITION ... ENGINE=MyISAM.
skip_partition
wsrep_on=ON
wsrep_provider={provider}
wsrep_provider_options="{provider_options}"
wsrep_cluster_name=term-{term}
wsrep_cluster_address=gcomm://{addresses}
wsrep_node_name={name}
wsrep_node_address={address}
wsrep_node_incoming_address={address}:3306
wsrep_mode=STRICT_REPLICATION,DISALLOW_LOCAL_GTID
# Any session could otherwise choose the method RSU, which changes the schema of only one member.
maximum-wsrep_OSU_method=TOI
wsrep_auto_increment_control=OFF
wsrep_slave_threads=4
wsrep_sst_method=mariabackup
wsrep_sst_auth={admin}:{password}

[sst]
sockopt=",bind={address}"
sst-log-archive=0
sst-initial-timeout=60
"""

SCHEMA = """
FLUSH PRIVILEGES;
DELETE FROM mysql.global_priv WHERE user <> 'mariadb.sys';
DELETE FROM mysql.proxies_priv;
FLUSH PRIVILEGES;
CREATE USER {admin}@localhost IDENTIFIED BY '{admin_password}';
GRANT ALL ON *.* TO {admin}@localhost WITH GRANT OPTION;
CREATE USER {owner}@localhost IDENTIFIED BY '{owner_password}';
CREATE DATABASE {database};
{owner_grant};
CREATE DATABASE dujiang_member;
USE dujiang_member;
CREATE TABLE lease (id INT PRIMARY KEY, term BIGINT, holder INT, solo BOOL, epoch BIGINT, renewals BIGINT);
INSERT INTO lease VALUES (1, 0, 0, TRUE, 0, 0);
CREATE TABLE heartbeat (member INT PRIMARY KEY, beats BIGINT);
INSERT INTO heartbeat VALUES (0, 0), (1, 0), (2, 0);
CREATE TABLE loading (id INT PRIMARY KEY, operation VARCHAR(16), token CHAR(32));
DELIMITER //
CREATE DEFINER = {admin}@localhost PROCEDURE admit()
IF USER() <> '{owner}@localhost' AND EXISTS (SELECT 1 FROM loading) THEN
  SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'The database is closed until a restore or an import has completed';
END IF//
DELIMITER ;
GRANT EXECUTE ON PROCEDURE admit TO {owner}@localhost;
"""


def write_options(directory, socket, buffer_pool_mib, more):
    """Writes an option file, which keeps the password out of process arguments. Returns the argument for the file."""
    text = COMMON_OPTIONS.format(
        admin=ADMIN,
        password=member.password(ADMIN),
        directory=directory,
        socket=socket,
        buffer_pool_mib=buffer_pool_mib,
        lower_case_table_names=int(member.parameter("lower_case_table_names", "0")),
    )

    path = socket + ".cnf"
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text + ("" if directory == SCRATCH else LOG_OPTIONS) + more)
    return f"--defaults-file={path}"


def default_time_zone():
    """The zone in TZ, as an offset if the zone has no daylight saving time.

    With SYSTEM, the server calls Beijing time "CST", which Connector/J before 8.0.23 takes for Chicago's time.
    """
    if time.daylight:
        return "SYSTEM"

    offset = time.strftime("%z")
    return f"{offset[:3]}:{offset[3:]}"


def cluster_options(term):
    """Writes the option file of a server that takes part in the given term."""
    memory_mib = int(os.environ["MEMORY_MIB"])
    connections = min(memory_mib // 4, 2000)
    provider_options = [
        f"gmcast.listen_addr=tcp://{ADDRESS}:4567",
        f"ist.recv_bind={ADDRESS}",
        "gcache.size=64M",
        "gcache.page_size=16M",
        # Only the election creates a primary component.
        "pc.recovery=false",
        # A transaction that one member has committed stays, even if both other members fail to apply it.
        "gcs.vote_policy=1",
        "gcs.fc_limit=128",
    ]

    more = CLUSTER_OPTIONS.format(
        address=ADDRESS,
        addresses=",".join(member.ADDRESSES),
        name=os.environ["MEMBER_NAME"],
        term=term,
        time_zone=default_time_zone(),
        connections=connections + 20,
        user_connections=connections,
        provider=PROVIDER,
        provider_options=";".join(provider_options),
        admin=ADMIN,
        password=member.password(ADMIN),
    )

    # 512 MiB are left for sessions, Galera, scripts and the scratch server of `verify`.
    buffer_pool_mib = max(64, (memory_mib - 512) // 2)
    return write_options(DATA, member.SOCKET, buffer_pool_mib, more)


def standalone_options(directory, socket):
    return write_options(directory, socket, 32, "skip_networking\ninnodb_buffer_pool_load_at_startup=0\n")


def run_tool(command, stdin=""):
    """Runs one of MariaDB's programs, and returns its output. The output is logged only after a failure."""
    result = subprocess.run(
        command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    )
    if result.returncode != 0:
        output = result.stdout
        for user in (ADMIN, OWNER):
            output = output.replace(member.password(user), "***")
        member.log(output)
        raise Refusal(f"{command[0]} failed with exit code {result.returncode}; see the member's log")
    return result.stdout


def create(directory, socket):
    """Creates a data directory with the class's accounts and tables, and the service's empty database."""
    options = standalone_options(directory, socket)
    run_tool(["mariadb-install-db", options, "--skip-test-db", "--skip-name-resolve", "--force"])

    schema = SCHEMA.format(
        admin=ADMIN,
        admin_password=member.password(ADMIN),
        owner=OWNER,
        owner_password=member.password(OWNER),
        owner_grant=f"{schemas.grant(member.DATABASE)} TO {OWNER}@localhost",
        database=member.quote(member.DATABASE),
    )
    run_tool([MARIADBD, options, "--bootstrap"], schema)


@contextlib.contextmanager
def standalone(directory, socket, *arguments):
    """Runs a server without replication and without TCP. Yields a connection of the administrator."""
    options = standalone_options(directory, socket)
    process = subprocess.Popen([MARIADBD, options, *arguments], stdin=subprocess.DEVNULL, stdout=2)
    try:
        with wait_for_connection(process, socket) as connection:
            yield connection
    finally:
        process.terminate()
        process.wait()


def wait_for_connection(process, socket):
    while process.poll() is None:
        try:
            return member.connect(socket=socket)
        except pymysql.OperationalError as error:
            if error.args[0] != pymysql.constants.CR.CR_CONN_HOST_ERROR:
                raise
            time.sleep(0.1)
    raise Refusal(f"mariadbd exited with code {process.returncode} while it started; see the member's log")
