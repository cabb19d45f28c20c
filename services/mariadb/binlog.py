"""The binary log, which has the transactions since a backup.

Every member logs every transaction in Galera's order, with the same XID, but in files of its own. A backup's position
is therefore an XID, and a random token that was committed after that XID. A log with the token has the backup's history.
"""

import glob
import os
import secrets
import struct
from collections.abc import Iterator
from typing import NamedTuple

import pymysql

import member
from member import execute, query

HEADER = struct.Struct("<IBIIIH")
MAGIC = b"\xfebin"
FORMAT_DESCRIPTION, XID, TABLE_MAP, GTID = 15, 16, 19, 162
# Stop, rotate, checkpoint and GTID list. These events only describe a file.
BOOKKEEPING = {3, 4, 161, 163}


class Group(NamedTuple):
    """The events of one transaction, or of one schema change, which has no XID."""

    time: int
    xid: int | None
    # The table of the schema dujiang_member that the transaction has changed.
    own_table: bytes
    events: bytes


def files(connection: pymysql.Connection) -> list[str]:
    [(basename,)] = query(connection, "SELECT @@log_bin_basename")
    return sorted(glob.glob(f"{basename}.[0-9]*"), key=lambda path: int(path.rpartition(".")[2])) if basename else []


def events(path: str, size: int = -1) -> Iterator[tuple[int, int, bytes]]:
    """The time, the type and the bytes of each complete event."""
    with open(path, "rb") as file:
        file.seek(len(MAGIC))
        while file.tell() != size and len(header := file.read(HEADER.size)) == HEADER.size:
            time, kind, _server, length, _next, _flags = HEADER.unpack(header)
            event = header + file.read(length - HEADER.size)
            if len(event) == length:
                yield time, kind, event


def groups(path: str, size: int = -1) -> Iterator[Group]:
    time, xid, own_table = 0, None, b""
    parts: list[bytes] = []
    for event_time, kind, event in events(path, size):
        if kind == GTID:
            if parts:
                yield Group(time, xid, own_table, b"".join(parts))
            time, xid, own_table, parts = event_time, None, b"", []
        elif kind == XID:
            xid = int.from_bytes(event[HEADER.size :][:8], "little")
        elif kind == TABLE_MAP and (names := event[HEADER.size + 8 :]).startswith(b"\x0edujiang_member\0"):
            own_table = names[17:].partition(b"\0")[0]

        if kind != FORMAT_DESCRIPTION and kind not in BOOKKEEPING:
            parts.append(event)
    if parts:
        yield Group(time, xid, own_table, b"".join(parts))


def advance(position: dict, group: Group) -> dict:
    """The position after `group`: the last XID, and the number of schema changes since."""
    if group.xid is not None:
        return {"xid": group.xid, "changes": 0}
    return position | {"changes": position["changes"] + 1}


def mark(position: dict) -> dict:
    token = secrets.token_hex(16)
    with member.connect() as connection:
        if not query(connection, "SHOW TABLES FROM dujiang_member LIKE 'marker'"):
            execute(connection, "CREATE TABLE dujiang_member.marker (id INT PRIMARY KEY, token CHAR(32))")
        execute(connection, "REPLACE INTO dujiang_member.marker VALUES (1, %s)", (token,))
    return position | {"token": token}


def snapshot_position(connection: pymysql.Connection) -> dict | None:
    """The position of the session's snapshot; None if the log does not have that position."""
    status = dict(query(connection, "SHOW STATUS LIKE 'binlog\\_snapshot%'"))
    logs = files(connection)
    names = [os.path.basename(path) for path in logs]
    if status.get("Binlog_snapshot_file") not in names:
        return None

    index = names.index(status["Binlog_snapshot_file"])
    position = {"xid": None, "changes": 0}
    for path in logs[max(index - 1, 0) : index + 1]:
        for group in groups(path, int(status["Binlog_snapshot_position"]) if path == logs[index] else -1):
            position = advance(position, group)
    return mark(position) if position["xid"] is not None else None


def purge(connection: pymysql.Connection) -> None:
    """Removes the oldest files while the log has more than a quarter of the volume, or the data needs the space."""
    usage = os.statvfs("/volume")
    logs = query(connection, "SHOW BINARY LOGS")
    excess = max(sum(size for _name, size in logs) - usage.f_blocks * usage.f_frsize // 4, (4 * member.reserve_mib() - member.free_mib()) << 20)

    oldest = 0
    while excess > 0 and oldest < len(logs) - 1:
        excess -= logs[oldest][1]
        oldest += 1
    if oldest:
        execute(connection, "PURGE BINARY LOGS TO %s", (logs[oldest][0],))


def discard(connection: pymysql.Connection) -> None:
    """Removes the whole log. After a copy of another member's data, the log would have a gap."""
    execute(connection, "FLUSH LOCAL BINARY LOGS")
    newest = query(connection, "SHOW BINARY LOGS")[-1][0]
    execute(connection, "PURGE BINARY LOGS TO %s", (newest,))
