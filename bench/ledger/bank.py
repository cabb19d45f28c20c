"""Platforms that run the bank, with seeded accounts and load generators."""

import json
import pathlib
import re
import subprocess
import time

from dujiang import Dujiang
from ledger.cpu import CpuTimer

# Required time without an autovacuum worker after seeding; the launcher wakes once a minute.
SETTLED_S, SETTLING_S_MAX = 70, 900
WARMING_S, IDLE_S = 10, 30
# Excluded from latencies: all clients connect at once.
CONNECTING_S = 5
# Settings copied from the unit's primary to the baseline.
SETTINGS = ("shared_buffers", "fsync", "full_page_writes", "wal_level", "synchronous_commit", "wal_buffers", "max_wal_size",
            "checkpoint_timeout", "checkpoint_completion_target", "max_connections", "wal_keep_size", "max_wal_senders",
            "max_replication_slots", "hot_standby", "wal_compression", "backend_flush_after", "max_parallel_workers_per_gather")
BUFFERS_MB = 1024
DATA_CENTERS, SLOTS = ("chengdu-1", "chengdu-2", "guiyang-1"), 16384
# Above the capacity of two cores.
MIX_RATE, MIX_ACCOUNTS, MIX_CONCURRENCY = 6000, 3000, 64
# The credits of an interval, and their latency if the text of a transfer is the time of its request.
CREDITS = """
    SELECT count(*), coalesce(percentile_cont(0.99) WITHIN GROUP (
        ORDER BY extract(epoch FROM created_at) * 1e3 - substring(text FROM '^\\d{{16}}$')::bigint / 1e3), 0)
    FROM postings WHERE kind IN ('transfer', 'transfer_in') AND created_at BETWEEN to_timestamp({}) AND to_timestamp({})"""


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
        """Seeds up to `accounts` accounts and stores their numbers by unit."""
        numbers = []
        for home in set(self._homes.values()):
            directory = self.data / "dc" / home
            command = [self.program.with_name("dujiang-bank"), "seed", "--accounts", str(accounts), "--secret", directory / "keyring.json",
                       "--units", directory / "units.json", "--identity", directory / "identity" / "application-bank.pem"]
            numbers += subprocess.check_output(command, text=True).splitlines(keepends=True)
        units = self.units()
        for unit in self._homes:
            first, last = map(int, units[unit]["unit"]["spec"]["slots"][0].split("-"))
            with open(self._numbers(unit), "a") as file:
                file.writelines(number for number in numbers if first <= int(number[:5]) <= last)
        if settle:
            self._settle()
        # Warm up past the full-page writes that follow a checkpoint.
        self.load("bulk", 8, WARMING_S)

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

    def _query(self, sql):
        """The single row of each unit, as numbers."""
        rows = (subprocess.check_output([self.program, "db", "psql", unit, "--data", self.data, "--", "-Atc", sql], text=True, stderr=subprocess.DEVNULL)
                for unit in self._homes)
        return [[float(value) for value in row.split("|")] for row in rows]

    def _drain(self):
        while any(pending for [pending] in self._query("SELECT count(*) FROM dujiang_outbox WHERE state = 'pending'")):
            time.sleep(0.5)

    def transfers(self, kind, connections, seconds, *pace):
        """Sends transfers between random accounts, and counts the payees that are credited meanwhile."""
        self._drain()
        peak_memory_mib = 0
        with CpuTimer(self.data) as timer:
            start, client = time.time(), self._saturate(kind, connections, seconds, *pace)
            while pace and time.time() < start + seconds - 5:
                time.sleep(5)
                peak_memory_mib = max(peak_memory_mib, self.memory_mib())
            stats, end = result(client), time.time()
        self._drain()
        credits = sum(count for count, _ in self._query(CREDITS.format(start, end)))
        p99_ms = max(p99 for _, p99 in self._query(CREDITS.format(start + CONNECTING_S, time.time()))) if pace else None
        return {**stats, "credits_per_second": credits / (end - start), "credit_p99_ms": p99_ms, "peak_memory_mib": peak_memory_mib, "cpu": timer.each(credits)}

    def default_mix(self, seconds):
        """Returns the operations per second that reach a final outcome under the default mix of `load`, and their CPU time."""
        self._drain()
        journal = self.data.with_name("mix.jsonl")
        client = self._tools("load", "--accounts", MIX_ACCOUNTS, "--concurrency", MIX_CONCURRENCY, "--rate", MIX_RATE,
                             "--duration", f"{seconds:.0f}s", "--journal", journal, "-o", "json",
                             stderr=subprocess.PIPE)
        # The first progress line follows two seconds after the accounts are opened.
        earlier = next(int(line.split()[2]) for line in client.stderr if " started, " in line)
        with CpuTimer(self.data) as timer:
            summary = result(client)
        journal.unlink()
        done = summary["total"]["acknowledged"] + summary["total"]["rejected"]
        return done / summary["seconds"], timer.each(done - earlier)

    def data_center_loss(self, rate):
        """Kills the first data center under the default mix. Requests in flight at its gateway are not counted as failed."""
        self._drain()
        lost = DATA_CENTERS[0]
        report = json.loads(self.run("drill", "dc-loss", lost, "--rate", str(round(rate)), "--keys", "300", "-o", "json", reports=True))
        others = [stats for unit, stats in report["load"]["units"].items() if self._homes[unit] != lost]
        failed = sum(count for stats in others for dc, count in stats["failed_requests_via"].items() if dc != lost)
        return {"rate": round(rate), "failed": failed, "violations": report["verification"]["violation_count"], "failures": report.get("failures", []),
                "units": report["load"]["units"]}

    def idle_cores(self):
        """CPU use by component without any request, after the first backups."""
        time.sleep(IDLE_S)
        with CpuTimer(self.data) as timer:
            time.sleep(IDLE_S)
        return {part: round(seconds / IDLE_S, 3) for part, seconds in timer.seconds.items()}

    def epochs(self):
        """The sum of all units' epochs, which each failover raises."""
        return sum(view["unit"]["status"]["epoch"] for view in self.units().values())

    def memory_mib(self):
        """Proportional set size of the processes other than PostgreSQL and Prometheus."""
        return sum(kib for _, kib in self.memory().values()) / 1024


def result(client):
    """The JSON output of a load generator."""
    text, _ = client.communicate()
    if client.returncode != 0:
        raise RuntimeError("the load generator failed")
    return json.loads(text)
