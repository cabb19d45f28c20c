"""The example's bank with seeded accounts, and its load generator."""

import collections
import contextlib
import json
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from ..comparison import accounts_in
from ..cpu import CpuTimer
from . import wait_until
from .dujiang import Dujiang

# The load generator's workloads, with the number of connections at which each reaches its peak.
SINGLE = ("transfers", 510)
BULK = ("bulk", 6)
BACKGROUND_S_MAX = 1800
# The time that the clients of a background load get to connect.
CONNECTING_S = 3
# More than this many WAL segments of a unit waiting to be archived are a backlog.
UNARCHIVED_MAX = 4
# The settings that the peer copies from a unit's primary.
SETTINGS = ("shared_buffers", "fsync", "full_page_writes", "wal_level", "synchronous_commit", "wal_buffers", "max_wal_size",
            "checkpoint_timeout", "checkpoint_completion_target", "max_connections", "wal_keep_size", "max_wal_senders",
            "max_replication_slots", "hot_standby", "wal_compression", "backend_flush_after", "max_parallel_workers_per_gather")

UNDELIVERED_MESSAGES = "SELECT count(*) FROM outbox.pending"
# The payees that were credited from :start to :end, in Unix seconds.
CREDITS = """SELECT count(*) FROM postings
    WHERE kind IN ('transfer', 'transfer_in') AND created_at BETWEEN to_timestamp(:start) AND to_timestamp(:end)"""
DATABASE_BYTES = "SELECT pg_database_size(current_database())"
WAL_BYTES = "SELECT pg_current_wal_lsn() - '0/0'"


