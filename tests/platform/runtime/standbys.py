"""`DATABASE_STANDBY_URL` follows the standbys, never writes, and never returns data that is too old."""

import os
import signal
import time
import unittest
from urllib.parse import urlencode

import cluster
from applications import Application
from cluster import DATA, DATA_CENTERS, FAR, HOME, NEAR, dujiang, unique, wait_for

MAX_LAG_S = 5
LOCATION = "SELECT split_part(current_setting('cluster_name'), ' ', 2)"
WRITE = "BEGIN READ WRITE; INSERT INTO facts VALUES (1); COMMIT"


class Standbys(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        database = {"standby": {"max_lag_s": MAX_LAG_S}}
        cls.application = Application("reports", program="standby_fixture.py", data_centers=DATA_CENTERS, database=database).start()

    def setUp(self):
        cluster.move("reports", HOME)
        dujiang("wait", "unit", "reports", "--for", "condition=FullyReplicated")
        wait_for("the table", lambda: self.value("primary", "CREATE TABLE IF NOT EXISTS facts (id integer)") is None)

    def execute(self, session, sql):
        return self.application.request("/?" + urlencode({"session": session, "sql": sql})).json()

    def value(self, session, sql):
        outcome = self.execute(session, sql)
        self.assertIn("value", outcome)
        return outcome["value"]

    def session_in(self, *data_centers):
        def attempt():
            session = unique("reader")
            self.value(session, "SELECT count(*) FROM facts")
            if self.value(session, LOCATION) in data_centers:
                return session

            # The sessions of repeated attempts would use up the other standby's connections.
            self.execute(session, "SELECT pg_terminate_backend(pg_backend_pid())")
            return None

        return wait_for(f"a session in {data_centers}", attempt)

    def processes(self, dc, role):
        title = f"postgres: {self.application.id} {dc}: {role}"
        return cluster.find_processes(
            lambda directory, arguments: arguments[0].startswith(title) and (directory / "cwd").resolve().is_relative_to(DATA)
        )

    def test_session_survives_a_move_between_the_other_replicas(self):
        session = self.session_in(FAR)
        self.value(session, "SET app.branch = 'emei'")
        self.value(session, "PREPARE branch AS SELECT current_setting('app.branch') WHERE pg_is_in_recovery()")
        cluster.move("reports", NEAR)
        self.assertEqual(self.value(session, "EXECUTE branch"), "emei")

    def test_promotion_lets_no_session_write(self):
        idle, busy = self.session_in(FAR), self.session_in(FAR)
        self.value(busy, "BEGIN")
        cluster.move("reports", FAR)
        self.assertIn("error", self.execute(busy, f"COMMIT; {WRITE}"))
        self.assertIn("error", self.execute(idle, WRITE))
        wait_for("a standby to refuse the write", lambda: self.execute(unique("reader"), WRITE)["error"], lambda error: "during recovery" in error)
        self.assertEqual(self.value("primary", "SELECT count(*) FROM facts"), 0)

    def test_reads_resume_after_a_failover_during_a_report(self):
        report = self.session_in(FAR)
        self.value(report, "BEGIN; SELECT count(*) FROM facts")
        self.value("primary", "TRUNCATE facts")
        epoch = cluster.get("unit", "reports")["status"]["epoch"]
        os.kill(int(self.processes(HOME, "checkpointer")[0].name), signal.SIGKILL)

        wait_for("the new epoch", lambda: self.value(unique("reader"), "SELECT epoch FROM dujiang.fence WHERE pg_is_in_recovery()") > epoch)
        # Another standby may have shown the new epoch first.
        wait_for("the end of the report", lambda: self.execute(report, "SELECT 1"), lambda outcome: "error" in outcome)

    def test_session_leaves_a_stale_standby_and_fails_without_a_fresh_one(self):
        session = self.session_in(FAR)
        with cluster.frozen_all(self.processes(FAR, "startup")):
            time.sleep(MAX_LAG_S)
            self.assertEqual(self.value(session, LOCATION), NEAR)
            with cluster.frozen_all(self.processes(NEAR, "startup")):
                time.sleep(MAX_LAG_S)
                self.assertIn("s behind, and max_lag_s is 5", self.execute(unique("reader"), LOCATION)["error"])
                self.assertIn("error", self.execute(session, LOCATION))
