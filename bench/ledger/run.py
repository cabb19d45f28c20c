#!/usr/bin/python3
"""Compares the bank's transfer throughput with pgbench TPC-B on identically configured PostgreSQL servers.

pgbench uses prepared statements over a Unix socket; the best of 8, 16 and 32 clients counts. The bank is called over HTTP
through the gateway. Medians are written to bench/results/ledger*.{json,md,svg}.

    bench/ledger/run.py [rates] [growth] [--rounds 3] [--seconds 10] [--accounts 100000] [--sizes 100000,1000000]

    rates    throughput and CPU time of every workload on one unit, against pgbench with one standby
    growth   throughput of one unit by number of accounts
"""

import argparse
import json
import pathlib
import statistics
import sys
import time

sys.dont_write_bytecode = True
HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from harness import contain, machine, progress  # noqa: E402
from ledger import report  # noqa: E402
from ledger.bank import Bank  # noqa: E402
from ledger.cpu import CpuTimer  # noqa: E402
from ledger.peer import Peer  # noqa: E402

PGBENCH_CLIENTS = (8, 16, 32)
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
GROWN_BUFFERS_MB = 4096


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="part", help="rates, growth; all if none is named")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="of each run")
    parser.add_argument("--accounts", type=int, default=100_000, help="while rates are measured")
    parser.add_argument("--sizes", default="100000,1000000", help="of growth")
    parser.add_argument("--scale", type=int, default=20, help="pgbench's: 100,000 accounts each")
    parser.add_argument("--results", type=pathlib.Path, default=HERE.parent / "results")
    args = parser.parse_args()
    parts = {"rates": rates, "growth": growth}
    if unknown := set(args.parts) - set(parts):
        parser.error(f"there is no part {', '.join(unknown)}")
    contain()
    args.results.mkdir(exist_ok=True)
    results_file = args.results / "ledger.json"
    for name in args.parts or parts:
        measured = {"machine": machine(), **parts[name](args)}
        results = {**(json.loads(results_file.read_text()) if results_file.exists() else {}), name: measured}
        results_file.write_text(json.dumps(results, indent=1) + "\n")
        (args.results / "ledger.md").write_text(report.page(results))
        for file, text in report.plots(results).items():
            (args.results / file).write_text(text)
    print(report.page(results))


def bound(name, value, target, met):
    """A measurement without a baseline."""
    return {"name": name, "value": value, "baseline": None, "ratio": None, "target": target, "met": met}


def medians(spent):
    """Median CPU time by workload and component."""
    return {name: {part: statistics.median(one[part] for one in each) for part in each[0]} for name, each in spent.items()}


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
    measurements.append(bound("single transfers at 70 % of the peak, p99 latency", f"{p99_ms} ms", f"under {P99_MS_MAX} ms", p99_ms < P99_MS_MAX))
    cpu = medians(spent)
    return {"measurements": measurements, "medians": median, "runs": runs, "cpu": cpu, "settings": ours.settings}


def tpcb(peer, seconds, spent):
    """Returns the best TPC-B rate and records its CPU time."""
    found = []
    for clients in PGBENCH_CLIENTS:
        with CpuTimer(peer.data) as timer:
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


if __name__ == "__main__":
    main()
