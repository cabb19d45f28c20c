"""Many real units against the example's three: the loss of a data center, and then a minor upgrade in waves."""

import contextlib
import json
import time

from .. import ROOT, Unsupported
from ..comparison import number
from ..cpu import CpuTimer
from ..harness import Side, wait_until_quiet
from ..systems.dujiang import DATA_CENTERS, EXAMPLE_UNITS, PATIENCE, Dujiang
from ..systems.probe import IN_FLIGHT_S, RECOVERY_TIMEOUT_S, Probe
from .cutovers import NEW_BIN, NEW_PGBACKREST, NEW_VERSION

OLD_VERSION = "18.4"
OLD_BIN = ROOT / f"target/tools/postgresql-{OLD_VERSION}/bin"
LOST = DATA_CENTERS[0]
# Each observed unit has one client, which pauses this long between two writes.
LOSS_PAUSE_S = 0.2
UPGRADE_PAUSE_S = 1
# The writes that must succeed in each unit before and after an event.
WRITES = 3
IDLE_S = 10


@contextlib.contextmanager
def start(size):
    if not all(path.exists() for path in (OLD_BIN, NEW_BIN, NEW_PGBACKREST)):
        raise Unsupported(f"PostgreSQL {OLD_VERSION} or {NEW_VERSION} is missing; run `scripts/install-deps databases`")

    # The platforms run one after the other. The idle work of the large platform would lengthen the small platform's gaps.
    with _Fleet(EXAMPLE_UNITS) as small:
        baseline = []
        for _ in range(size.rounds):
            wait_until_quiet(size.seconds)
            baseline.append(small.sample_loss())

    with _Fleet(size.units) as large:
        yield (
            Side(f"{size.units} units", large.description, large.sample_loss, afterwards=large.upgrade),
            Side(f"{EXAMPLE_UNITS} units", small.description, lambda: baseline.pop(0)),
        )


class _Fleet(Dujiang):
    """A platform with one account in each of its units."""

    def __init__(self, units):
        environment = {"DUJIANG_PG_PATH": f"{OLD_BIN}:{NEW_BIN}", "DUJIANG_PGBACKREST": str(NEW_PGBACKREST)}
        super().__init__(environment, units, version=OLD_VERSION)

    def _start(self):
        super()._start()
        self._accounts = {unit: self.account(unit) for unit in self.units()}

        with CpuTimer(self.data) as timer:
            time.sleep(IDLE_S)
        idle = {kind: seconds / timer.elapsed_s for kind, seconds in timer.sample(1, 1).cpu_s.items()}
        self.description = f"{len(self._accounts) * len(DATA_CENTERS)} replicas, idle at {sum(idle.values()):.2f} cores"
        print(f"{self.description}:", ", ".join(f"{kind} {cores:.2f}" for kind, cores in idle.items()), flush=True)

    @contextlib.contextmanager
    def _probing(self, units, pause_s, exclude=None):
        with contextlib.ExitStack() as stack:
            probes = [stack.enter_context(Probe(self.writer(self._accounts[unit], exclude), 1, pause_s)) for unit in units]
            _wait_for_writes(probes)
            yield probes

    def sample_loss(self):
        """The longest write gap among all units whose home is lost. Afterwards, every unit is back at its home."""
        affected = [name for name, view in self.units().items() if view["unit"]["status"]["home"] == LOST]
        with self._probing(affected, LOSS_PAUSE_S, exclude=LOST) as probes:
            started_at = time.monotonic()
            self.kill(LOST)
            time.sleep(IN_FLIGHT_S)
            with CpuTimer(self.data) as timer:
                _wait_for_writes(probes)

        self.revive(LOST)
        self.wait_healthy()
        self.run("platform", "failback", *PATIENCE)
        self.wait_healthy()

        gap_s, failures = _worst(probes, started_at)
        return timer.sample(gap_s, 1, failed_requests=failures)

    def upgrade(self):
        with self._probing(self._accounts, UPGRADE_PAUSE_S) as probes:
            started_at = time.monotonic()
            self.run("db", "upgrade", "--all", "--to", NEW_VERSION, *PATIENCE)
            duration_s = time.monotonic() - started_at
            _wait_for_writes(probes)

        versions = {name: view["unit"]["status"].get("version") for name, view in self.units().items()}
        if set(versions.values()) != {NEW_VERSION}:
            raise RuntimeError(f"not every unit was upgraded: {json.dumps(versions)}")

        gap_s, failures = _worst(probes, started_at)
        yield (
            f"Upgrade from {OLD_VERSION} to {NEW_VERSION} in waves: {duration_s:.0f} s, {failures} failed writes, "
            f"longest write gap {number(gap_s)} s, including the client's pause of {UPGRADE_PAUSE_S} s"
        )


def _wait_for_writes(probes):
    since = time.monotonic()
    for probe in probes:
        probe.wait_for_writes(WRITES, RECOVERY_TIMEOUT_S, since)


def _worst(probes, since):
    """The longest write gap in seconds of any probe, and the failed writes of all probes."""
    return max(probe.longest_gap_s(since) for probe in probes), sum(len(probe.failures_since(since)) for probe in probes)
