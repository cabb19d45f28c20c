"""The data on this member's volume, while the server does not run."""

import os
import re
import shutil

import damage
import member
import server
from member import Refusal
from server import DATA

# promised, branch: see `ballot.State`.
# damaged: whether this member has stopped in order to replace its data.
# version: the MariaDB version that the system tables belong to.
RECORD_FILE = "/volume/member.json"
GRASTATE = f"{DATA}/grastate.dat"
# mariabackup leaves this file in data that it has copied from another member.
COPY_RECORD = f"{DATA}/xtrabackup_info"
NO_UUID = "00000000-0000-0000-0000-000000000000"
# The compressed copy of the dump that an import reads twice.
SPOOL_FILE = "/volume/import.gz"
OFFLINE_SOCKET = "/tmp/offline.sock"


def record():
    return member.read_json(RECORD_FILE, {"promised": 0, "branch": 0, "version": None})


def update_record(**changes):
    member.write_json(RECORD_FILE, record() | changes, durable=True)


def remove(path):
    if os.path.isdir(path):
        shutil.rmtree(path)
    elif os.path.exists(path):
        os.remove(path)


def has_data():
    return os.path.exists(f"{DATA}/ibdata1")


def clean():
    """Removes what an interrupted script or state snapshot transfer (SST) has left."""
    remove(server.SCRATCH)
    remove(SPOOL_FILE)

    # An SST creates `.sst` before it deletes the old data, and removes `.sst` when the copy is complete.
    if os.path.exists(f"{DATA}/.sst"):
        member.log("Discarding an incomplete copy of the data")
        discard()


def discard() -> None:
    """Removes the data. The rename comes first, so that an interruption leaves no part of the data in its place."""
    if os.path.exists(DATA):
        os.rename(DATA, server.SCRATCH)
    remove(server.SCRATCH)
    remove(member.DAMAGE_FILE)
    update_record(damaged=False)


def binary_version():
    output = server.run_tool([server.MARIADBD, "--no-defaults", "--version"])
    version = re.search(r"Ver (\d+\.\d+\.\d+)", output)[1]

    wanted = os.environ["ENGINE_VERSION"]
    if not version.startswith(wanted + "."):
        raise Refusal(f"This host has MariaDB {version}, but the service needs {wanted}; install that version")
    return version


def create():
    """Creates the data of a new service. The data directory appears only when it is complete."""
    discard()
    server.create(server.SCRATCH, OFFLINE_SOCKET)
    member.write_json(member.SOLO_FILE, True, durable=True)
    os.rename(server.SCRATCH, DATA)
    member.sync_volume()


def inspect(*options: str) -> dict | None:
    """Runs crash recovery and, after a change of the binary, mariadb-upgrade.

    Returns None for an empty volume. Otherwise returns Galera's `uuid` and `seqno`, and the `term`
    and the lease's `holder` at that sequence number.
    """
    version = binary_version()
    if not has_data():
        update_record(version=version, branch=0)
        return None

    with server.standalone(DATA, OFFLINE_SOCKET, *options) as connection:
        if record()["version"] != version:
            member.log(f"Upgrading the system tables to MariaDB {version}")
            defaults = server.standalone_options(DATA, OFFLINE_SOCKET)
            server.run_tool(["mariadb-upgrade", defaults, "--force", "--upgrade-system-tables"])
            update_record(version=version)
        [(term, holder)] = member.query(connection, "SELECT term, holder FROM dujiang_member.lease")
        damage.check_tables(connection)
    damage.check_pages()

    output = server.run_tool([server.MARIADBD, server.cluster_options(term), "--wsrep-recover"])
    position = re.search(r"Recovered position: ([0-9a-f-]{36}):(-?\d+)", output)
    if not position:
        member.log(output)
        raise Refusal("mariadbd did not report its position; see the member's log")

    # Galera erases the UUID during a schema change and after a failure to apply a transaction.
    # The position then does not describe the data exactly.
    if not os.path.exists(GRASTATE) or NO_UUID in read_grastate():
        update_record(branch=0)

    return {"uuid": position[1], "seqno": int(position[2]), "term": term, "holder": holder}


def read_grastate():
    with open(GRASTATE) as file:
        return file.read()


def write_grastate(data):
    """Tells Galera the recovered position, and allows a bootstrap from that position."""
    with open(GRASTATE, "w") as file:
        file.write(f"version: 2.1\nuuid: {data['uuid']}\nseqno: {data['seqno']}\nsafe_to_bootstrap: 1\n")
