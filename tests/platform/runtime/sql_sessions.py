"""Sessions whose state a move must keep, or else end with 57P01. Each is a list of statements before the move, and one after it."""

from psycopg import pq

SCHEMA = """
    CREATE TABLE loans (id serial PRIMARY KEY, member text, amount integer);
    INSERT INTO loans (member, amount) VALUES ('a', 100), ('b', 7);
    ALTER TABLE loans ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON loans USING (member = current_setting('app.member', true));
    GRANT SELECT ON loans TO clerk;
    CREATE FUNCTION sign_in(member text) RETURNS text RETURN set_config('app.member', member, false);
    CREATE TYPE mood AS ENUM ('calm');
    CREATE SEQUENCE tickets;
"""
CLERK = "SET ROLE clerk"
TOTAL = "SELECT current_user, sum(amount) FROM loans"


def parse(name, sql):
    return lambda connection: connection.send_prepare(name.encode(), sql.encode())


def bind(name, *values):
    return lambda connection: connection.send_query_prepared(name.encode(), [value.encode() for value in values])


KEPT = {
    "SET": [CLERK, "SET app.member = 'a'", TOTAL],
    "a setting made by a function": [CLERK, "SELECT sign_in('a')", TOTAL],
    "a computed name": [CLERK, "SELECT set_config('app.' || 'member', 'a', false)", TOTAL],
    "a name in a parameter": [CLERK, parse("", "SELECT set_config($1, $2, false)"), bind("", "app.member", "b"), TOTAL],
    "dynamic SQL": [CLERK, "DO $$ BEGIN EXECUTE reverse('b = rebmem.ppa TES'); END $$", TOTAL],
    "a rolled back setting": [CLERK, "SET app.member = 'a'", "BEGIN", "SET app.member = 'b'", "ROLLBACK", TOTAL],
    "DISCARD": ["SET work_mem = '9MB'", "CREATE TEMPORARY TABLE scratch ()", "LISTEN news", "DISCARD ALL", "SHOW work_mem"],
    "an extension's setting": ["SELECT set_limit(0.9)", "SELECT show_limit()"],
    "the isolation level": [
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY",
        "SELECT current_setting('transaction_isolation'), current_setting('transaction_read_only')",
    ],
    "output formats": ["SET TIME ZONE 8", "SET DateStyle = German", "SELECT to_timestamp(0)"],
    "an empty search path": ["SELECT set_config('search_path', '', false)", "TABLE loans"],
    "the encoding": ["SET app.name = '张三'", "SET client_encoding = GBK", "SHOW app.name"],
    "backslashes": [r"SET app.path = 'a\''b'", "SET standard_conforming_strings = off", "SHOW app.path"],
    "asynchronous commits": ["SET synchronous_commit = off", "SHOW synchronous_commit"],
    "PREPARE": ["PREPARE tripled (integer) AS SELECT 3 * $1", "EXECUTE tripled (5)"],
    "many named statements": [*(parse(f"s{number}", f"SELECT {number}, $1::mood") for number in range(150)), bind("s149", "calm")],
    "the unnamed statement": [parse("", "SELECT 2 * $1"), bind("", "21")],
    "a large object": ["SELECT lo_from_bytea(7, 'scan')", "SELECT lo_get(7)"],
    "the locale": [r"SELECT similarity('张三', '张三'), '张三' ~ '^\w+$', upper('é'), '李' < '张', to_tsvector('loans')"],
    "timeouts": ["SELECT name, setting FROM pg_settings WHERE name ~ '(session|lock|statement)_timeout' ORDER BY name"],
}

CLOSED = {
    "a temporary table": ["CREATE TEMPORARY TABLE scratch ()", "TABLE scratch"],
    "a temporary function": ["CREATE FUNCTION pg_temp.one() RETURNS integer RETURN 1", "SELECT pg_temp.one()"],
    "an advisory lock": ["SELECT pg_advisory_lock(3)", "SELECT pg_advisory_unlock(3)"],
    "LISTEN": ["LISTEN news", "SELECT pg_listening_channels()"],
    "a cursor": ["DECLARE held CURSOR WITH HOLD FOR SELECT 1", "FETCH held"],
    "PREPARE in a batch": ["SELECT 1; PREPARE one AS SELECT 1", "EXECUTE one"],
    "currval": ["SELECT nextval('tickets')", "SELECT currval('tickets')"],
    "lastval": ["SELECT nextval('tickets')", "SELECT lastval()"],
    "an invalid statement": ["CREATE TABLE gone ()", "PREPARE stale AS TABLE gone", "DROP TABLE gone", "DEALLOCATE stale"],
}


def send(connection, step):
    """Returns the rows of a step, or its SQLSTATE. It uses libpq directly, because psycopg 3.1 drops the code of a fatal error."""
    if callable(step):
        step(connection)
    else:
        connection.send_query(step.encode())

    first, *_ = iter(connection.get_result, None)
    if first.status == pq.ExecStatus.FATAL_ERROR:
        return (first.error_field(pq.DiagnosticField.SQLSTATE) or first.error_message).decode()
    return [[first.get_value(row, column) for column in range(first.nfields)] for row in range(first.ntuples)]


def play(url, move=lambda: None):
    """Opens all sessions, calls `move`, and returns the result of each one's last step."""
    sessions = {name: (pq.PGconn.connect(url.encode()), steps) for name, steps in (KEPT | CLOSED).items()}
    try:
        for name, (connection, steps) in sessions.items():
            for step in steps[:-1]:
                if isinstance(error := send(connection, step), str):
                    raise AssertionError(f"{name}: {step} failed with {error}")
        move()
        return {name: send(connection, steps[-1]) for name, (connection, steps) in sessions.items()}
    finally:
        for connection, _ in sessions.values():
            connection.finish()
