"""The example's bank with seeded accounts, and its load generator."""

import collections
import contextlib
import json
import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from ..comparison import accounts_in
from ..cpu import CpuTimer
from . import bulk_accounts, wait_until
from .dujiang import LAUNCHERS, PATIENCE, Dujiang

# The load generator's workloads, with the number of connections at which each reaches its peak.
SINGLE = ("transfers", 900)
BULK = ("bulk", 6)
BACKGROUND_S_MAX = 1800
# The time that the clients of a background load get to connect.
CONNECTING_S = 3
# `dujiang-bank seed` takes a minute for this many accounts. A larger bank gets `TEMPLATE_ACCOUNTS` from it, and the rest in bulk.
SEEDED_MAX = 100_000
TEMPLATE_ACCOUNTS = 10_000
# The pause between two queries that wait for background work, which needs the CPUs.
BACKGROUND_POLL_S = 1
# The fewest accounts per second at which the background work that follows the seed may proceed.
SETTLING_RATE_MIN = 2_000

UNDELIVERED_MESSAGES = "SELECT count(*) FROM outbox.pending"
NEWEST_ENTRY = "SELECT coalesce(newest_entry(), 0)"
# The payees that were credited from :start to :end, in Unix seconds. Without the entry number :after, the query would read all
# postings, and evict the accounts from the cache.
CREDITS = """SET enable_seqscan = off; SELECT count(*) FROM postings
    WHERE first_entry > :after AND kind IN ('transfer', 'transfer_in') AND created_at BETWEEN to_timestamp(:start) AND to_timestamp(:end)"""
DATABASE_BYTES = "SELECT pg_database_size(current_database())"
WAL_BYTES = "SELECT pg_current_wal_lsn() - '0/0'"
SWITCH_WAL = "SELECT pg_switch_wal() - '0/0'"
# 1 if the archive and both standbys have reached the WAL byte :position. The agent advances the slot as it archives.
HAS_WAL_SPREAD = """SELECT (count(*) = 3)::integer FROM (
    SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = '_archive' UNION ALL SELECT replay_lsn FROM pg_stat_replication
    ) AS followers (lsn) WHERE lsn - '0/0' >= :position"""
# The bank's general ledger job sums only whole chunks of 10,000 entry numbers.
UNAGGREGATED_CHUNKS = "SELECT greatest(newest_entry() - aggregated_through, 0) / 10000 FROM business_day"


class Bank(Dujiang):
    """The platform with `accounts` current accounts, which are spread over its units."""

    def __init__(self, accounts, environment=None, **platform):
        super().__init__(environment, **platform)
        self._ready_s += accounts // SETTLING_RATE_MIN
        self._accounts = accounts
        # The home of each unit at the start.
        self._homes = {}

    def _start(self):
        super()._start()
        self._homes = self.homes()
        started_at = time.monotonic()
        slots = {name: _slot_range(view) for name, view in self.units().items()}
        if self._accounts <= SEEDED_MAX:
            self._seed(self._accounts, slots)
        else:
            self._seed(TEMPLATE_ACCOUNTS, slots)
            self._add_in_bulk(self._accounts - self.count_accounts(self._homes), slots)
        print(f"seeded {self._accounts:,} accounts in {time.monotonic() - started_at:.0f} s", flush=True)

        # Finishes the background work that the seed has left.
        self._query("VACUUM ANALYZE")
        wait_until("the general ledger has summed the seed", lambda: self._query(UNAGGREGATED_CHUNKS) == 0, self._ready_s, BACKGROUND_POLL_S)
        self.wait_for_archive()
        self.wait_healthy()
        print(f"settled after {time.monotonic() - started_at:.0f} s", flush=True)

    def _seed(self, accounts, slots):
        """Seeds a sample bank with that many accounts, and writes their numbers to one file per unit."""
        def seed(home):
            directory = self.data / "dc" / home
            command = [self.program.with_name("dujiang-bank"), "seed", "--accounts", str(accounts)]
            command += ["--secret", directory / "keyring.json", "--units", directory / "units.json"]
            command += ["--identity", directory / "identity" / "application-bank.pem"]
            return subprocess.check_output(LAUNCHERS.get(home, []) + command, text=True, env=os.environ | {"RUST_LOG": "error"})

        with ThreadPoolExecutor() as pool:
            numbers = "".join(pool.map(seed, set(self._homes.values()))).splitlines(keepends=True)
        for unit in self._homes:
            self._numbers(unit).write_text("".join(number for number in numbers if int(number[:5]) in slots[unit]))

    def _add_in_bulk(self, accounts, slots):
        """Spreads that many more accounts evenly over the units, and appends their numbers to the units' files."""
        def add(index, unit):
            count = len(range(index, accounts, len(slots)))
            first_serial = self._query(bulk_accounts.reserve_serials(count), [unit])
            added = bulk_accounts.generate(slots[unit], first_serial, count)
            opened = self._query(bulk_accounts.script(added), [unit])
            if opened != count:
                raise RuntimeError(f"{unit} has opened {opened} accounts instead of {count}")
            with self._numbers(unit).open("a") as file:
                file.writelines(f"{number}\n" for _, number in added)

        with ThreadPoolExecutor() as pool:
            list(pool.map(add, range(len(slots)), slots))

    def count_accounts(self, units):
        return sum(len(self._numbers(unit).read_text().splitlines()) for unit in units)

    def _numbers(self, unit):
        return self.directory / f"accounts-{unit}"

    def _unit_directory(self, unit):
        return self.data / "dc" / self._homes[unit] / "units" / unit

    def wait_for_archive(self):
        """Waits until all WAL so far is archived, and replayed by the standbys. Every unit must be at its original home."""
        positions = {unit: self._query(SWITCH_WAL, [unit]) for unit in self._homes}
        for unit, position in positions.items():
            wait_until(f"the WAL of {unit} is archived and replayed", lambda: self._query(HAS_WAL_SPREAD, [unit], position=position),
                       self._ready_s, BACKGROUND_POLL_S)

    def _query(self, sql, units=None, **variables):
        """Runs `sql` as the superuser at the original home of each unit, and returns the sum of the integers that it prints."""
        def query(unit):
            host = self.data / "dc" / self._homes[unit]
            lock_file = (self._unit_directory(unit) / "pgdata/postmaster.pid").read_text().splitlines()
            identity = str(host / "identity/agent.pem")
            password = json.loads((host / "keyring.json").read_text())["passwords"][unit]["dujiang"][0]["value"]
            environment = {**os.environ, "PGHOST": lock_file[5], "PGPORT": lock_file[3], "PGUSER": "dujiang", "PGDATABASE": "bank",
                           "PGPASSWORD": password, "PGSSLCERT": identity, "PGSSLKEY": identity,
                           "PGOPTIONS": "-c search_path=public -c statement_timeout=0 -c lock_timeout=0 -c jit=off"}
            command = ["psql", "-XAtq", "--set=ON_ERROR_STOP=1", *(f"--set={name}={value}" for name, value in variables.items())]
            return subprocess.check_output(LAUNCHERS.get(self._homes[unit], []) + command, input=sql, env=environment, text=True)

        with ThreadPoolExecutor() as pool:
            return sum(map(int, "".join(pool.map(query, units or self._homes)).split()))

    def database_bytes(self, *units):
        """The size of the units' primaries together. The default is all units."""
        return self._query(DATABASE_BYTES, units)

    def set_memory(self, unit, memory_mib):
        """Changes the memory budget of a unit's replicas, and restarts them."""
        self._change_spec(unit, memory_mib=memory_mib)
        self.run("db", "restart", unit, *PATIENCE)
        self.wait_healthy()
        self._homes[unit] = self.home(unit)

    def set_failure_domain(self, domain: str) -> None:
        """Changes what a commit waits for in all units, and waits until the change is in force."""
        def is_in_force(view: dict) -> bool:
            status = view["unit"]["status"]
            regions = {status["placement"][dc]["region"] for claim in status["claims"] for dc in claim["set"]["members"]}
            return len(status["claims"]) == 1 and (len(regions) == 1 if domain == "region" else len(status["claims"][0]["set"]["members"]) == 2)

        for unit in self._homes:
            self._change_spec(unit, failure_domain=domain)
        wait_until(f"the failure domain is {domain}", lambda: all(map(is_in_force, self.units().values())))

    def remove_replica(self, unit, dc):
        """Removes a standby, and frees its disk space."""
        replicas = self.units()[unit]["unit"]["spec"]["replicas"]
        self._change_spec(unit, replicas=[other for other in replicas if other != dc])

        data = self.data / "dc" / dc / "units" / unit / "pgdata"
        wait_until(f"the replica in {dc} has stopped", lambda: not _is_running(data))
        shutil.rmtree(data, ignore_errors=True)

    def _change_spec(self, unit, **fields):
        spec = self.units()[unit]["unit"]["spec"] | fields
        self.run("apply", "--filename", "-", stdin=json.dumps({"kind": "Unit", "metadata": {"name": unit}, "spec": spec}))

    def describe_data(self, unit=None):
        """The seeded accounts and the size of the primaries, of one unit or of all."""
        units = [unit] if unit else list(self._homes)
        return accounts_in(self.count_accounts(units), self._query(DATABASE_BYTES, units))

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
        newest_entries = {unit: self._query(NEWEST_ENTRY, [unit]) for unit in self._homes}

        with CpuTimer(self.data) as timer, self._saturate(workload, seconds) as client:
            text, _ = client.communicate()
            end = time.time()
        if client.returncode != 0:
            raise RuntimeError("the load generator failed")
        responses = json.loads(text)
        # Like pgbench's rate, this rate omits the time that the clients take to start and to connect.
        start = end - responses["seconds"]

        self._wait_for_deliveries()
        credits = sum(self._query(CREDITS, [unit], after=entry, start=start, end=end) for unit, entry in newest_entries.items())
        # The bytes include the transfers that were completed after the sample.
        share = credits / max(responses["done"], 1)
        written = {name: size * share for name, size in (self._written_bytes() - bytes_before).items()}
        failed = responses["failed"] + responses["rejected"]
        return timer.sample(credits / (end - start), credits, failed_requests=failed, written_bytes=written)

    @contextlib.contextmanager
    def background_load(self, *rate):
        """Sends `rate` single transfers per second within the context. Without a rate, sends as many as possible."""
        with self._saturate(SINGLE, BACKGROUND_S_MAX, *rate) as client:
            try:
                time.sleep(CONNECTING_S)
                yield
                if client.poll() is not None:
                    raise RuntimeError("the load generator ended early")
            finally:
                client.kill()


def _is_running(data):
    """Whether a server runs in the data directory `data`."""
    try:
        os.kill(int((data / "postmaster.pid").read_text().split()[0]), 0)
    except (FileNotFoundError, ProcessLookupError):
        return False
    return True


def _slot_range(view):
    """The slots of a unit of the example, which form one range."""
    first, last = map(int, view["unit"]["spec"]["slots"][0].split("-"))
    return range(first, last + 1)
