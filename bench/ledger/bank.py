"""Platforms that run the bank, with seeded accounts and load generators."""

import collections
import contextlib
import json
import os
import pathlib
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import distance
from distance import DATA_CENTERS
from dujiang import READY_S, TREE, Dujiang
from ledger.cpu import CpuTimer

# Required time without an autovacuum worker after seeding; the launcher wakes once a minute.
SETTLED_S, SETTLING_S_MAX = 70, 900
WARMING_S, REWARMING_S = 10, 3
MEMORY_INTERVAL_S = 5
BACKGROUND_S_MAX = 1800
# Excluded from latencies: all clients connect at once.
CONNECTING_S = 3
# Settings copied from the unit's primary to the baseline.
SETTINGS = ("shared_buffers", "fsync", "full_page_writes", "wal_level", "synchronous_commit", "wal_buffers", "max_wal_size",
            "checkpoint_timeout", "checkpoint_completion_target", "max_connections", "wal_keep_size", "max_wal_senders",
            "max_replication_slots", "hot_standby", "wal_compression", "backend_flush_after", "max_parallel_workers_per_gather")
BUFFERS_MB = 1024
SLOTS = 16384
# Above the capacity of two cores.
MIX_RATE, MIX_ACCOUNTS, MIX_CONCURRENCY = 6000, 3000, 64
# Between the progress lines of `load`, and from a change of conditions to a sample.
MIX_PROGRESS_S, MIX_SETTLING_S = 2, 1
# Queries that depend on the schema come from the measured tree.
QUERIES = TREE / "bench/ledger/sql"
# More than this many WAL segments waiting to be archived are a backlog.
UNARCHIVED_MAX = 4


class Bank(Dujiang):
    """A platform with one bank unit, or with `example` the example's three. Only the first is loaded."""

    def __init__(self, buffers_mb=BUFFERS_MB, example=False):
        super().__init__()
        if not example:
            manifest = pathlib.Path(__file__).with_name("manifest.yaml").read_text()
            self._manifest.write_text(manifest.replace(f"buffers_mb: {BUFFERS_MB}", f"buffers_mb: {buffers_mb}"))
        # The home of each loaded unit.
        self._homes = {"unit-1": DATA_CENTERS[0]}
        self.settings = {}

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def _start(self):
        self.up()
        self.wait_healthy()
        conf = next(self.data.glob("dc/chengdu-1/units/*/conf/postgresql.conf")).read_text()
        found = dict(re.findall(r"^(\w+) = '(.*)'$", conf, re.MULTILINE))
        self.settings = {name: found[name] for name in SETTINGS}

    def seed(self, accounts, settle=True):
        """Opens accounts and warms up."""
        self.open_accounts(accounts)
        if settle:
            self._settle()
        # Warm up past the full-page writes that follow a checkpoint.
        self.load("bulk", 8, WARMING_S)

    def open_accounts(self, accounts):
        """Seeds up to `accounts` accounts and stores their numbers by unit."""
        def seed(home):
            directory = self.data / "dc" / home
            command = [self.program.with_name("dujiang-bank"), "seed", "--accounts", str(accounts), "--secret", directory / "keyring.json",
                       "--units", directory / "units.json", "--identity", directory / "identity" / "application-bank.pem"]
            return subprocess.check_output(command, text=True, env={**os.environ, "RUST_LOG": "error"})

        with ThreadPoolExecutor() as pool:
            numbers = "".join(pool.map(seed, set(self._homes.values()))).splitlines(keepends=True)
        units = self.units()
        for unit in self._homes:
            first, last = map(int, units[unit]["unit"]["spec"]["slots"][0].split("-"))
            with open(self._numbers(unit), "a") as file:
                file.writelines(number for number in numbers if first <= int(number[:5]) <= last)

    def _settle(self):
        """Waits for autovacuum to finish with the seeded rows."""
        deadline, idle_since = time.monotonic() + SETTLING_S_MAX, time.monotonic()
        while time.monotonic() < min(idle_since + SETTLED_S, deadline):
            if subprocess.run(["pgrep", "--full", "^postgres: .*autovacuum worker"], stdout=subprocess.DEVNULL, check=False).returncode == 0:
                idle_since = time.monotonic()
            time.sleep(0.2)

    def _numbers(self, unit):
        return self.data.with_name(f"accounts-{unit}")

    def _tools(self, *args, stderr=None, niceness=0):
        command = ["nice", "-n", niceness, self.program.with_name("dujiang-bank-tools"), *args, "--data", self.data]
        return subprocess.Popen([str(word) for word in command], stdout=subprocess.PIPE, stderr=stderr, text=True)

    def _saturate(self, kind, connections, seconds, *pace):
        gateways = [json.loads((self.data / "dc" / home / "units.json").read_text())["gateway"] for home in self._homes.values()]
        numbers = ",".join(str(self._numbers(unit)) for unit in self._homes)
        # A paced client must keep its schedule while the platform saturates the CPUs. Raising the priority needs root.
        return self._tools("saturate", kind, ",".join(gateways), numbers, connections, seconds, *pace, niceness=-10 if pace else 0)

    def load(self, kind, connections, seconds, *pace):
        """Runs `saturate`. Returns its statistics and the CPU time per operation."""
        with CpuTimer(self.data) as timer:
            stats = result(self._saturate(kind, connections, seconds, *pace))
        return {**stats, "per_second": stats["done"] / stats["seconds"]}, timer.each(stats["done"])