class Bank(Dujiang):
    """The platform with `accounts` current accounts, which are spread over its three units."""

    def __init__(self, accounts, environment=None):
        super().__init__(environment)
        self._accounts = accounts
        # The home of each unit at the start.
        self._homes = {}

    def _start(self):
        super()._start()
        units = self.units()
        self._homes = {name: view["unit"]["status"]["home"] for name, view in units.items()}
        started_at = time.monotonic()
        self._open_accounts(units)
        print(f"seeded {self._accounts:,} accounts in {time.monotonic() - started_at:.0f} s", flush=True)

        # Finishes the vacuuming and archiving that the seed has left.
        self._query("VACUUM ANALYZE")
        wait_until("the WAL of the seed is archived", lambda: self._unarchived() <= UNARCHIVED_MAX * len(self._homes), BACKGROUND_S_MAX)

    def _open_accounts(self, units):
        """Seeds the accounts, and writes their numbers to one file per unit."""
        def seed(home):
            directory = self.data / "dc" / home
            command = [self.program.with_name("dujiang-bank"), "seed", "--accounts", str(self._accounts)]
            command += ["--secret", directory / "keyring.json", "--units", directory / "units.json"]
            command += ["--identity", directory / "identity" / "application-bank.pem"]
            return subprocess.check_output(command, text=True, env=os.environ | {"RUST_LOG": "error"})

        with ThreadPoolExecutor() as pool:
            numbers = "".join(pool.map(seed, set(self._homes.values()))).splitlines(keepends=True)
        for unit in self._homes:
            first, last = map(int, units[unit]["unit"]["spec"]["slots"][0].split("-"))
            self._numbers(unit).write_text("".join(number for number in numbers if first <= int(number[:5]) <= last))

    def _numbers(self, unit):
        return self.directory / f"accounts-{unit}"

    def _unit_directory(self, unit):
        return self.data / "dc" / self._homes[unit] / "units" / unit

    def _unarchived(self):
        return sum(len(list(self._unit_directory(unit).glob("pgdata/pg_wal/archive_status/*.ready"))) for unit in self._homes)

    def _query(self, sql, units=None, **variables):
        """Runs `sql` as the superuser at the original home of each unit, and returns the sum of the integers that it prints."""
        def query(unit):
            host = self.data / "dc" / self._homes[unit]
            lock_file = (self._unit_directory(unit) / "pgdata/postmaster.pid").read_text().splitlines()
            identity = str(host / "identity/agent.pem")
            password = json.loads((host / "keyring.json").read_text())["passwords"][unit]["dujiang"][0]["value"]
            environment = {**os.environ, "PGHOST": lock_file[5], "PGPORT": lock_file[3], "PGUSER": "dujiang", "PGDATABASE": "bank",
                           "PGPASSWORD": password, "PGSSLCERT": identity, "PGSSLKEY": identity,
                           "PGOPTIONS": "-c search_path=public -c statement_timeout=0 -c jit=off"}
            command = ["psql", "-XAtq", "--set=ON_ERROR_STOP=1", *(f"--set={name}={value}" for name, value in variables.items())]
            return subprocess.check_output(command, input=sql, env=environment, text=True)

        with ThreadPoolExecutor() as pool:
            return sum(map(int, "".join(pool.map(query, units or self._homes)).split()))

    def settings(self):
        """The PostgreSQL settings of a unit that affect its speed."""
        text = (self._unit_directory("unit-1") / "conf/postgresql.conf").read_text()
        found = dict(re.findall(r"^(\w+) = '(.*)'$", text, re.MULTILINE))
        return {name: found[name] for name in SETTINGS}

    def describe_data(self, unit=None):
        """The seeded accounts and the size of the primaries, of one unit or of all."""
        units = [unit] if unit else list(self._homes)
        accounts = sum(len(self._numbers(name).read_text().splitlines()) for name in units)
        return accounts_in(accounts, self._query(DATABASE_BYTES, units))

    def _saturate(self, workload, seconds, *rate):
        kind, connections = workload
        gateways = [json.loads((self.data / "dc" / home / "units.json").read_text())["gateway"] for home in self._homes.values()]
        numbers = [str(self._numbers(unit)) for unit in self._homes]
        # A paced client must keep its schedule while the platform saturates the CPUs.
        command = ["nice", "-n", -10 if rate else 0, self.program.with_name("dujiang-bank-tools"), "saturate", kind]
        command += [",".join(gateways), ",".join(numbers), connections, seconds, *rate, "--data", self.data]
        return subprocess.Popen([str(word) for word in command], stdout=subprocess.PIPE, text=True)

    def _wait_for_deliveries(self):
        wait_until("all messages between units are delivered", lambda: self._query(UNDELIVERED_MESSAGES) == 0)

    def _written_bytes(self):
        return collections.Counter(Storage=self._query(DATABASE_BYTES), WAL=self._query(WAL_BYTES))

    def sample_transfers(self, workload, seconds):
        """Sends transfers between random accounts. The value is the payees per second that the databases have credited meanwhile.

        A transfer that is acknowledged but still in transit between two units does not count. Every unit must be at its original home.
        """
        self._wait_for_deliveries()
        bytes_before = self._written_bytes()

        with CpuTimer(self.data) as timer, self._saturate(workload, seconds) as client:
            text, _ = client.communicate()
            end = time.time()
        if client.returncode != 0:
            raise RuntimeError("the load generator failed")
        responses = json.loads(text)
        # Like pgbench's rate, this rate omits the time that the clients take to start and to connect.
        start = end - responses["seconds"]

        self._wait_for_deliveries()
        credits = self._query(CREDITS, start=start, end=end)
        # The bytes include the transfers that were completed after the sample.
        share = credits / max(responses["done"], 1)
        written = {name: size * share for name, size in (self._written_bytes() - bytes_before).items()}
        failed = responses["failed"] + responses["rejected"]
        return timer.sample(credits / (end - start), credits, failed_requests=failed, written_bytes=written)

    @contextlib.contextmanager
    def background_load(self, rate):
        """Sends `rate` single transfers per second within the context."""
        with self._saturate(SINGLE, BACKGROUND_S_MAX, rate) as client:
            try:
                time.sleep(CONNECTING_S)
                yield
                if client.poll() is not None:
                    raise RuntimeError("the load generator ended early")
            finally:
                client.kill()
