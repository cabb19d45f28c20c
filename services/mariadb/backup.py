"""The `backup`, `verify` and `restore` scripts.

A backup has one JSON object on each line:

    {"format": 2, "position": {...}}                  the snapshot's position in the binary log, if any
    {"schema": "reports"}                             the schema of the next records; null is the service's own
    {"sql": "CREATE TABLE ...", "session": {...}}     a statement, and the session variables it needs
    {"view": "CREATE VIEW ...", "session": {...}}     a view, which may use views that come later
    {"table": "orders", "rows": 2, "checksum": "71"}  a table's content in the backup's snapshot
    {"end": true}

Format 1 has only the service's own schema.

mariadb-dump is not used, because it cannot compute checksums in its snapshot, and rounds FLOAT values.
"""

import contextlib
import fcntl
import json
import os
import re
import sys
from collections.abc import Callable, Iterator

import pymysql

import binlog
import loading
import member
import schemas
import server
import volume
from member import DATABASE, Refusal, execute, query, quote

FORMAT = 2
BATCH_BYTES = 512 * 1024
SCRATCH_SOCKET = "/tmp/scratch.sock"
# Values return exactly as they were stored, also values that a strict session would refuse.
DATA_SESSION = {
    "sql_mode": "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION",
    "time_zone": "+00:00",
    "collation_connection": "utf8mb4_general_ci",
    "foreign_key_checks": 0,
    "check_constraint_checks": 0,
    "system_versioning_insert_history": 1,
    "net_write_timeout": 3600,
}
DEFINER = re.compile(r" DEFINER=`(?:[^`]|``)*`@`(?:[^`]|``)*`")
UNKNOWN_TABLE = 1146

OBJECTS = """
SELECT table_type, table_name FROM information_schema.tables WHERE table_schema = DATABASE()
ORDER BY table_type <> 'SEQUENCE', table_name
"""
ROUTINES = "SELECT routine_type, routine_name FROM information_schema.routines WHERE routine_schema = DATABASE() ORDER BY 1, 2"
TRIGGERS = "SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = DATABASE() ORDER BY action_order, 1"


def set_session(connection, variables):
    assignments = ", ".join(f"{quote(name)} = %s" for name in variables)
    execute(connection, f"SET SESSION {assignments}", tuple(variables.values()))


def stored_columns(connection, table):
    """Returns the (name, type) of each column that is not computed, and the FROM clause for all rows."""
    where = "table_schema = DATABASE() AND table_name = %s"
    rows = query(
        connection,
        f"SELECT column_name, data_type, generation_expression FROM information_schema.columns WHERE {where} ORDER BY ordinal_position",
        (table,),
    )
    columns = [(quote(name), kind) for name, kind, expression in rows if expression in (None, "ROW START", "ROW END")]

    [(table_type,)] = query(connection, f"SELECT table_type FROM information_schema.tables WHERE {where}", (table,))
    if table_type != "SYSTEM VERSIONED":
        return columns, quote(table)

    if all(expression != "ROW START" for _name, _kind, expression in rows):
        columns += [("row_start", "timestamp"), ("row_end", "timestamp")]
    return columns, f"{quote(table)} FOR SYSTEM_TIME ALL"


def literal(column, kind):
    """Returns the SQL expression that makes the server print a column's value as an exact literal."""
    if kind in ("bit", "enum", "set"):
        text = f"CAST({column} + 0 AS UNSIGNED)"
    elif kind in ("float", "double"):
        text = f"CAST({column} AS DOUBLE)"
    elif kind in ("tinyint", "smallint", "mediumint", "int", "bigint", "decimal", "year"):
        text = column
    elif kind in ("date", "time", "datetime", "timestamp", "uuid", "inet4", "inet6"):
        text = f"CONCAT('''', {column}, '''')"
    else:
        text = f"CONCAT('x''', HEX({column}), '''')"
    return f"IF({column} IS NULL, 'NULL', CONCAT({text}))"


def measure(connection, table):
    """Counts and checksums a table inside the server, without the literals that a backup contains."""
    columns, source = stored_columns(connection, table)
    values = [f"CAST({name} AS DOUBLE)" if kind == "float" else name for name, kind in columns]
    fields = ", ".join(f"IFNULL(CRC32(CONCAT({value})), 'NULL')" for value in values)

    [(rows, checksum)] = query(connection, f"SELECT COUNT(*), IFNULL(SUM(CRC32(CONCAT_WS(',', {fields}))), 0) FROM {source}")
    return {"table": table, "rows": rows, "checksum": str(checksum)}