class ShippedBank(Bank):
    """The example platform with `count` units, all of which are loaded."""

    def __init__(self, count):
        super().__init__(example=True)
        self._homes = {f"unit-{index + 1}": DATA_CENTERS[index % len(DATA_CENTERS)] for index in range(count)}
        documents = [text for text in self._manifest.read_text().split("\n---\n") if not re.search(r"^kind: Unit$", text, flags=re.MULTILINE)]
        for index, (name, home) in enumerate(self._homes.items()):
            spec = {"application": "bank", "home": home, "replicas": DATA_CENTERS, "durability": "synchronous", "port": 5401 + index,
                    "slots": [f"{index * SLOTS // count}-{(index + 1) * SLOTS // count - 1}"]}
            documents.append(json.dumps({"kind": "Unit", "metadata": {"name": name}, "spec": spec}))
        self._manifest.write_text("\n---\n".join(documents))

    def _start(self):
        super()._start()
        # Otherwise the first scheduled backups, and the test restore that covers all units, would run during a measurement.
        self.run("db", "backup", "--all")
        self.run("db", "verify", "unit-1")

    def _query(self, sql, **variables):
        """The rows of all units, as the superuser at each unit's original home."""
        def query(unit):
            host = self.data / "dc" / self._homes[unit]
            lock_file = (host / "units" / unit / "pgdata/postmaster.pid").read_text().splitlines()
            identity = str(host / "identity/agent.pem")
            password = json.loads((host / "keyring.json").read_text())["passwords"][unit]["dujiang"][0]["value"]
            environment = {**os.environ, "PGHOST": lock_file[5], "PGPORT": lock_file[3], "PGUSER": "dujiang", "PGDATABASE": "bank",
                           "PGPASSWORD": password, "PGSSLCERT": identity, "PGSSLKEY": identity,
                           "PGOPTIONS": "-c search_path=public -c statement_timeout=0 -c jit=off"}
            command = ["psql", "-XAtq", "--set=ON_ERROR_STOP=1", *(f"--set={name}={value}" for name, value in variables.items())]
            return subprocess.check_output(command, input=sql, env=environment, text=True)

        with ThreadPoolExecutor() as pool:
            return [line.split("|") for line in "".join(pool.map(query, self._homes)).splitlines()]

    def _unarchived(self):
        return sum(len(list(self.data.glob(f"dc/{home}/units/{unit}/pgdata/pg_wal/archive_status/*.ready"))) for unit, home in self._homes.items())

    def _drain(self):
        deadline = time.monotonic() + READY_S
        while any(int(count) for [count] in self._query((QUERIES / "undelivered.sql").read_text())):
            if time.monotonic() > deadline:
                raise TimeoutError(f"messages are undelivered after {READY_S} s")
            time.sleep(0.3)

    def settle(self):
        """Finishes the vacuuming and archiving that earlier writes have left, and warms up."""
        self._query("VACUUM ANALYZE")
        deadline = time.monotonic() + SETTLING_S_MAX
        while self._unarchived() > UNARCHIVED_MAX * len(self._homes) and time.monotonic() < deadline:
            time.sleep(0.3)
        self.load("transfers", 255, REWARMING_S)

    def add_history(self, days, daily_postings):
        """Adds closed business days to every unit."""
        self._query((QUERIES / "history.sql").read_text(), days=days, postings=daily_postings)

    def table_bytes(self):
        """The size of each table with its indexes, summed over the primaries."""
        sizes = collections.Counter()
        for table, size in self._query("SELECT relname, pg_total_relation_size(relid) FROM pg_stat_user_tables"):
            sizes[table] += int(size)
        return sizes

    def _bytes(self):
        """Running totals: the primaries' storage and WAL, and the IP traffic of all processes."""
        rows = self._query("SELECT pg_database_size(current_database()), pg_current_wal_lsn() - '0/0'")
        traffic = re.search(r"\blo:\s*(\d+)", pathlib.Path("/proc/thread-self/net/dev").read_text())[1]
        return collections.Counter(storage=sum(int(size) for size, _ in rows), wal=sum(int(wal) for _, wal in rows), all_traffic=int(traffic))

    def transfers(self, kind, connections, seconds, *pace, watch_memory=False):
        """Sends transfers between random accounts. `per_second` counts the payees that are credited meanwhile.

        `watch_memory` walks the page tables of the processes, which delays requests.
        """
        self._drain()
        bytes_before = self._bytes()
        links_before = distance.connections()
        unarchived = self._unarchived()

        peak_memory_mib = 0
        with CpuTimer(self.data) as timer:
            start = time.time()
            client = self._saturate(kind, connections, seconds, *pace)
            while watch_memory and time.time() < start + seconds - MEMORY_INTERVAL_S:
                time.sleep(MEMORY_INTERVAL_S)
                peak_memory_mib = max(peak_memory_mib, sum(self.memory_mib().values()))
            stats = result(client)
            end = time.time()
        if pace:
            start = end - stats["seconds"]  # Without the time to connect.
        stats["unarchived_segments"] = [unarchived, self._unarchived()]

        self._drain()
        written = self._bytes() - bytes_before
        for link, (nominal_ms, size) in distance.connections().items():
            written[f"traffic_over_{nominal_ms}_ms"] += size - links_before.get(link, (0, 0))[1]

        rows = self._query((QUERIES / "credits.sql").read_text(), start=start, steady=start + CONNECTING_S, end=end)
        credits = sum(int(count) for count, _ in rows)
        if pace:
            stats["credit_p99_ms"] = round(max(float(p99) for _, p99 in rows))
        if watch_memory:
            stats["peak_memory_mib"] = peak_memory_mib
        return {"per_second": round(credits / (end - start)), **stats, "cpu": timer.each(credits), "cores": timer.cores(),
                "bytes": {name: round(size / max(stats["done"], 1)) for name, size in written.items()}}

    @contextlib.contextmanager
    def background_load(self, connections, rate):
        """Sends `rate` transfers per second within the context."""
        with self._saturate("transfers", connections, BACKGROUND_S_MAX, rate) as client:
            try:
                time.sleep(CONNECTING_S)
                yield
                if client.poll() is not None:
                    raise RuntimeError("the load generator ended early")
            finally:
                client.kill()

    @contextlib.contextmanager
    def default_mix(self, seconds):
        """Runs the default mix of `load`, and yields a function that measures it for `seconds`.

        The samples share one load, because opening its accounts takes longer than a sample.
        """
        def finished():
            """The operations with a final outcome, from the next progress line."""
            for line in client.stderr:
                if counts := re.search(r"(\d+) acknowledged, (\d+) rejected", line):
                    return int(counts[1]) + int(counts[2])
            raise RuntimeError("the load generator ended early")

        def finished_after(delay_s):
            deadline = time.monotonic() + delay_s
            while True:
                count = finished()
                if time.monotonic() >= deadline:
                    return count, time.monotonic()

        def sample():
            before, start = finished_after(MIX_SETTLING_S)
            with CpuTimer(self.data) as timer:
                after, end = finished_after(seconds - MIX_PROGRESS_S / 2)
            done = after - before
            return {"per_second": round(done / (end - start)), "seconds": end - start, "cpu": timer.each(done), "cores": timer.cores()}

        self._drain()
        journal = self.data.with_name("mix.jsonl")
        options = ["--accounts", MIX_ACCOUNTS, "--concurrency", MIX_CONCURRENCY, "--rate", MIX_RATE, "--journal", journal]
        with self._tools("load", *options, stderr=subprocess.PIPE) as client:
            try:
                finished()
                yield sample
            finally:
                client.kill()
        journal.unlink()

    def data_center_loss(self, rate):
        """Kills the first data center under the default mix. Requests in flight at its gateway are not counted as failed."""
        self._drain()
        lost = DATA_CENTERS[0]
        report = json.loads(self.run("drill", "dc-loss", lost, "--rate", str(round(rate)), "--keys", "300", "-o", "json", reports=True))
        others = [stats for unit, stats in report["load"]["units"].items() if self._homes[unit] != lost]
        failed = sum(count for stats in others for dc, count in stats["failed_requests_via"].items() if dc != lost)
        return {"rate": round(rate), "failed": failed, "violations": report["verification"]["violation_count"], "failures": report.get("failures", []),
                "units": report["load"]["units"]}

    def epochs(self):
        """The sum of all units' epochs, which each failover raises."""
        return sum(view["unit"]["status"]["epoch"] for view in self.units().values())

    def memory_mib(self):
        """Proportional set size by kind of process, without PostgreSQL and Prometheus."""
        return {kind: round(kib / 1024) for kind, (_, kib) in self.memory().items()}


def result(client):
    """The JSON output of a load generator."""
    text, _ = client.communicate()
    if client.returncode != 0:
        raise RuntimeError("the load generator failed")
    return json.loads(text)
