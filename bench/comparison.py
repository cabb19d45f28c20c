"""The statistics of a benchmark: from the samples of both sides to a ratio, its spread and a verdict. Does no I/O."""

import math
import statistics
from collections import Counter
from dataclasses import dataclass, field, replace

# The range of five independent ratios contains their true median with a probability of 1 - 2 / 2^5, or 94 %.
SAMPLES_MIN = 5
MET = "met"
MISSED = "missed"
UNDECIDED = "undecided"
CHINESE_VERDICTS = {MET: "达成", MISSED: "未达成", UNDECIDED: "无法判定"}
# The kinds of process between a client and a program, on either side.
PROXIES = ("gateway", "sidecar", "sandbox", "haproxy")


@dataclass(frozen=True)
class Sample:
    """One measurement of one side."""

    # A rate per second, or a duration in the benchmark's unit.
    value: float
    # The completed operations: transfers, requests, or 1 for an event such as a failover.
    operations: int
    # CPU seconds by kind of process.
    cpu_s: dict
    # The cores that the rest of the machine used meanwhile.
    other_cores: float = 0
    failed_requests: int = 0
    # Bytes written, by name, such as "WAL".
    written_bytes: dict = field(default_factory=dict)
    # If the value is a sum, its summands by name, such as "Feign". Each summand must then meet the target by itself.
    summands: dict = field(default_factory=dict)

    def __post_init__(self):
        if not (self.operations > 0 and all(0 < value < math.inf for value in [self.value, *self.summands.values()])):
            raise ValueError(f"the sample has completed no work: {self}")


@dataclass(frozen=True)
class Target:
    """A bound on the ratio of our value to the peer's value."""

    ratio: float
    is_minimum: bool

    def is_met_by(self, ratio):
        return ratio >= self.ratio if self.is_minimum else ratio <= self.ratio

    def __str__(self):
        return f"{'≥' if self.is_minimum else '≤'} {self.ratio:g}"


def at_least(ratio):
    return Target(ratio, is_minimum=True)


def at_most(ratio):
    return Target(ratio, is_minimum=False)


@dataclass(frozen=True)
class Series:
    """All samples of one side, in the order of the rounds."""

    name: str
    # The amount of data before the first sample, such as "100,000 accounts in 330 MB".
    data: str
    samples: list
    # The discarded samples after each restart. A restart is a checkpoint, so they write most of the full-page images.
    warm_ups: list = field(default_factory=list)

    def median_text(self):
        """The median as text. For a sum, the median of each summand, such as "Feign 80.0, Dubbo 120"."""
        names = self.samples[0].summands
        if not names:
            return number(statistics.median(sample.value for sample in self.samples))
        return ", ".join(f"{name} {number(statistics.median(sample.summands[name] for sample in self.samples))}" for name in names)

    def cpu_s_per_operation(self):
        """CPU seconds by kind of process."""
        return _per_operation(self.samples, lambda sample: sample.cpu_s)

    def bytes_per_operation(self):
        """Written bytes by name."""
        return _per_operation([*self.samples, *self.warm_ups], lambda sample: sample.written_bytes)

    def of_proxies(self):
        """The same samples, whose values are the operations per CPU second of the proxies alone."""
        def convert(sample):
            return replace(sample, value=sample.operations / sum(sample.cpu_s.get(kind, 0) for kind in PROXIES))

        return replace(self, samples=list(map(convert, self.samples)))

    def note(self):
        """One line with every sample, so that the record explains the published numbers."""
        cpu = ", ".join(f"{kind} {duration(seconds)}" for kind, seconds in self.cpu_s_per_operation().items() if seconds > 0)
        written = self.bytes_per_operation()
        other_cores = statistics.median(sample.other_cores for sample in self.samples)
        sentences = [
            f"{self.name}, with {self.data}: {' / '.join(number(sample.value) for sample in self.samples)}",
            *(f"{name} alone: {' / '.join(number(sample.summands[name]) for sample in self.samples)}" for name in self.samples[0].summands),
            f"Failed requests: {sum(sample.failed_requests for sample in self.samples)}",
            f"CPU time per operation: {cpu}",
            *(f"{name} per operation: {size:,.0f} bytes" for name, size in written.items()),
            f"Other processes used {other_cores:.2f} cores",
        ]
        return ". ".join(sentences)


