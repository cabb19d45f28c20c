#!/usr/bin/python3
"""Measures the bank on the topology of examples/two-regions.yaml, and its baselines, with and without distance. Needs root.

Our parts share one platform, which stops before the baselines start. RESULTS/shipped.{json,md} are updated after each part, and keep
the parts of earlier runs. A part that fails is recorded as failed, and the next one runs.
"""

import argparse
import contextlib
import json
import pathlib
import shutil
import statistics
import sys
import time
import traceback

sys.dont_write_bytecode = True

from backup import start_archiving, stop_archiving  # noqa: E402
from distance import DATA_CENTERS, Network  # noqa: E402
from harness import contain, machine, progress  # noqa: E402
from ledger import summary  # noqa: E402
from ledger.bank import ShippedBank  # noqa: E402
from ledger.cpu import CpuTimer, profiled  # noqa: E402
from ledger.peer import Peer  # noqa: E402
from patroni import Patroni  # noqa: E402
from probe import Probe  # noqa: E402

OURS = ("idle", "seed", "peak", "latency", "moves", "overload", "aged", "archiving", "loss")
BASELINES = ("pgbench", "patroni")
WORKLOADS = ("single", "bulk", "mix")
CONNECTIONS = 510
BULK_CONNECTIONS = 6
OVERLOAD_CONNECTIONS = 3000
# Fractions of the peak.
LATENCY_LOAD = 0.7
MOVE_LOAD = 0.5
OVERLOAD = 2
# The longest period of routine work, such as the flush of the WAL archive.
IDLE_S = 60
BUSINESS_DAYS = 3 * 365
MOVED_UNIT = "unit-1"
# Writes of the probe before and after a move, and the time for them.
PROBE_WRITES = 30
PROBE_TIMEOUT_S = 60


def arguments():
    parts = "\n".join(f"  {name:9} {getattr(Run, name).__doc__}" for name in OURS + BASELINES)
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"parts:\n{parts}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="all by default")
    parser.add_argument("--rounds", type=int, default=3, help="of each workload")
    parser.add_argument("--seconds", type=int, default=10, help="of a round; latency and the mix take two times as long, overload three")
    parser.add_argument("--workloads", default=",".join(WORKLOADS), help="of peak")
    parser.add_argument("--accounts", type=int, default=100_000)
    parser.add_argument("--units", type=int, default=3)
    parser.add_argument("--moves", type=int, default=6, help="under each condition")
    parser.add_argument("--daily-postings", type=int, default=1000, help="of each unit's history; an even number")
    parser.add_argument("--scale", type=int, default=20, help="of pgbench: 100,000 accounts each")
    parser.add_argument("--clients", default="8,16,32,64", help="of pgbench; the best counts")
    parser.add_argument("--profile", action="store_true", help="write a `perf` report of each workload to RESULTS")
    parser.add_argument("--logs", action="store_true", help="copy the logs of the platform to RESULTS")
    parser.add_argument("--results", type=pathlib.Path, default=pathlib.Path(__file__).resolve().with_name("results"))

    args = parser.parse_args()
    if unknown := set(args.parts) - set(OURS + BASELINES) | set(args.workloads.split(",")) - set(WORKLOADS):
        parser.error(f"there is no part or workload {', '.join(sorted(unknown))}")
    return args


def main():
    args = arguments()
    contain()
    selected = set(args.parts or OURS + BASELINES)
    if selected & set(OURS) - {"idle"}:
        selected.add("seed")

    with Network() as network:
        run = Run(args, network)
        if selected & set(OURS):
            with ShippedBank(args.units) as run.bank:
                network.place_all(run.bank.directories())
                run.measure(name for name in OURS if name in selected)
                if args.logs:
                    for log in [run.bank.data / "log", *run.bank.data.glob("dc/*/log")]:
                        shutil.copytree(log, args.results / "logs" / log.parent.name, dirs_exist_ok=True)
        run.measure(name for name in BASELINES if name in selected)

    print(summary.page(run.results))
    sys.exit(any("error" in run.results[name] for name in selected))


