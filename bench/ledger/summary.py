"""Renders the results of shipped.py as Markdown. A row is left out unless all of its parts were measured."""

import contextlib
import statistics

from ledger.cpu import PARTS
from ledger.report import table

# Title and minimum ratio to pgbench.
WORKLOADS = {"single": ("single transfers", 1.2), "bulk": ("bulk transfers", 3), "mix": ("default mix", 0.7)}
DISTANCES = {"peak": "", "distance": ", with distance"}
MOVES = {"idle": "idle", "loaded": "at half of the peak", "loaded_with_distance": "at half of the peak, with distance"}
if_measured = contextlib.suppress(KeyError, ZeroDivisionError)


def page(results):
    """The measurements with their targets, the CPU time of an operation, and when each part ran."""
    rows = [*throughput(results), *moves(results), *limits(results)]
    parts = [[name, part["machine"], part.get("error", "")] for name, part in results.items()]
    return "\n".join([
        "# shipped", "", *table(["measurement", "result", "target", "met"], rows), "",
        "CPU time of one operation in microseconds:", "", *table(["", *PARTS, "all"], cpu(results)), "",
        "[shipped.json](shipped.json) has every sample and option.", "", *table(["part", "run", "error"], parts), "",
    ])


def row(name, result, target="", met=None):
    return [name, result, target, {True: "yes", False: "NO", None: ""}[met]]


def ratio(name, value, minimum):
    return row(name, f"{value:.2f} ×", f"{minimum} ×", value >= minimum)


def median(samples, key="per_second"):
    return statistics.median(sample[key] for sample in samples)


def best(samples):
    return max(samples, key=lambda sample: sample["per_second"])


def throughput(results):
    for part, suffix in DISTANCES.items():
        with if_measured:
            yield row(f"pgbench TPC-B{suffix}", f"{best(results['pgbench'][part])['per_second']:,}/s")
        for workload, (title, minimum) in WORKLOADS.items():
            with if_measured:
                rate = median(results["peak"][workload][part])
                yield row(title + suffix, f"{rate:,.0f}/s")
                if part == "distance":
                    yield ratio(f"{title}{suffix}, against none", rate / median(results["peak"][workload]["peak"]), 0.8)
                yield ratio(f"{title}{suffix}, against pgbench", rate / best(results["pgbench"][part])["per_second"], minimum)
    with if_measured:
        yield ratio("single transfers, aged ledger against young", median(results["aged"]["aged"]) / median(results["aged"]["young"]), 0.9)
        yield row("single transfers, aged ledger against newly seeded", f"{median(results['aged']['aged']) / median(results['peak']['single']['peak']):.2f} ×")
    with if_measured:
        lost = 100 * (1 - median(results["archiving"]["with"]) / median(results["archiving"]["without"]))
        yield row("throughput lost to WAL archiving", f"{lost:.1f} %", "5 %", lost <= 5)


def moves(results):
    for condition, title in MOVES.items():
        with if_measured:
            samples = results["moves"][condition]
            gap_ms = median(samples, "gap_ms")
            failed = sum(sample["failed"] for sample in samples)
            yield row(f"move, {title}: write gap", f"{gap_ms:.0f} ms")
            yield row(f"move, {title}: failed writes of the probe", failed, 0, failed == 0)
            peer_ms = median(results["patroni"][condition], "gap_ms")
            yield ratio(f"move, {title}: shorter than Patroni's {peer_ms:.0f} ms", peer_ms / gap_ms, 6)


def limits(results):
    for part, suffix in DISTANCES.items():
        with if_measured:
            samples = results["latency"][part]
            p99_ms = median(samples, "credit_p99_ms")
            worst_ms = max(sample["credit_p99_ms"] for sample in samples)
            rejected = sum(sample["rejected"] for sample in samples)
            yield row(f"p99 to credit at 70 % of the peak{suffix}", f"{p99_ms:.0f} ms; {worst_ms} ms in the worst round; {rejected} rejected",
                      "250 ms", 0 < p99_ms <= 250)
    with if_measured:
        load = results["overload"]["load"]
        peak = median(results["peak"]["single"]["peak"])
        yield row("overload: requests sent, against the peak", f"{(load['done'] + load['rejected'] + load['failed']) / load['seconds'] / peak:.2f} ×")
        yield ratio("overload: completed work, against the peak", load["per_second"] / peak, 0.8)
        yield row("overload: p99 of a 429", f"{load['shed']['p99_ms']:.0f} ms", "250 ms", 0 < load["shed"]["p99_ms"] <= 250)
        yield row("overload: p99 of other responses", f"{load['served']['p99_ms']:.0f} ms")
        yield row("overload: memory without PostgreSQL and Prometheus", f"{load['peak_memory_mib']:.0f} MiB")
        yield row("overload: failovers", results["overload"]["failovers"], 0, results["overload"]["failovers"] == 0)
    with if_measured:
        cores = sum(results["idle"]["cores"]["by_process"].values())
        yield row("idle CPU", f"{cores:.3f} cores", "0.093 cores", cores <= 0.093)
        yield row("idle memory without PostgreSQL and Prometheus", f"{sum(results['idle']['memory_mib'].values()):.0f} MiB")
    with if_measured:
        drill = results["loss"]["drill"]
        yield row("data center loss: failed requests of other units", drill["failed"], 0, drill["failed"] == 0)
        yield row("data center loss: violations", drill["violations"], 0, drill["violations"] == 0)


def cpu(results):
    def cells(title, samples):
        costs = [median([sample["cpu"] for sample in samples], process) for process in PARTS]
        return [title, *map(round, costs), round(sum(costs))]

    for part, suffix in DISTANCES.items():
        with if_measured:
            yield cells(f"pgbench TPC-B{suffix}", [best(results["pgbench"][part])])
        for workload, (title, _) in WORKLOADS.items():
            with if_measured:
                yield cells(title + suffix, results["peak"][workload][part])
