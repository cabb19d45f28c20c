"""What all scripts share: the member's identity, its peers, and connections to its server."""

import hashlib
import json
import os
import sys

# PyMySQL loads these optional modules if they are installed. The Unix socket needs no TLS, and
# loading the modules would be most of the CPU time of `status`.
sys.modules.setdefault("ssl", None)
sys.modules.setdefault("cryptography", None)

import pymysql

INDEX = int(os.environ["MEMBER_INDEX"])
ADDRESS = os.environ["MEMBER_ADDRESS"]
ADDRESSES = os.environ["MEMBER_ADDRESSES"].split(",")
DATABASE = os.environ["CLUSTER_NAME"]

SOCKET = "/tmp/mariadb.sock"
# The phase of the member, which `start.py` writes and `status.py` reports.
PHASE_FILE = "/tmp/phase.json"
# Exists if this run of the member has found a damaged file.
DAMAGE_FILE = "/tmp/damage.json"
# Held while a process changes the lease or `read_only`.
LEASE_LOCK = "/tmp/lease.lock"
# Exists while this member may serve, and found a cluster, without any peer.
SOLO_FILE = "/volume/solo"

# Both accounts exist only for the Unix socket. Applications' accounts have the host '%', so an
# application's name cannot collide with either account.
ADMIN = "dujiang_admin"
# Has the rights of an application. Loads dumps and backups, and is the definer of their objects.
OWNER = "dujiang_owner"
# The server's default, which the scripts keep whatever the parameter says.
SQL_MODE = "STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER,NO_ENGINE_SUBSTITUTION"


class Refusal(Exception):
    """A failure whose message tells the user the cause and the remedy."""


def log(message):
    print(message, file=sys.stderr, flush=True)


def run(main):
    """Runs a script. An expected failure becomes one line on standard error, and an exit code."""
    try:
        main()
    except (Refusal, pymysql.MySQLError, OSError) as error:
        is_server_error = isinstance(error, pymysql.MySQLError) and len(error.args) == 2
        message = "MariaDB reports error {}: {}".format(*error.args) if is_server_error else str(error)
        log(" ".join(message.split()))
        sys.exit(1)


def read_json(path, default):
    try:
        with open(path) as file:
            return json.load(file)
    except FileNotFoundError:
        return default


def write_json(path, value, durable=False):
    """Replaces a file atomically. A durable file also survives a power failure."""
    with open(path + ".new", "w") as file:
        json.dump(value, file)
        file.flush()
        if durable:
            os.fsync(file.fileno())

    os.replace(path + ".new", path)
    if durable:
        sync_volume()


def sync_volume():
    """Makes the names in /volume durable."""
    directory = os.open("/volume", os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def free_mib():
    usage = os.statvfs("/volume")
    return usage.f_bavail * usage.f_frsize >> 20


def reserve_mib():
    """The free space below which the server stops: 96 MiB, or 2 % of a large volume up to 1 GiB."""
    usage = os.statvfs("/volume")
    size_mib = usage.f_blocks * usage.f_frsize >> 20
    return min(max(96, size_mib // 50), 1024)


def read_cluster():
    with open(os.environ["CLUSTER_FILE"]) as file:
        return json.load(file)


def parameter(name: str, default: str = "") -> str:
    return read_cluster()["parameters"].get(name, default)


def format_position(fields):
    """Formats integer fields for the status, for example `term=3 seqno=1841`."""
    return " ".join(f"{name}={value}" for name, value in fields.items() if value is not None)


def peer_positions(cluster):
    """Returns {index: {field: integer}} for the peers that report a position."""
    positions = {}
    for index, status in enumerate(cluster["members"]):
        if index != INDEX and status and status.get("position"):
            pairs = (field.split("=") for field in status["position"].split())
            positions[index] = {name: int(value) for name, value in pairs}
    return positions


def password(user):
    return hashlib.sha256(f"{user}:{os.environ['CLUSTER_SECRET']}".encode()).hexdigest()


def connect(user=ADMIN, socket=SOCKET, timeout_s=None, **options):
    return pymysql.connect(
        unix_socket=socket,
        user=user,
        password=password(user),
        charset="utf8mb4",
        autocommit=True,
        sql_mode=SQL_MODE,
        read_timeout=timeout_s,
        **options,
    )


def query(connection, statement, arguments=None):
    """Returns the rows of a statement, as tuples."""
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments)
        return cursor.fetchall()


def execute(connection, statement, arguments=None):
    """Returns the number of rows that a statement changed."""
    with connection.cursor() as cursor:
        return cursor.execute(statement, arguments)


def quote(identifier):
    return "`" + identifier.replace("`", "``") + "`"


def galera_status(connection):
    return dict(query(connection, "SHOW GLOBAL STATUS LIKE 'wsrep%'"))


def end_sessions(connection, keep=()):
    """Ends the sessions of all applications, except the sessions of the users in `keep`."""
    sessions = query(connection, "SELECT id, user FROM information_schema.processlist WHERE host LIKE '%:%'")
    for session, user in sessions:
        if user in keep:
            continue
        try:
            execute(connection, f"KILL CONNECTION {session}")
        except pymysql.MySQLError as error:
            # The session has ended by itself (1094), or is committing and cannot be killed yet (1095).
            if error.args[0] == 1095:
                return end_sessions(connection, keep)
            if error.args[0] != 1094:
                raise
