"""Stock database clients that commit continuously through the database endpoint of one instance of `shop`.

A writer reconnects only after an error, so one without errors has not reconnected. `stop` returns the errors and the number of
acknowledged commits that the database lacks.
"""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

from applications import PROGRAMS
from cluster import IMAGE, TIMEOUT, run, unique, wait_for


class NumberedWriter:
    def __init__(self, shop, driver):
        self.shop, self.name = shop, unique(driver)

    def count(self):
        return self.shop.sql(["SELECT count(*) FROM commits WHERE client = %s", self.name])[0][0]

    def lost(self, acknowledged):
        stored = self.shop.sql(["SELECT number FROM commits WHERE client = %s", self.name])
        if not acknowledged:
            raise AssertionError(f"{self.name} reported no commit")
        return len(set(acknowledged) - {number for [number] in stored})


class PsycopgWriter(NumberedWriter):
    """Runs within the instance at the unit's home, and can be stopped only while that is the home."""

    def __init__(self, shop):
        super().__init__(shop, "psycopg")
        shop.invoke("start_writer", client=self.name)
        self.result = None

    def stop(self):
        self.close()
        return self.result["errors"], self.lost(self.result["acknowledged"])

    def close(self):
        self.result = self.result or self.shop.invoke("stop_writer", client=self.name)


def beside(instance):
    """The prefix of a command that runs in the network namespace of a described instance."""
    if instance["network"] == os.readlink("/proc/self/ns/net"):
        return []

    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if os.readlink(process / "ns/net") == instance["network"]:
                return ["nsenter", f"--net={process}/ns/net"]
    raise AssertionError(f"no process is in {instance['network']}")


class Subprocess:
    """A child process whose output is collected in a file."""

    def __init__(self, *command):
        self.log = tempfile.NamedTemporaryFile()
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self.log, stderr=subprocess.STDOUT)

    def output(self):
        with open(self.log.name, errors="replace") as log:
            return log.read()

    def close(self):
        self.process.terminate()
        try:
            self.process.wait(TIMEOUT)
        finally:
            self.process.kill()
            self.process.stdin.close()
            self.log.close()


class JdbcWriter(NumberedWriter):
    def __init__(self, shop):
        super().__init__(shop, "jdbc")
        java = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "--class-path", "/usr/share/java/postgresql.jar"]
        instance = shop.describe()
        self.child = Subprocess(*beside(instance), *java, PROGRAMS / "JdbcWriter.java", instance["env"]["JDBC_DATABASE_URL"], self.name)

    def stop(self):
        self.child.process.communicate(b"\n", TIMEOUT)
        lines = self.child.output().splitlines()
        return [line for line in lines if not line.isdigit()], self.lost([int(line) for line in lines if line.isdigit()])

    def close(self):
        self.child.close()


class PgbenchWriter:
    """The built-in TPC-B script, which adds a history row per transaction. pgbench exits when it loses its connections."""

    name = "pgbench"

    def __init__(self, shop):
        self.shop = shop
        instance = shop.describe()
        url = instance["env"]["DATABASE_URL"]
        pgbench = [*beside(instance), "pgbench"]

        run(*pgbench, "--initialize", "--init-steps=dtGp", url)
        self.child = Subprocess(*pgbench, "-M", "prepared", "--no-vacuum", "--client=2", "--rate=20", "--time=3600", url)

    def count(self):
        return self.shop.sql("SELECT count(*) FROM pgbench_history")[0][0]

    def stop(self):
        # The timer of --time raises SIGALRM, upon which pgbench completes its transactions and prints the summary.
        self.child.process.send_signal(signal.SIGALRM)
        status, output = self.child.process.wait(TIMEOUT), self.child.output()
        processed = re.search(r"actually processed: (\d+)", output)
        if not processed:
            raise AssertionError(f"pgbench printed no summary:\n{output}")
        has_errors = status != 0 or re.search(r"failed transactions: [1-9]", output)
        return [output] if has_errors else [], max(0, int(processed[1]) - self.count())

    def close(self):
        self.child.close()


# On Kubernetes the database endpoint is reachable only within its Pod, where only psycopg is installed.
WRITERS = [PsycopgWriter] if IMAGE else [PsycopgWriter, JdbcWriter, PgbenchWriter]


def wait_for_commits(writers, count=10):
    """Waits for further commits of each writer. The default exceeds the executions after which JDBC prepares a statement."""
    targets = [(writer, wait_for("the database", writer.count, lambda _: True) + count) for writer in writers]
    for writer, target in targets:
        try:
            wait_for(f"{target} commits of {writer.name}", writer.count, lambda stored: stored >= target)
        except AssertionError as error:
            if not isinstance(writer, PsycopgWriter):
                error.add_note(writer.child.output()[-2000:])
            raise
