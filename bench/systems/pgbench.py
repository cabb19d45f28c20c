"""pgbench's tables and workloads, for any number of accounts.

The built-in scripts have one branch per 100,000 accounts, and every TPC-B transaction updates its branch. With as few accounts as
the bank has, all clients would wait for one row. These scripts have the same statements, and a fixed number of branches.
"""

import pathlib
import re
import subprocess
import time

from ..comparison import accounts_in
from ..cpu import CpuTimer
from . import postgres_bin

BRANCHES = 20
TELLERS_PER_BRANCH = 10
TPCB = pathlib.Path(__file__).with_name("tpcb.pgbench")
SELECT_ONLY = pathlib.Path(__file__).with_name("select-only.pgbench")


class Pgbench:
    """A client of the database at `target`, which is a libpq connection string or URL."""

    def __init__(self, target, accounts, branches=BRANCHES):
        self._branches = branches
        self._target = target
        self._accounts = accounts

    def sql(self, statement, stdin=None):
        return _output([postgres_bin() / "psql", "-XAtq", "--set=ON_ERROR_STOP=1", "--command", statement, self._target], stdin).strip()

    def initialize(self):
        _output([postgres_bin() / "pgbench", "--initialize", "--init-steps=dt", self._target])
        self.sql(f"""
            INSERT INTO pgbench_branches (bid, bbalance) SELECT id, 0 FROM generate_series(1, {self._branches}) AS id;
            INSERT INTO pgbench_tellers (tid, bid, tbalance)
                SELECT id, id % {self._branches} + 1, 0 FROM generate_series(1, {self._branches * TELLERS_PER_BRANCH}) AS id""")

        # As in pgbench's own load, frozen rows spare the vacuum from writing every page again.
        rows = f"BEGIN {{ for (id = 1; id <= {self._accounts}; id++) print id, id % {self._branches} + 1, 0, filler }}"
        with subprocess.Popen(["awk", "-v", "OFS=\t", rows], stdout=subprocess.PIPE) as source:
            self.sql("TRUNCATE pgbench_accounts; COPY pgbench_accounts FROM STDIN (FREEZE)", source.stdout)
        if source.returncode != 0:
            raise RuntimeError(f"awk ended with {source.returncode}")

        _output([postgres_bin() / "pgbench", "--initialize", "--init-steps=vp", self._target])

    def data(self):
        return accounts_in(self._accounts, int(self.sql("SELECT pg_database_size(current_database())")))

    def command(self, script, clients, seconds, *options):
        variables = {"accounts": self._accounts, "branches": self._branches, "tellers": self._branches * TELLERS_PER_BRANCH}
        return [
            *(postgres_bin() / "pgbench", f"--file={script}", "--protocol=prepared", "--no-vacuum", "--jobs=2"),
            *(f"--define={name}={value}" for name, value in variables.items()),
            *(f"--client={clients}", f"--time={seconds}", *options, self._target),
        ]

    def sample(self, script, clients, seconds, directories):
        """Committed transactions per second, with the CPU time of the processes of `directories`."""
        with CpuTimer(*directories) as timer:
            text = _output(self.command(script, clients, seconds))
            time.sleep(0.1)  # The CPU time of a backend counts once it is reaped.

        committed = int(re.search(r"transactions actually processed: (\d+)", text)[1])
        if committed == 0:
            raise RuntimeError(f"pgbench committed nothing in {seconds} s: {text}")
        return timer.sample(float(re.search(r"tps = ([\d.]+) \(without", text)[1]), committed)


def _output(command, stdin=None):
    done = subprocess.run(command, stdin=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]} ended with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout
