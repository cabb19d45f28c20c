"""The one procedure of every benchmark: run Dujiang and the peer in turns, one at a time, and compare."""

import contextlib
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from .comparison import SAMPLES_MIN, Comparison, Series, Target, alternate, number
from .cpu import busy_cores

# An idle platform uses about 0.2 cores.
QUIET_CORES = 0.5
QUIET_INTERVAL_S = 0.5


@dataclass(frozen=True)
class Size:
    # The accounts on each side. 0 if the benchmark stores no data.
    accounts: int
    # The duration of a sample under load, and the longest wait for a quiet machine before a sample.
    seconds: int = 8
    # The units of Dujiang's side. 0 if the benchmark does not vary their number.
    units: int = 0
    # The samples that the harness will take of each side.
    rounds: int = SAMPLES_MIN


@dataclass(frozen=True)
class Side:
    """Dujiang or the peer, ready to be measured."""

    name: str
    # The amount of data; see `accounts_in`.
    data: str
    # Measures once, and returns a `Sample`.
    sample: Callable
    # Returns the context of a turn: it starts the side's processes unless they run, and stops them at its end.
    running: Callable = contextlib.nullcontext
    # Runs further operations after the last round of Dujiang's side, and yields a note for each.
    afterwards: Callable | None = None


@dataclass(frozen=True)
class Benchmark:
    # What the value of a sample is, with its unit.
    measures: str
    # Takes a `Size`. Returns a context that prepares both systems, yields our `Side` and the peer's `Side`, and removes the systems.
    # Our side has the first turn, so the peer must be stopped when the context yields.
    start: Callable
    target: Target
    size: Size
    # Whether each turn begins with a sample that is discarded.
    warms_up: bool = True
    # Further targets: the most bytes per operation, by their name in `Sample.written_bytes`.
    bytes_max: dict = field(default_factory=dict)
    # A further target, for the operations per CPU second of the proxies alone.
    proxy_target: Target | None = None


def measure(benchmark, size, rounds):
    """Returns the `Comparison` of `rounds` samples of each side."""
    started_at = time.monotonic()

    def progress(text):
        print(f"{time.monotonic() - started_at:4.0f} s  {text}", file=sys.stderr, flush=True)

    def sample(side, title):
        wait_until_quiet(size.seconds)
        result = side.sample()
        progress(f"{title}, {side.name}: {number(result.value)}")
        return result

    progress("starting both systems")
    with benchmark.start(replace(size, rounds=rounds)) as (ours, peer), contextlib.ExitStack() as turn:
        current = None
        our_warm_ups = []

        def switch_to(side):
            """Returns False if the side already has the turn."""
            nonlocal current
            if side is current:
                return False
            turn.close()
            turn.enter_context(side.running())
            current = side
            return True

        def take(side):
            if switch_to(side) and benchmark.warms_up:
                warm_up = sample(side, "warm-up")
                if side is ours:
                    our_warm_ups.append(warm_up)
            return sample(side, "sample")

        our_samples, peer_samples = alternate(rounds, lambda: take(ours), lambda: take(peer))
        # The first warm-up follows the seed, and not a restart.
        series = Series(ours.name, ours.data, our_samples, our_warm_ups[1:]), Series(peer.name, peer.data, peer_samples)

        # The log keeps these results even if a later operation fails.
        for side in series:
            progress(side.note())

        notes = []
        if ours.afterwards:
            switch_to(ours)
            for note in ours.afterwards():
                progress(note)
                notes.append(note)

    return Comparison(*series, benchmark.target, benchmark.bytes_max, benchmark.proxy_target, notes)


def wait_until_quiet(timeout_s):
    """Lets the previous sample's replay and archiving end. Whatever still runs afterwards is in `Sample.other_cores`."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if busy_cores(QUIET_INTERVAL_S) <= QUIET_CORES:
            return
