"""The member's command: recovers the volume, takes part in the election, and supervises the server.

The command exits whenever the server has stopped, and the platform then restarts the member.
"""

import fcntl
import os
import signal
import subprocess
import sys
import threading
import time

import pymysql

import ballot
import binlog
import damage
import election
import member
import schemas
import server
import settings
import volume
from member import INDEX, Refusal

# How long a server may be outside the primary component before it stops for an election.
NON_PRIMARY_LIMIT_S = 15
# How long a joining server waits while no peer runs in its term.
NO_DONOR_LIMIT_S = 15
TICK_S = 0.25

stop_requested = False


def request_stop(_signal, _frame):
    global stop_requested
    stop_requested = True


def publish(reason="", position=None, serving=False):
    """Tells `status.py` the phase. While `serving` is true, `status.py` asks the server itself."""
    member.write_json(member.PHASE_FILE, {"reason": reason, "position": position or {}, "serving": serving})


def pause(seconds):
    if stop_requested:
        sys.exit(0)
    time.sleep(seconds)


def full_volume_reason():
    return (
        f"The volume is full: {member.free_mib()} MiB are free, and MariaDB needs {2 * member.reserve_mib()} MiB "
        "to start. No data is lost; raise the size of the service's volume."
    )


def wait_until_able_to_start():
    while member.DATABASE.lower() in schemas.RESERVED:
        publish(f"MariaDB has a system database named {member.DATABASE}; give the service another name.")
        pause(1)

    while member.free_mib() < 2 * member.reserve_mib():
        publish(full_volume_reason())
        pause(1)


def elect(data):
    rounds = election.Election(data)
    while True:
        action, position = rounds.step()
        if not isinstance(action, ballot.Wait):
            return action

        # A member without a position is still starting or joining, and may have what the election lacks.
        statuses = member.read_cluster()["members"]
        is_early = any(status and not status.get("position") for index, status in enumerate(statuses) if index != INDEX)
        publish("The member waits until another member has read its data." if is_early else action.reason, position.fields())
        pause(2 * TICK_S)


def prepare_founding(action, data):
    """Returns the server's arguments."""
    publish("The member is starting the cluster.", {"founds": action.history.term})
    volume.write_grastate(data)
    return ["--wsrep-new-cluster", f"--wsrep-start-position={data['uuid']}:{data['seqno']}"]


def prepare_joining(action, data):
    """Returns the server's arguments."""
    if action.discards_data:
        publish("The member's data is damaged, and is being replaced by a copy from another member.")
        volume.discard()
    else:
        publish("The member is joining the cluster and copying the data that it lacks.")

    if action.is_incremental:
        return [f"--wsrep-start-position={data['uuid']}:{data['seqno']}"]

    volume.remove(volume.GRASTATE)
    volume.remove(f"{server.DATA}/galera.cache")
    os.makedirs(server.DATA, exist_ok=True)
    return []


def begin_term(connection, term):
    """The founder's first write. No writer of an earlier term is left, so the lease is free."""
    solo = os.path.exists(member.SOLO_FILE)
    member.execute(
        connection,
        "UPDATE dujiang_member.lease SET term = %s, holder = %s, solo = %s, epoch = epoch + 1",
        (term, INDEX if solo else None, solo),
    )


