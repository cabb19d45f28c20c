"""Finds damaged files. A member with such a file replaces its data as soon as a peer has an intact copy."""

import glob
import os
import re
import subprocess
import sys
from typing import IO

import pymysql

import member
from member import query, quote
from server import DATA

LOGGED = re.compile(rb"\[ERROR\] InnoDB: .*(?:corrupt|Failed to read page)")
TABLES = """
SELECT table_schema, table_name FROM information_schema.tables
WHERE table_schema NOT IN ('information_schema', 'performance_schema', 'sys') AND table_type <> 'VIEW' AND NOT engine <=> 'CSV'
"""


def exists() -> bool:
    return os.path.exists(member.DAMAGE_FILE)


def note(names: list[str]) -> None:
    if names:
        member.log(f"These are damaged or missing: {', '.join(names)}")
        member.write_json(member.DAMAGE_FILE, names)


def check_tables(connection: pymysql.Connection) -> None:
    """Reads every index. A table without its definition is known only to InnoDB."""
    # A failed check can close a whole table, whose other rows a single member should still serve.
    if len(member.ADDRESSES) == 1:
        return

    known = query(connection, "SELECT name FROM information_schema.innodb_sys_tables WHERE name LIKE '%/%'")
    note([name for (name,) in known if not re.search("/(?:FTS_|#sql)", name) and not os.path.exists(f"{DATA}/{name}.frm")])

    for schema, table in query(connection, TABLES):
        messages = query(connection, f"CHECK TABLE {quote(schema)}.{quote(table)}")
        if any(kind.lower() == "error" for _table, _operation, kind, _text in messages):
            note([table])


def check_pages() -> None:
    """Verifies the checksums, also of the large values that CHECK TABLE does not read. The server must be stopped."""
    for path in glob.glob(f"{DATA}/*/*.ibd"):
        if subprocess.run(["innochecksum", "--skip-freed-pages", path], stdout=2).returncode != 0:
            note([path])


def watch(log: IO[bytes]) -> None:
    """Copies the log of a running server, which reports each damaged page that it reads."""
    for line in log:
        sys.stderr.buffer.write(line)
        sys.stderr.buffer.flush()
        if LOGGED.search(line):
            note(["pages"])
