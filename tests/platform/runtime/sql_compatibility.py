"""Compares the database endpoint with plain PostgreSQL. `docs/applications/compatibility.md` explains each expected difference."""

import contextlib
import os
import re
import signal
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

import psycopg

import cluster
import sql_sessions
from applications import Application
from cluster import DATA, DUJIANG, EXIT_FAILED, HOME, NEAR, dujiang, run, wait_for
from failures import LocalClient
from sql_reference import OPTIONS, AsyncpgSuite, execute, plain_postgres
from writers import Subprocess

NAME = "records"
CONNECTIONS_MAX = 300
# Guards against a run in which both servers fail alike.
ASYNCPG_PASSES_MIN = 200
IS_DRAINING = "SELECT count(*) FROM pg_stat_clear_snapshot(), pg_stat_activity WHERE application_name = 'dujiang-drain'"
HAS_RUN = """SELECT count(*) FROM pg_stat_clear_snapshot(), pg_stat_activity
    WHERE application_name = %s AND query = %s AND wait_event IN ('ClientRead', 'SyncRep', 'transactionid')"""
HAS_MODULE = "SELECT count(*) FROM pg_settings WHERE name = 'dujiang.pin_sync_set'"
HIDDEN_WRITE = """
    CREATE TABLE paid (id int PRIMARY KEY);
    CREATE FUNCTION pay(int) RETURNS int LANGUAGE sql AS 'INSERT INTO paid VALUES ($1) ON CONFLICT DO NOTHING; SELECT 1';
    CREATE VIEW payment AS SELECT pay(1);
    CREATE OPERATOR ### (RIGHTARG = int, FUNCTION = pay)"""


def standby():
    return NEAR if cluster.get("unit", NAME)["status"]["home"] == HOME else HOME


def move():
    cluster.move(NAME, standby())


def standby_directory():
    return DATA / "dc" / standby() / "units" / cluster.id_of("unit", NAME)


def restart_standby():
    pid_file = standby_directory() / "pgdata/postmaster.pid"
    pid = pid_file.read_text().split()[0]
    os.kill(int(pid), signal.SIGINT)

    def lines():
        with contextlib.suppress(FileNotFoundError):
            return pid_file.read_text().split()

    wait_for("a new standby", lines, lambda found: found and found[0] != pid and found[-1] == "ready")


@contextlib.contextmanager
def primary_without_module():
    """Moves the unit to a server that cannot load the commit module, like one that version 0.2 has started."""
    conf = standby_directory() / "conf"
    run("mount", "--bind", "-o", "noexec", conf, conf)
    try:
        restart_standby()
        move()
        cluster.wait_replicated()
        yield
    finally:
        run("umount", "--lazy", conf)