def emit(record):
    print(json.dumps(record))


def emit_rows(connection, table, emit, literal):
    columns, source = stored_columns(connection, table)
    insert = f"INSERT INTO {quote(table)} ({', '.join(name for name, _kind in columns)}) VALUES "
    row = ", ',', ".join(literal(name, kind) for name, kind in columns)

    batch = []
    size = 0
    with connection.cursor(pymysql.cursors.SSCursor) as cursor:
        cursor.execute(f"SELECT CONCAT('(', {row}, ')') FROM {source}")
        for (text,) in cursor:
            if text is None:
                raise Refusal(f"Table {table} has a row of more than 64 MiB, which a backup cannot hold")

            batch.append(text)
            size += len(text)
            if size >= BATCH_BYTES:
                emit({"sql": insert + ",".join(batch)})
                batch = []
                size = 0

    if batch:
        emit({"sql": insert + ",".join(batch)})


def read_schema(connection, schema):
    """Returns the records that come before the rows, the names of the tables, and the records that come after the rows."""
    connection.select_db(schema)
    [(collation,)] = query(connection, "SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = DATABASE()")
    before = [{"sql": f"ALTER DATABASE COLLATE {collation}"}]
    tables = []
    after = []

    for kind, name in query(connection, ROUTINES):
        [row] = query(connection, f"SHOW CREATE {kind} {quote(name)}")
        after += stored_program(row, collation)

    for kind, name in query(connection, OBJECTS):
        [row] = query(connection, f"SHOW CREATE {'SEQUENCE' if kind == 'SEQUENCE' else 'TABLE'} {quote(name)}")
        if kind == "VIEW":
            after.append({"view": DEFINER.sub("", row[1], 1), "session": {"collation_connection": row[3]}})
            continue

        # A default value names its sequence together with the database, and a restore may use another database.
        before.append({"sql": row[1].replace(f"nextval({quote(schema)}.", "nextval(")})
        if kind != "SEQUENCE":
            tables.append(name)

    for (name,) in query(connection, TRIGGERS):
        [row] = query(connection, f"SHOW CREATE TRIGGER {quote(name)}")
        after += stored_program(row, collation)
    return before, tables, after


def stored_program(row: tuple, database_collation: str) -> list[dict]:
    _name, sql_mode, statement, _charset, collation, created_under = row[:6]
    record = {"sql": DEFINER.sub("", statement, 1), "session": {"sql_mode": sql_mode, "collation_connection": collation}}
    if created_under == database_collation:
        return [record]

    # A program's parameters and variables keep the collation that the database had when the program was created.
    return [{"sql": f"ALTER DATABASE COLLATE {created_under}"}, record, {"sql": f"ALTER DATABASE COLLATE {database_collation}"}]


def without_counters(schema):
    return re.sub(r" AUTO_INCREMENT=\d+", "", json.dumps(schema))


def read_schemas(connection):
    return {name: read_schema(connection, name) for name in schemas.existing(connection)}


def backup():
    write(member.connect(), binlog.snapshot_position)


def write(
    connection: pymysql.Connection,
    position_of: Callable[[pymysql.Connection], dict | None],
    emit: Callable[[dict], None] = emit,
    literal: Callable[[str, str], str] = literal,
) -> None:
    set_session(connection, DATA_SESSION)
    definitions = read_schemas(connection)
    execute(connection, "START TRANSACTION WITH CONSISTENT SNAPSHOT")

    operation = loading.unfinished_operation(connection)
    if operation:
        raise Refusal(f"The database is incomplete until the {operation} has finished, so there is nothing to back up")

    def each_schema():
        for name, definition in definitions.items():
            connection.select_db(name)
            emit({"schema": None if name == DATABASE else name})
            yield definition

    # A table can take its default values from a sequence of another schema.
    emit({"format": FORMAT, "position": position_of(connection)})
    for is_table in (False, True):
        for before, _tables, _after in each_schema():
            for record in before:
                if record["sql"].startswith("CREATE TABLE") == is_table:
                    emit(record)

    for _before, tables, _after in each_schema():
        for table in tables:
            emit_rows(connection, table, emit, literal)
            emit(measure(connection, table))

        for kind, name in query(connection, OBJECTS):
            if kind == "SEQUENCE":
                [(value, cycles)] = query(connection, f"SELECT next_not_cached_value, cycle_count FROM {quote(name)}")
                emit({"sql": f"DO SETVAL({quote(name)}, {value}, 0, {cycles})"})

    # The snapshot covers rows, but not definitions.
    if without_counters(read_schemas(connection)) != without_counters(definitions):
        raise Refusal("The schema changed during the backup; run the backup again")

    for _before, _tables, after in each_schema():
        for record in after:
            emit(record)
    emit({"end": True})