class Run:
    """Each part is a method that yields pairs of a name and a measurement."""

    def __init__(self, args, network):
        self.bank = None
        self._args = args
        self._network = network
        self._file = args.results / "shipped.json"
        args.results.mkdir(parents=True, exist_ok=True)
        self.results = json.loads(self._file.read_text()) if self._file.exists() else {}

    def measure(self, parts):
        options = {name: value for name, value in vars(self._args).items() if name not in ("parts", "results")}
        for part in parts:
            progress(f"== {part}")
            started_at = time.monotonic()
            result = self.results[part] = {"machine": machine(), "options": options}
            try:
                for name, value in getattr(self, part)():
                    result[name] = value
                    progress(f"  {time.monotonic() - started_at:.0f} s, {name}: {json.dumps(value)}")
            except Exception as error:
                traceback.print_exc()
                result["error"] = repr(error)

            result["elapsed_s"] = round(time.monotonic() - started_at)
            self._file.write_text(json.dumps(self.results, indent=1) + "\n")
            self._file.with_suffix(".md").write_text(summary.page(self.results))

    def idle(self):
        """CPU and memory without requests, after the first backups"""
        time.sleep(self._args.seconds)
        with self._profiled("idle"), CpuTimer(self.bank.data) as timer:
            time.sleep(IDLE_S)
        yield "cores", timer.cores()
        yield "memory_mib", self.bank.memory_mib()

    def seed(self):
        """storage per account; runs whenever a part needs accounts"""
        yield "settings", self.bank.settings
        before = self.bank.table_bytes()
        self.bank.open_accounts(self._args.accounts)
        growth = self.bank.table_bytes() - before
        yield "bytes_per_account", {table: round(size / self._args.accounts) for table, size in growth.most_common()}
        self.bank.settle()

    def peak(self):
        """throughput, CPU time and bytes, alternately without distance and with 2 ms within Chengdu and 30 ms to Guiyang"""
        with self._network.distance():
            yield "round_trips_ms", self._network.round_trips_ms()
        for workload in self._args.workloads.split(","):
            with self._sampler(workload) as sample:
                yield workload, self._alternate(workload, lambda _: sample())
        yield "memory_mib", self.bank.memory_mib()

    def latency(self):
        """time from request to credit at 70 % of the peak, alternating likewise"""
        def sample(condition):
            return self.bank.transfers("transfers", CONNECTIONS, 2 * self._args.seconds, LATENCY_LOAD * self._rate(condition))

        yield from self._alternate("latency", sample).items()

    def moves(self):
        """write gaps of planned moves within Chengdu: idle, at half of the peak, and also with distance"""
        bank = self.bank
        writer = bank.writer(bank.account(MOVED_UNIT), exclude=None)

        def move():
            bank.move(MOVED_UNIT, DATA_CENTERS[1] if bank.home(MOVED_UNIT) == DATA_CENTERS[0] else DATA_CENTERS[0])

        try:
            yield from self._moves(bank, writer, move, lambda: bank.background_load(CONNECTIONS, MOVE_LOAD * self._rate("peak")))
        finally:
            if bank.home(MOVED_UNIT) != DATA_CENTERS[0]:
                move()
            bank.wait_healthy()

    def overload(self):
        """completed work, latency of a 429, and memory at twice the peak"""
        epochs = self.bank.epochs()
        with self._profiled("overload"):
            rate = OVERLOAD * self._rate("peak")
            yield "load", self.bank.transfers("transfers", OVERLOAD_CONNECTIONS, 3 * self._args.seconds, rate, watch_memory=True)
        yield "failovers", self.bank.epochs() - epochs

    def aged(self):
        """single transfers just before and after three years of business days are added"""
        self.bank.settle()
        yield "young", self._rounds("young")
        self.bank.add_history(BUSINESS_DAYS, self._args.daily_postings)
        self.bank.settle()
        yield "aged", self._rounds("aged")

    def archiving(self):
        """single transfers with and without WAL archiving"""
        def sample():
            # The first load leaves a partial batch of WAL, as the measured one does.
            self.bank.transfers("transfers", CONNECTIONS, max(self._args.seconds // 2, 1))
            return self.bank.transfers("transfers", CONNECTIONS, self._args.seconds)

        # This order cancels a steady drift.
        first = sample()
        stop_archiving(self.bank)
        try:
            yield "without", [sample(), sample()]
        finally:
            start_archiving(self.bank, "second-repository")
        yield "with", [first, sample()]

    def loss(self):
        """the loss of a data center at half of the default mix's peak"""
        yield "drill", self.bank.data_center_loss(self._rate("peak", "mix") / 2)

    def pgbench(self):
        """TPC-B with two standbys and the settings of a unit"""
        with Peer(self.results["seed"]["settings"], self._args.scale, standbys=2) as peer:
            self._network.place_all(peer.directories())
            for part, condition in self._distances():
                with condition:
                    yield part, [self._tpcb(peer, int(clients)) for clients in self._args.clients.split(",")]

    def patroni(self):
        """Patroni's switchovers under the conditions of `moves`, at half of its own TPC-B peak"""
        with Patroni(remote_is_synchronous=False) as peer:
            self._network.place_all(peer.directories())
            peak = peer.tpcb_peak(self._args.seconds)
            yield "tpcb_per_second", peak
            yield from self._moves(peer, peer.writer, peer.switchover, lambda: peer.background_load(MOVE_LOAD * peak))

    def _distances(self):
        return ("peak", contextlib.nullcontext()), ("distance", self._network.distance())

    def _profiled(self, name):
        return profiled(self._args.results / f"profile-{name}.txt") if self._args.profile else contextlib.nullcontext()

    def _rate(self, condition, workload="single"):
        if workload not in self.results.get("peak", {}):
            raise LookupError(f"first measure the part peak with the workload {workload}")
        return statistics.median(sample["per_second"] for sample in self.results["peak"][workload][condition])

    def _alternate(self, name, measure):
        """Samples by condition. Every other round reverses the order, which cancels a steady drift."""
        samples = {}
        for number in range(self._args.rounds):
            for condition, context in self._distances()[::-1 if number % 2 else 1]:
                with context, self._profiled(f"{name}-{condition}"):
                    samples.setdefault(condition, []).append(measure(condition))
        return samples

    def _rounds(self, name):
        with self._profiled(name), self._sampler("single") as sample:
            return [sample() for _ in range(self._args.rounds)]

    def _sampler(self, workload):
        """A context with a function that takes one sample of the workload."""
        if workload == "mix":
            return self.bank.default_mix(2 * self._args.seconds)
        load = ("bulk", BULK_CONNECTIONS) if workload == "bulk" else ("transfers", CONNECTIONS)
        return contextlib.nullcontext(lambda: self.bank.transfers(*load, self._args.seconds))

    def _tpcb(self, peer, clients):
        with CpuTimer(peer.data) as timer:
            done, rate = peer.tpcb(clients, self._args.seconds)
        return {"clients": clients, "per_second": round(rate), "cpu": timer.each(done), "cores": timer.cores()}

    def _moves(self, system, writer, move, load):
        def sample():
            system.wait_healthy()
            with Probe(writer) as probe:
                probe.wait_for_writes(PROBE_WRITES, PROBE_TIMEOUT_S)
                started_at = time.monotonic()
                move()
                probe.wait_for_writes(PROBE_WRITES, PROBE_TIMEOUT_S)
            return {"gap_ms": round(probe.longest_gap_ms(started_at)), "failed": probe.failures_since(started_at)}

        yield "idle", [sample() for _ in range(self._args.moves)]
        with load():
            yield "loaded", [sample() for _ in range(self._args.moves)]
            with self._network.distance():
                yield "loaded_with_distance", [sample() for _ in range(self._args.moves)]


if __name__ == "__main__":
    main()