def supervise(process, history, is_founder):
    """Watches the server. Returns the reason to stop the server, or None if the server has exited."""
    term = history.term
    serving = False
    connection = None
    last_primary = last_donor = time.monotonic()
    next_check = 0
    applied = {}

    while process.poll() is None:
        time.sleep(TICK_S)
        if stop_requested:
            return "The member is stopping."
        if member.free_mib() < member.reserve_mib():
            return full_volume_reason()
        if time.monotonic() < next_check:
            continue

        next_check = time.monotonic() + 1
        peers = election.peers(member.read_cluster())
        if ballot.is_superseded(term, peers):
            return "The other members have begun a later term."
        if serving or is_founder or any(isinstance(peer, ballot.Running) for peer in peers.values()):
            last_donor = time.monotonic()
        elif time.monotonic() - last_donor > NO_DONOR_LIMIT_S:
            return "The members from which this member copies have stopped."
        if damage.exists() and ballot.has_intact_peer(term, peers):
            volume.update_record(damaged=True)
            return "A file is damaged, so the member restarts and copies the data of another member."

        try:
            connection = connection or member.connect(timeout_s=2)
            galera = member.galera_status(connection)
            settings.apply(connection, applied)
            if not serving and galera["wsrep_local_state_comment"] == "Synced":
                if is_founder:
                    begin_term(connection, term)
                if os.path.exists(volume.COPY_RECORD):
                    binlog.discard(connection)
                    os.remove(volume.COPY_RECORD)
                volume.update_record(branch=term)
                publish(position=history.fields(), serving=True)
                serving = True
            if serving:
                binlog.purge(connection)
        except pymysql.MySQLError:
            # The server does not listen during an SST. Later, `status.py` reports a server that hangs.
            connection = None
            last_primary = time.monotonic()
            continue

        if galera["wsrep_cluster_status"] == "Primary":
            last_primary = time.monotonic()
        elif time.monotonic() - last_primary > NON_PRIMARY_LIMIT_S:
            return "The member has lost contact with the majority."
    return None


def release_lease():
    """Lets a peer take over at once. If this fails, the peer waits until the lease has expired."""
    with open(member.LEASE_LOCK, "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            with member.connect(timeout_s=5) as connection:
                member.end_sessions(connection)
                member.execute(connection, "SET GLOBAL read_only = ON")
                member.execute(connection, "UPDATE dujiang_member.lease SET holder = NULL WHERE holder = %s AND NOT solo", (INDEX,))
        except pymysql.MySQLError as error:
            member.log(f"The lease was not released: {error}")


def stop(process, reason):
    member.log(reason)
    was_serving = member.read_json(member.PHASE_FILE, {})["serving"]
    publish(reason)
    if was_serving:
        release_lease()

    process.terminate()
    try:
        # A server that waits for a state transfer ignores SIGTERM. Every commit is durable, so SIGKILL is safe.
        process.wait(40 if was_serving else 5)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def recover_data() -> dict | None:
    """Inspects the volume. Data that the server cannot read counts as absent, and stays until a peer has an intact copy."""
    if len(member.ADDRESSES) == 1 or not member.read_cluster()["initialized"] or os.path.exists(member.SOLO_FILE):
        return volume.inspect()

    volume.binary_version()
    if volume.record().get("damaged"):
        damage.note(["what the last run has found"])

    # The second attempt skips the damaged tables. This member may be the only one with the last commits.
    for options in [(), ("--innodb-force-recovery=1",)]:
        try:
            return volume.inspect(*options)
        except (Refusal, pymysql.MySQLError) as failure:
            damage.note([f"the files that the server needs to start ({failure})"])
    return None


def main():
    signal.signal(signal.SIGTERM, request_stop)
    publish("The member is recovering its data.")
    volume.clean()
    wait_until_able_to_start()

    publish("The member is recovering its data.")
    data = recover_data()
    action = elect(data)
    if isinstance(action, ballot.Create):
        publish("The member is creating the database.")
        volume.create()
        data = volume.inspect()
        action = elect(data)

    is_founder = isinstance(action, ballot.Found)
    arguments = prepare_founding(action, data) if is_founder else prepare_joining(action, data)

    history = action.history
    member.log(f"Decided to {'found' if is_founder else 'join'} the cluster: {member.format_position(history.fields())}")
    options = server.cluster_options(history.term)
    process = subprocess.Popen([server.MARIADBD, options, *arguments], stdin=subprocess.DEVNULL, stdout=2, stderr=subprocess.PIPE)
    watcher = threading.Thread(target=damage.watch, args=[process.stderr], daemon=True)
    watcher.start()

    reason = supervise(process, history, is_founder)
    if reason is None:
        # The last lines of the log say why.
        watcher.join(1)
        raise Refusal(f"mariadbd exited with code {process.returncode}")
    stop(process, reason)


if __name__ == "__main__":
    member.run(main)