def read_records():
    """Returns the position and the records on standard input. The format is checked at once, and the end marker last."""
    header = parse(sys.stdin.buffer.readline())
    if header.get("format") not in (1, FORMAT):
        raise Refusal("The input is not a backup of a MariaDB service")

    def records():
        while not (record := parse(sys.stdin.buffer.readline())).get("end"):
            yield record

    return header.get("position"), records()


def parse(line):
    try:
        record = json.loads(line)
    except ValueError:
        record = None

    if not isinstance(record, dict):
        raise Refusal("The backup is damaged or incomplete; use another backup")
    return record


def apply(connection, statement, session):
    if session:
        set_session(connection, session)
    try:
        execute(connection, statement)
    finally:
        if session:
            set_session(connection, DATA_SESSION)


def create_views(connection, views):
    while views:
        waiting = []
        for view in views:
            try:
                connection.select_db(view["in"])
                apply(connection, view["view"], view["session"])
            except pymysql.MySQLError as error:
                if error.args[0] != UNKNOWN_TABLE:
                    raise
                waiting.append(view)

        if len(waiting) == len(views):
            return [view["view"] for view in waiting]
        views = waiting
    return []


def load(connection, records, socket=member.SOCKET):
    """Loads a backup into the empty schemas, compares every table with the backup, and returns a summary."""
    set_session(connection, DATA_SESSION)
    expected = []
    views = []
    schema = DATABASE
    for record in records:
        loading.require_space()
        if "schema" in record:
            if record["schema"] == DATABASE:
                raise Refusal(f"The backup has a second schema named {DATABASE}; restore it into a service with another name")
            schema = schemas.checked(record["schema"] or DATABASE)
            with member.connect(socket=socket) as admin:
                schemas.create(admin, schema)
            connection.select_db(schema)
        elif "table" in record:
            expected.append((schema, record))
        elif "view" in record:
            views.append(record | {"in": schema})
        elif "sql" in record:
            apply(connection, record["sql"], record.get("session"))
        else:
            raise Refusal("The backup has an unknown record; use another backup")

    broken_views = create_views(connection, views)
    for schema, record in expected:
        connection.select_db(schema)
        found = measure(connection, record["table"])
        if found != record:
            raise Refusal(
                f"Table {record['table']} differs from the backup: {found['rows']} rows with checksum {found['checksum']}, "
                f"instead of {record['rows']} rows with checksum {record['checksum']}"
            )

    summary = f"{len(expected)} tables with {sum(record['rows'] for _schema, record in expected)} rows; all row counts and checksums match."
    if broken_views:
        summary += f" {len(broken_views)} views were left out, because they use tables that do not exist."
    return summary


@contextlib.contextmanager
def scratch_directory() -> Iterator[None]:
    with open("/tmp/scratch.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # If memory runs out, the kernel must kill the scratch server and not the member's server.
        with open("/proc/self/oom_score_adj", "w") as file:
            file.write("1000")
        os.nice(10)

        volume.remove(server.SCRATCH)
        try:
            loading.require_space()
            server.create(server.SCRATCH, SCRATCH_SOCKET)
            yield
        finally:
            volume.remove(server.SCRATCH)


def scratch_server(*arguments: str) -> contextlib.AbstractContextManager[pymysql.Connection]:
    return server.standalone(server.SCRATCH, SCRATCH_SOCKET, "--innodb-flush-log-at-trx-commit=0", *arguments)


def verify():
    _position, records = read_records()
    with scratch_directory(), scratch_server(), loading.connect_as_owner(SCRATCH_SOCKET) as connection:
        summary = load(connection, records, SCRATCH_SOCKET)
    print(f"A scratch server restored {summary}")


def restore():
    _position, records = read_records()
    database = loading.ClosedDatabase("restore")
    database.empty()
    with loading.connect_as_owner() as connection:
        summary = load(connection, records)

    database.open()
    print(f"Restored {summary}")


if __name__ == "__main__":
    member.run({"backup": backup, "verify": verify, "restore": restore}[sys.argv[1]])
