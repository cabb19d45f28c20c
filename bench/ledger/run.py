#!/usr/bin/python3
"""Compares the bank's transfer throughput with pgbench TPC-B on identically configured PostgreSQL servers.

Both have a primary and a synchronous standby. pgbench uses prepared statements over a Unix socket; the best of 8, 16 and
32 clients counts. The bank is called over HTTP through the gateway. Rounds alternate, and medians are written to
bench/results/ledger*.{json,md,svg}.

    bench/ledger/run.py [rates] [growth] [units] [--rounds 3] [--seconds 10] [--accounts 100000] [--sizes 100000,1000000]

    rates   throughput and CPU time of every workload, against pgbench
    growth  throughput by number of accounts
    units   one unit against two
"""

import argparse
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import time

sys.dont_write_bytecode = True
HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path[:0] = [str(HERE), str(HERE.parent)]

from dujiang import Dujiang  # noqa: E402
from peer import Peer  # noqa: E402
from cpu import CpuTimer  # noqa: E402
import report  # noqa: E402

PGBENCH_CLIENTS = (8, 16, 32)
# Required time without an autovacuum worker after seeding; the launcher wakes once a minute.
SETTLED_S, SETTLING_S_MAX = 70, 900
WARMING_S = 10
# Settings copied from the unit's primary to the baseline.
SETTINGS = ("shared_buffers", "fsync", "full_page_writes", "wal_level", "synchronous_commit", "wal_buffers", "max_wal_size",
            "checkpoint_timeout", "checkpoint_completion_target", "max_connections", "wal_keep_size", "max_wal_senders",
            "max_replication_slots", "hot_standby", "wal_compression", "backend_flush_after", "max_parallel_workers_per_gather")
# name, workload, connections, baseline, minimum ratio (or minimum rate)
KINDS = [
    ("bulk transfers", "bulk", 8, "pgbench", 10.0),
    ("bulk, one hot account", "hot-bulk", 8, "bulk transfers", 0.7),
    ("single transfers", "transfers", 512, "pgbench", 3.0),
    ("single, one hot account", "hot", 512, "single transfers", 0.7),
    ("balance reads", "reads", 256, None, 15_000),
]
# Fraction of peak throughput at which p99 latency is measured, and its target.
PACE, P99_MS_MAX = 0.7, 50
GROWTH = [kind for kind in KINDS if kind[1] in ("bulk", "transfers", "reads")]
# Shared buffers are sized for the final number of accounts.
BUFFERS_MB, GROWN_BUFFERS_MB = 1024, 4096
SECOND_UNIT = """
  - name: unit-2
    application: bank
    home: chengdu-2
    replicas: [chengdu-1, chengdu-2]
    slots: [8192-16383]
    durability: synchronous
    port: 5402
    buffers_mb: 1024
"""


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="part", help="rates, growth, units; all if none is named")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="of each run")
    parser.add_argument("--accounts", type=int, default=100_000, help="while rates are measured")
    parser.add_argument("--sizes", default="100000,1000000", help="of growth")
    parser.add_argument("--scale", type=int, default=20, help="pgbench's: 100,000 accounts each")
    parser.add_argument("--results", type=pathlib.Path, default=HERE.parent / "results")
    args = parser.parse_args()
    parts = {"rates": rates, "growth": growth, "units": units}
    if unknown := set(args.parts) - set(parts):
        parser.error(f"there is no part {', '.join(unknown)}")
    args.results.mkdir(exist_ok=True)
    results_file = args.results / "ledger.json"
    for name in args.parts or parts:
        measured = {"machine": machine(), **parts[name](args)}
        result = {**(json.loads(results_file.read_text()) if results_file.exists() else {}), name: measured}
        results_file.write_text(json.dumps(result, indent=1) + "\n")
        (args.results / "ledger.md").write_text(report.page(result))
        for file, text in report.plots(result).items():
            (args.results / file).write_text(text)
    print(report.page(result))


def rates(args):
    """Alternating rounds of the bank and pgbench."""
    runs = {name: [] for name in ["pgbench", *(kind[0] for kind in KINDS), "ms at 70 %"]}
    spent = {}
    with Bank() as ours, Peer(ours.settings, args.scale) as peer:
        ours.seed(args.accounts)
        for number in range(args.rounds):
            for side in ("peer", "ours") if number % 2 == 0 else ("ours", "peer"):
                if side == "peer":
                    runs["pgbench"].append(tpcb(peer, args.seconds, spent))
                    progress(f"  round {number + 1}: pgbench {runs['pgbench'][-1]:.0f}/s")
                    continue
                for name, kind, connections, _, _ in KINDS:
                    stats, each = ours.load(kind, connections, args.seconds)
                    runs[name].append(stats["per_second"])
                    spent.setdefault(name, []).append(each)
                    progress(f"  round {number + 1}: {name} {stats}")
                pace = PACE * runs["single transfers"][-1]
                stats, _ = ours.load("transfers", 256, args.seconds, pace)
                runs["ms at 70 %"].append(stats["p99_ms"])
                progress(f"  round {number + 1}: at {pace:.0f}/s {stats}")
    median = {name: statistics.median(values) for name, values in runs.items()}
    measurements = [measurement(name, median, baseline, minimum) for name, _, _, baseline, minimum in KINDS]
    p99_ms = median["ms at 70 %"]
    measurements.append({"name": "single transfers at 70 % of the peak, p99 latency", "value": f"{p99_ms} ms", "baseline": None,
                    "ratio": None, "target": f"under {P99_MS_MAX} ms", "met": p99_ms < P99_MS_MAX})
    cpu = {name: {part: statistics.median(one[part] for one in each) for part in each[0]} for name, each in spent.items()}
    return {"measurements": measurements, "medians": median, "runs": runs, "cpu": cpu, "settings": ours.settings}


