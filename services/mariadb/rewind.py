"""The `rewind` script: turns a backup into the backup of a later time.

A scratch server loads the backup, and applies this member's binary log as a replica would. The input is a line with the
time in Unix seconds, and then the backup.
"""

import itertools
import sys
import time

import pymysql

import backup
import binlog
import loading
import member
import server
from member import Refusal, execute, query

RELAY_LOG = "relay.000001"
REPLICA = [
    "--server-id=4294967295",
    "--relay-log=relay",
    "--skip-slave-start",
    *(f"--replicate-wild-ignore-table={table}" for table in ["mysql.%", "dujiang_member.marker"]),
]


def write_relay_log(logs: list[str], start: dict | None, until: int) -> dict:
    """Copies the transactions after the position `start` and before the time `until`. Returns the position at the end."""
    if not start:
        raise Refusal("The last backup before that time has no position in the binary log; restore a backup instead")

    position = {"xid": None, "changes": 0}
    has_started = has_token = False
    end = None
    with open(f"{server.SCRATCH}/{RELAY_LOG}", "wb") as relay:
        relay.write(binlog.MAGIC + next(binlog.events(logs[-1]))[2])
        for group in itertools.chain.from_iterable(map(binlog.groups, logs)):
            has_token = has_token or (group.own_table == b"marker" and start["token"].encode() in group.events)
            # A session can choose its own time, so only the members' heartbeats prove that `until` has passed.
            if group.time < until and group.own_table:
                end = None
            elif group.time >= until and not end:
                end = (position, relay.tell(), has_started)
            if group.time >= until and group.own_table and has_token:
                break

            if has_started and group.own_table in (b"", b"loading"):
                loading.require_space()
                relay.write(group.events)
            position = binlog.advance(position, group)
            has_started = has_started or position == {"xid": start["xid"], "changes": start["changes"]}
        else:
            if has_token:
                raise Refusal("The binary log does not reach that time yet; choose an earlier time")

        if not (has_token and has_started and end):
            raise Refusal("The binary log of the writer does not reach back to the last backup before that time; restore a backup instead")
        position, size, is_after_start = end
        if not is_after_start:
            raise Refusal("The last backup began before that time, but has later data; choose a later time, or restore that backup")
        relay.truncate(size)
    return position


def replay(connection: pymysql.Connection) -> None:
    """Applies the relay log. The server has added an empty file to that log, and turns to that file at the end."""
    execute(connection, "CHANGE MASTER TO master_host='none', master_use_gtid=no, relay_log_file=%s, relay_log_pos=4", (RELAY_LOG,))
    execute(connection, "START SLAVE SQL_THREAD")

    with connection.cursor(pymysql.cursors.DictCursor) as cursor:
        while cursor.execute("SHOW SLAVE STATUS") and (status := cursor.fetchone())["Relay_Log_File"] == RELAY_LOG:
            if status["Slave_SQL_Running"] != "Yes":
                raise Refusal(f"A transaction cannot be repeated; choose an earlier time. {status['Last_SQL_Error']}")
            loading.require_space()
            time.sleep(0.1)


def main() -> None:
    until = int(sys.stdin.buffer.readline())
    start, records = backup.read_records()
    with backup.scratch_directory(), member.connect() as live:
        position = write_relay_log(binlog.files(live), start, until)
        with open(f"{server.SCRATCH}/relay.index", "w") as index:
            index.write(f"./{RELAY_LOG}\n")

        with backup.scratch_server(*REPLICA) as scratch:
            with loading.connect_as_owner(backup.SCRATCH_SOCKET) as owner:
                backup.load(owner, records, backup.SCRATCH_SOCKET)
            replay(scratch)
            if query(scratch, "SELECT 1 FROM dujiang_member.loading"):
                raise Refusal("A restore or an import was running at that time; choose another time")
            backup.write(scratch, lambda _snapshot: binlog.mark(position))


if __name__ == "__main__":
    member.run(main)
