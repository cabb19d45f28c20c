"""The `status` script: proves that a write commits, and keeps the lease that makes one member the writer.

The lease is one replicated row. Galera certifies every change of the row, so only one of two
concurrent claims commits. Commits keep their order, so a member whose write has committed has
applied all earlier transactions. `epoch` counts the claims, and `renewals` the holder's renewals.
"""

import fcntl
import json
import os
import time

import pymysql

import member
from member import INDEX, Refusal, execute, query

# One second more than the platform keeps a status in force.
LEASE_S = 11
# A stall shorter than this, such as the eviction of a peer, does not close applications' connections.
STALL_S = 10
# What earlier runs of this script have seen.
MEMORY_FILE = "/tmp/status.json"
CONFLICT = 1213


def try_update(connection, statement, arguments):
    """Returns whether the statement changed a row, and no peer's concurrent change won."""
    try:
        return execute(connection, statement, arguments) == 1
    except pymysql.MySQLError as error:
        if error.args[0] == CONFLICT:
            return False
        raise


def has_expired(lease, galera, cluster, memory):
    version = [lease["epoch"], lease["renewals"]]
    if memory.get("seen") != version:
        memory.update(seen=version, seen_at=time.monotonic())

    # A holder that waits for a schema change cannot renew, but is still the writer.
    holder = lease["holder"]
    is_connected = f"{member.ADDRESSES[holder]}:3306" in galera["wsrep_incoming_addresses"].split(",")
    if is_connected and (cluster["members"][holder] or {}).get("writer"):
        memory["seen_at"] = time.monotonic()

    return time.monotonic() - memory["seen_at"] >= LEASE_S


def hold_lease(connection, lease, galera, cluster, memory):
    """Renews or claims the lease if this member may. Returns whether this member is the holder."""
    if lease["holder"] == INDEX:
        renew = "UPDATE dujiang_member.lease SET renewals = renewals + 1 WHERE holder = %s AND epoch = %s"
        return try_update(connection, renew, (INDEX, lease["epoch"]))

    if lease["solo"]:
        return False
    if lease["holder"] is not None and not has_expired(lease, galera, cluster, memory):
        return False

    claim = "UPDATE dujiang_member.lease SET holder = %s, epoch = epoch + 1 WHERE epoch = %s AND renewals = %s"
    if not try_update(connection, claim, (INDEX, lease["epoch"], lease["renewals"])):
        return False

    lease["epoch"] += 1
    return True


def is_confirmed(connection, lease, cluster, memory):
    """Whether a peer has stored that this member holds the lease. ballot.py depends on this rule."""
    for peer in member.peer_positions(cluster).values():
        if peer.get("running") == lease["term"] and peer.get("lease") == lease["epoch"]:
            memory["confirmed"] = lease["epoch"]

    if memory.get("confirmed") != lease["epoch"]:
        return bool(lease["solo"])

    # A peer has the data now. The file goes first, because the row lets peers continue without this member.
    if lease["solo"]:
        if os.path.exists(member.SOLO_FILE):
            os.remove(member.SOLO_FILE)
        member.sync_volume()
        execute(connection, "UPDATE dujiang_member.lease SET solo = FALSE")
    return True


def set_writable(connection, writable):
    [(read_only,)] = query(connection, "SELECT @@read_only")
    if read_only and writable:
        execute(connection, "SET GLOBAL read_only = OFF")
    elif not read_only and not writable:
        member.end_sessions(connection)
        execute(connection, "SET GLOBAL read_only = ON")


def blocked_status(running, memory):
    """The status while an earlier probe still waits. Galera pauses all commits during a schema change."""
    changes = ("ALTER", "CREATE", "DROP", "OPTIMIZE", "RENAME", "TRUNCATE", "ANALYZE", "REPAIR")
    for _user, statement in running:
        if any(word in changes for word in statement.upper().split()[:20]):
            return {"ready": True, "synced": False, "writer": memory.get("writer", False), "reason": "Writes wait for a schema change."}

    if time.monotonic() - memory.get("committed_at", 0) < STALL_S:
        raise Refusal("A write is waiting for the other members")
    return {"reason": "Writes do not commit, because a member is slow or unreachable."}


def probe(connection, position, memory):
    galera = member.galera_status(connection)
    if galera["wsrep_cluster_status"] != "Primary" or galera["wsrep_ready"] != "ON":
        position.clear()
        member.end_sessions(connection)
        return {"reason": "The member has no contact with a majority of the members."}

    position["seqno"] = galera["wsrep_last_committed"]
    if os.path.exists(member.DAMAGE_FILE):
        position.update(damaged=1, cached=galera["wsrep_local_cached_downto"])
    running = query(connection, "SELECT user, LEFT(info, 400) FROM information_schema.processlist WHERE info IS NOT NULL")
    if any(user == member.ADMIN and statement.startswith("UPDATE dujiang_member.heartbeat") for user, statement in running):
        return blocked_status(running, memory)

    # The read comes before the write, because the write makes durable what the read has seen.
    [row] = query(connection, "SELECT term, holder, solo, epoch, renewals FROM dujiang_member.lease")
    lease = dict(zip(("term", "holder", "solo", "epoch", "renewals"), row))
    if int(galera["wsrep_cluster_size"]) < 2 and not lease["solo"]:
        set_writable(connection, False)
        return {"reason": "The member is alone, and a commit must reach a second member."}

    execute(connection, "UPDATE dujiang_member.heartbeat SET beats = beats + 1 WHERE member = %s", (INDEX,))
    memory["committed_at"] = time.monotonic()
    position["lease"] = lease["epoch"]

    cluster = member.read_cluster()
    writer = hold_lease(connection, lease, galera, cluster, memory) and is_confirmed(connection, lease, cluster, memory)
    set_writable(connection, writer)

    reason = ""
    loading = query(connection, "SELECT operation FROM dujiang_member.loading")
    if loading:
        reason = f"Applications are locked out until the {loading[0][0]} completes; if it was interrupted, run it again."
        if "damaged" in position and loading[0][0] == "restore":
            # The load replaces every table.
            os.remove(member.DAMAGE_FILE)
    elif "damaged" in position:
        reason = "A table is damaged, and no intact member runs; see the member's log, and restore a backup."
    elif galera["wsrep_local_state_comment"] != "Synced":
        reason = f"The member is in the Galera state {galera['wsrep_local_state_comment']}."
    return {"ready": True, "synced": not reason, "writer": writer, "locked": bool(loading), "reason": reason}


def main():
    with open(member.LEASE_LOCK, "w") as lock:
        phase = member.read_json(member.PHASE_FILE, {"serving": False, "reason": "The member is starting.", "position": {}})
        if phase["serving"]:
            # `start.py` may have released the lease while this script waited for the lock.
            fcntl.flock(lock, fcntl.LOCK_EX)
            phase = member.read_json(member.PHASE_FILE, phase)

        status = {"reason": phase["reason"]}
        if phase["serving"]:
            memory = member.read_json(MEMORY_FILE, {})
            with member.connect(timeout_s=3) as connection:
                status = probe(connection, phase["position"], memory)
            member.write_json(MEMORY_FILE, memory | {"writer": status.get("writer", False)})

    # A stopped member knows the term of its data only if the data is complete.
    position = phase["position"]
    has_data = phase["serving"] or "term" in position
    print(json.dumps({"ready": False, **status, "has_data": has_data, "position": member.format_position(position)}))


if __name__ == "__main__":
    member.run(main)