def tpcb(peer, seconds, spent):
    """Returns the best TPC-B rate and records its CPU time."""
    found = []
    for clients in PGBENCH_CLIENTS:
        with CpuTimer(peer.data, "/standby") as timer:
            done, rate = peer.tpcb(clients, seconds)
        found.append((rate, timer.each(done)))
    rate, each = max(found, key=lambda one: one[0])
    spent.setdefault("pgbench", []).append(each)
    return rate


def measurement(name, median, baseline, minimum):
    """A rate with its baseline and target."""
    ratio = median[name] / median[baseline] if baseline else None
    return {"name": name, "value": f"{median[name]:.0f}/s", "baseline": baseline, "ratio": ratio and round(ratio, 2),
            "target": f"{minimum:g} times" if baseline else f"{minimum:,}/s", "met": (ratio or median[name]) >= minimum}


def growth(args):
    """Measures throughput while one bank grows."""
    sizes = []
    with Bank(buffers_mb=GROWN_BUFFERS_MB) as ours:
        for accounts in map(int, args.sizes.split(",")):
            started_at = time.monotonic()
            ours.seed(accounts)
            size = {"accounts": accounts, "seed_s": round(time.monotonic() - started_at), "rates": {}}
            runs = {kind[0]: [] for kind in GROWTH}
            for _ in range(args.rounds):
                for name, kind, connections, _, _ in GROWTH:
                    runs[name].append(ours.load(kind, connections, args.seconds)[0]["per_second"])
            size["rates"] = {name: statistics.median(values) for name, values in runs.items()}
            progress(f"  {size}")
            sizes.append(size)
    return {"sizes": sizes}


def units(args):
    """One unit under load, then both at once."""
    runs = {}
    with Bank(second=True) as ours:
        ours.seed(args.accounts)
        for _ in range(args.rounds):
            for name, kind, connections, _, _ in GROWTH:
                one = ours.load(kind, connections, args.seconds)[0]["per_second"]
                both = sum(ours.load_both(kind, connections // 2, args.seconds))
                runs.setdefault(name, []).append((one, both))
                progress(f"  {name}: one unit {one:.0f}/s, two {both:.0f}/s")
    return {"rates": {name: [statistics.median(side) for side in zip(*pairs)] for name, pairs in runs.items()}}


class Bank(Dujiang):
    """A platform with one or two bank units, or with `example` the example's three. Only the first is loaded then."""

    def __init__(self, second=False, buffers_mb=BUFFERS_MB, example=False):
        super().__init__()
        manifest = (HERE / "manifest.yaml").read_text().replace(f"buffers_mb: {BUFFERS_MB}", f"buffers_mb: {buffers_mb}")
        if second:
            manifest = manifest.replace("slots: [0-16383]", "slots: [0-8191]") + SECOND_UNIT
        if not example:
            self._manifest.write_text(manifest)
        self._homes = ["chengdu-1", "chengdu-2"][: 1 + second]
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
        """Seeds up to `accounts` accounts and stores their numbers."""
        for home in self._homes:
            directory = self.data / "dc" / home
            command = [self.program.with_name("dujiang-bank"), "seed", "--accounts", str(accounts), "--secret", self.data / "secret",
                       "--units", directory / "units.json", "--identity", directory / "identity" / "application-bank.pem"]
            with open(self._numbers(home), "ab") as numbers:
                subprocess.run(command, check=True, stdout=numbers)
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

    def _numbers(self, home):
        return self.data.with_name(f"accounts-{home}")

    def _saturate(self, home, kind, connections, seconds, *pace):
        gateway = json.loads((self.data / "dc" / home / "units.json").read_text())["gateway"]
        command = [self.program.with_name("dujiang-bank-tools"), "saturate", "--data", self.data, kind, gateway,
                   self._numbers(home), connections, seconds, *pace]
        return subprocess.Popen([str(word) for word in command], stdout=subprocess.PIPE, text=True)

    def load(self, kind, connections, seconds, *pace):
        """Loads the first unit. Returns the statistics and the CPU time per operation."""
        with CpuTimer(self.data, "/chengdu-2/") as timer:
            stats = result(self._saturate(self._homes[0], kind, connections, seconds, *pace))
        return stats, timer.each(stats["done"])

    def load_both(self, kind, connections, seconds):
        """Rates of all units under load at the same time."""
        clients = [self._saturate(home, kind, connections, seconds) for home in self._homes]
        return [result(client)["per_second"] for client in clients]


def result(client):
    """The load generator's statistics, with the rate added."""
    text, _ = client.communicate()
    if client.returncode != 0:
        raise RuntimeError("the load generator failed")
    stats = json.loads(text)
    return {**stats, "per_second": stats["done"] / stats["seconds"]}


def machine():
    """Time, hardware and kernel of this run."""
    cpu = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    now = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
    return f"{now}, {os.cpu_count()} cores of {cpu.group(1) if cpu else 'unknown'}, {os.uname().sysname} {os.uname().release}"


def progress(text):
    """Prints progress to stderr."""
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