@dataclass(frozen=True)
class Comparison:
    ours: Series
    peer: Series
    target: Target
    # The most bytes that Dujiang may write per operation, by name.
    bytes_max: dict = field(default_factory=dict)
    # The target for the operations per CPU second of the proxies alone.
    proxy_target: Target | None = None
    # The results of the operations that followed the rounds.
    notes: list = field(default_factory=list)

    def ratios(self):
        """One ratio per round. The two samples of a round are adjacent in time, so a slow period of the machine affects both."""
        return [self._worst_ratio(ours, peer) for ours, peer in zip(self.ours.samples, self.peer.samples, strict=True)]

    def _worst_ratio(self, ours, peer):
        worst = min if self.target.is_minimum else max
        return worst((value / peer.summands[name] for name, value in ours.summands.items()), default=ours.value / peer.value)

    def verdict(self):
        """Met or missed only if there are enough rounds, and all of them agree."""
        outcomes = [self.target.is_met_by(ratio) for ratio in self.ratios()]
        if len(outcomes) < SAMPLES_MIN or len(set(outcomes)) > 1:
            return UNDECIDED
        return MET if outcomes[0] else MISSED

    def measurements(self):
        """The texts that pages can publish, by name. See verify/measurements.py."""
        ratios = self.ratios()
        sides = (self.ours, self.peer)
        return {
            "ours": self.ours.median_text(),
            "peer": self.peer.median_text(),
            "ratio": number(statistics.median(ratios)),
            "spread": f"{number(min(ratios))}–{number(max(ratios))}",
            "verdict": self.verdict(),
            "verdict_zh": CHINESE_VERDICTS[self.verdict()],
            "cpu": "; ".join(duration(sum(side.cpu_s_per_operation().values())) for side in sides),
            "data": "; ".join(side.data for side in sides),
            **self.byte_measurements(),
            **self.proxy_measurements(),
        }

    def proxy_measurements(self):
        """For example `proxy_ratio` and `proxy_verdict`."""
        if not self.proxy_target:
            return {}
        texts = Comparison(self.ours.of_proxies(), self.peer.of_proxies(), self.proxy_target).measurements()
        return {f"proxy_{name}": texts[name] for name in ("ours", "peer", "ratio", "spread", "verdict")}

    def byte_measurements(self):
        """For example `wal` and `wal_verdict`. All samples count together, because only some samples follow a checkpoint."""
        written = self.ours.bytes_per_operation()
        texts = {}
        for name, limit in self.bytes_max.items():
            texts[name.lower()] = number(written[name])
            texts[f"{name.lower()}_verdict"] = MET if written[name] <= limit else MISSED
        return texts

    def report(self):
        """The document for VERIFY_RESULT. Raises ValueError if there are too few samples to publish."""
        if len(self.ratios()) < SAMPLES_MIN:
            raise ValueError(f"a published result needs at least {SAMPLES_MIN} samples of each side")
        return {"measurements": self.measurements(), "notes": [self.ours.note(), self.peer.note(), *self.notes]}


def _per_operation(samples, amounts_of):
    totals = Counter()
    for sample in samples:
        totals.update(amounts_of(sample))

    operations = sum(sample.operations for sample in samples)
    return {name: total / operations for name, total in totals.most_common()}


def alternate(rounds, sample_ours, sample_peer):
    """Returns the samples of both sides. Every other round reverses the order, so that a steady drift favors neither side."""
    ours = []
    peer = []
    for index in range(rounds):
        turns = [(ours, sample_ours), (peer, sample_peer)]
        for samples, take_sample in reversed(turns) if index % 2 else turns:
            samples.append(take_sample())
    return ours, peer


def number(value):
    """Three significant digits without an exponent, such as 0.450, 20.2 or 21,300."""
    rounded = float(f"{value:.3g}")
    decimals = max(0, 2 - math.floor(math.log10(abs(rounded)))) if rounded else 0
    return f"{rounded:,.{decimals}f}"


def duration(seconds):
    if seconds >= 1:
        return f"{number(seconds)} s"
    if seconds >= 0.01:
        return f"{number(seconds * 1e3)} ms"
    return f"{number(seconds * 1e6)} µs"


def accounts_in(accounts, size_bytes):
    """Describes an amount of data, such as "100,000 accounts in 330 MB"."""
    return f"{accounts:,} accounts in {size_bytes / 1e6:,.0f} MB"