class Postgres(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.plain, cls.superuser = cls.enterClassContext(plain_postgres())
        cls.application = Application(NAME, data_centers=[HOME, NEAR], database=OPTIONS).start()

        # Unlike those of an instance, the endpoints of `app run` can be reached from here.
        cls.endpoint, cls.second_endpoint = cls.start_sidecar(), cls.start_sidecar()
        for url in [cls.plain, cls.endpoint]:
            execute(url, sql_sessions.SCHEMA)

    @classmethod
    def start_sidecar(cls):
        child = Subprocess(DUJIANG, "app", "run", cls.application.directory, "--data", DATA)
        cls.addClassCleanup(child.close)

        pattern = re.compile(r"listening on http://127\.0\.0\.1:(\d+)")
        port = int(pattern.search(wait_for("the local program", child.output, pattern.search))[1])
        return wait_for("its bindings", LocalClient(port).describe)["env"]["DATABASE_URL"]

    def test_session_keeps_its_state_or_is_closed(self):
        expected = sql_sessions.play(self.plain)
        for name in sql_sessions.CLOSED:
            self.assertIsInstance(expected[name], list, name)
            expected[name] = "57P01"

        self.assertEqual(sql_sessions.play(self.endpoint, lambda: [move(), move()]), expected)

    def test_no_retry_confirms_an_unreplicated_commit(self):
        def connect(url, name, autocommit=True):
            return self.enterContext(contextlib.closing(psycopg.connect(url, application_name=name, autocommit=autocommit)))

        def check(retry):
            writer.execute("DELETE FROM paid")
            with ThreadPoolExecutor() as pool, contextlib.ExitStack() as senders:
                for (pid,) in writer.execute("SELECT pid FROM pg_stat_replication").fetchall():
                    senders.enter_context(cluster.frozen(pid))
                attempts = []
                for connection, name, sql in (writer, "writer", "INSERT INTO paid VALUES (1)"), (retrier, "retrier", retry):
                    attempts.append(pool.submit(connection.execute, sql))
                    wait_for("the statement", lambda: observer.execute(HAS_RUN, [name, sql]).fetchone()[0])
                self.assertFalse(attempts[0].done(), retry)
                if attempts[1].done():
                    self.assertEqual(attempts[1].result().fetchall(), [], retry)
            observer.rollback()
            return [attempt.exception() and attempt.exception().sqlstate for attempt in attempts]

        def check_all(has_module):
            self.assertEqual(writer.execute(HAS_MODULE).fetchone()[0], has_module)
            for retry in ["SELECT * FROM payment", "SELECT ### 1", "SELECT * FROM paid", "TABLE paid; ROLLBACK"]:
                self.assertEqual(check(retry), [None, None])
            self.assertEqual(check("INSERT INTO paid VALUES (1)"), [None, "23505"])

        writer, retrier = connect(self.endpoint, "writer"), connect(self.second_endpoint, "retrier")
        # Within a transaction block, results wait for no read lease.
        observer = connect(self.endpoint, "observer", autocommit=False)
        writer.execute(f"{HIDDEN_WRITE}; SET synchronous_commit = off")
        self.addCleanup(execute, self.endpoint, "DROP TABLE paid; DROP FUNCTION pay CASCADE")

        with primary_without_module():
            check_all(has_module=False)
        move()
        cluster.wait_replicated()
        check_all(has_module=True)

    def test_cancelled_commit_is_unknown_while_no_standby_answers(self):
        execute(self.endpoint, "CREATE TABLE stalled (id integer)")
        cluster.wait_replicated()
        sql = "INSERT INTO stalled VALUES (1)"

        with ThreadPoolExecutor() as pool, psycopg.connect(self.second_endpoint) as observer:
            with psycopg.connect(self.endpoint, application_name="writer", autocommit=True) as writer:
                replica = standby_directory() / "pgdata"
                server = cluster.find_processes(lambda directory, _: (directory / "cwd").resolve() == replica)
                with cluster.frozen_all(cluster.processes_of(standby(), lambda arguments: "agent" in arguments) + server):
                    attempt = pool.submit(writer.execute, sql)
                    wait_for("the commit", lambda: observer.execute(HAS_RUN, ["writer", sql]).fetchone()[0])
                    writer.cancel()
                    self.assertIn("the outcome of the transaction is unknown", str(attempt.exception(cluster.TIMEOUT)))
                    self.assertEqual(observer.execute("TABLE stalled").fetchall(), [])

        cluster.wait_replicated()
        wait_for("the row", lambda: execute(self.endpoint, "TABLE stalled"))

    def test_asyncpg_suite(self):
        suite = AsyncpgSuite(self.enterContext(tempfile.TemporaryDirectory()))
        moves = []
        with ThreadPoolExecutor() as pool:
            reference = pool.submit(suite.run, self.plain)
            actual = suite.run(self.endpoint, move=lambda: moves.append(move()))

        passed = [name for name, (outcome, _) in reference.result().items() if outcome == "passed"]
        self.assertGreaterEqual(len(passed), ASYNCPG_PASSES_MIN)
        self.assertTrue(moves)

        def differences():
            return {name: actual[name][1] for name in passed if actual[name][0] != "passed"}

        # Some of its tests allow a few milliseconds for a query.
        if differences():
            print("repeating", *differences())
            actual |= suite.run(self.endpoint, differences(), move)

        print(f"{len(passed)} tests pass on plain PostgreSQL, and {len(differences())} of them differ")
        self.assertEqual(differences(), {})

    def test_move_waits_for_a_transaction_or_is_aborted(self):
        execute(self.endpoint, "CREATE TABLE jobs (id integer PRIMARY KEY)")
        target = standby()
        wait_for("a movable unit", lambda: dujiang("move", NAME, "--to", target, "--dry-run"))

        with ThreadPoolExecutor() as pool, psycopg.connect(self.endpoint) as worker, psycopg.connect(self.endpoint) as idle:
            worker.execute("INSERT INTO jobs VALUES (1)")
            self.assertIn("still open", dujiang("move", NAME, "--to", target, status=EXIT_FAILED))
            self.assertEqual(standby(), target)

            moved = pool.submit(move)
            wait_for("the drain", lambda: worker.execute(IS_DRAINING).fetchone()[0])
            newcomer = pool.submit(execute, self.second_endpoint, "TABLE jobs")
            worker.commit()
            moved.result()

            self.assertEqual([newcomer.result(), idle.execute("TABLE jobs").fetchall()], [[(1,)], [(1,)]])

    def test_move_fails_no_client_that_connects_for_each_job(self):
        execute(self.endpoint, "CREATE TABLE results (id serial PRIMARY KEY)")
        stop = threading.Event()

        def work(url):
            rows = []
            while not stop.is_set():
                rows += execute(url, "INSERT INTO results DEFAULT VALUES RETURNING id")
            return rows

        with ThreadPoolExecutor() as pool:
            workers = [pool.submit(work, url) for url in [self.endpoint, self.second_endpoint]]
            try:
                move()
                move()
            finally:
                stop.set()

        self.assertCountEqual([row for worker in workers for row in worker.result()], execute(self.endpoint, "TABLE results"))

    def test_move_keeps_the_rows_of_an_unlogged_table(self):
        execute(self.endpoint, "CREATE UNLOGGED TABLE drafts AS SELECT 1 AS id")
        self.addCleanup(execute, self.endpoint, "DROP TABLE drafts")
        move()
        self.assertEqual(execute(self.endpoint, "TABLE drafts"), [(1,)])

    def test_pools_commit_at_the_connection_limit(self):
        execute(self.endpoint, "CREATE TABLE visits (id serial PRIMARY KEY)")
        with contextlib.ExitStack() as stack:
            connections = []
            with self.assertRaisesRegex(psycopg.OperationalError, "too many connections"):
                for url in [self.endpoint, self.second_endpoint] * CONNECTIONS_MAX:
                    connections.append(stack.enter_context(psycopg.connect(url, autocommit=True)))

            # Each of the two sidecars has a session of its own, and so has the outbox.
            self.assertGreaterEqual(len(connections), CONNECTIONS_MAX - 3)
            for connection in connections[-2:]:
                connection.execute("INSERT INTO visits DEFAULT VALUES")

    def test_dump_restores_on_plain_postgres(self):
        dump = run("pg_dump", "--no-owner", "--no-privileges", self.endpoint)
        run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", self.superuser, stdin=dump)
        self.assertEqual(execute(self.superuser, "TABLE loans"), execute(self.plain, "TABLE loans"))
        self.assertIn("GRANT SELECT ON TABLE public.loans TO clerk", run("pg_dump", self.endpoint))

    def test_startup_parameters(self):
        def outcome(url):
            try:
                return execute(url, "SELECT current_setting('synchronous_commit'), current_user = 'clerk'")
            except psycopg.OperationalError as error:
                return str(error).rpartition("FATAL:")[2]

        for setting in ["synchronous_commit%3Doff", "role%3Dclerk", "work_mem%3Dmuch", "fsync%3Doff", "unknown%3D1"]:
            self.assertEqual(outcome(f"{self.endpoint}?options=-c{setting}"), outcome(f"{self.plain}?options=-c{setting}"))
        self.assertIn("cannot log in", outcome(f"{self.endpoint}?user=clerk"))

    def test_later_declarations_are_applied(self):
        self.application.deploy(database=OPTIONS | {"extensions": ["unaccent"], "roles": ["auditor"]})
        query = "SELECT FROM pg_extension WHERE extname = 'unaccent' AND pg_has_role(to_regrole('auditor'), 'MEMBER')"
        wait_for("the extension and the role", lambda: execute(self.endpoint, f"SELECT EXISTS ({query})")[0][0])
