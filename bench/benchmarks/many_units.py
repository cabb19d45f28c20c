"""Many real units against the example's three: the loss of a data center, and then a minor upgrade in waves."""

import contextlib
import json
import re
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
# With the default of 60 s, 96 idle replicas would write 400 MB of padding a minute to one disk.
ARCHIVE_TIMEOUT_S = 600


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
            print(f"sample, {EXAMPLE_UNITS} units: {number(baseline[-1].value)}", flush=True)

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

    def _manifest(self):
        backups = self.directory / "backups"
        backups.mkdir()
        backups.chmod(0o755)

        spec = {"path": str(backups), "schedule": {"archive_timeout_s": ARCHIVE_TIMEOUT_S}}
        return f"{super()._manifest()}---\nkind: BackupRepository\nmetadata: {{ name: default }}\nspec: {json.dumps(spec)}\n"

    def _finish_first_backups(self):
        if self._unit_count <= EXAMPLE_UNITS:
            super()._finish_first_backups()
            return

        # The schedule has backed up most units while the other units were starting.
        for unit in self._units_without_backup():
            if unit in self._units_without_backup():
                self.run("db", "backup", unit, *PATIENCE)

        self._prevent_test_restore()
        wait_until_quiet(2 * IDLE_S)
        self.wait_healthy()

    def _units_without_backup(self):
        def has_backup(view):
            status = view["replicas"].get(view["home"], {}).get("backups") or {}
            return (status.get("series") or {}).get("backups")

        return [unit for unit, view in json.loads(self.run("db", "list", "-o", "json")).items() if not has_backup(view)]

    def _prevent_test_restore(self):
        """A test restore would copy all units at once. The schedule starts none while another test restore is paused."""
        try:
            name = json.loads(self.run("db", "verify", "unit-1", "--no-wait", "-o", "json"))["metadata"]["name"]
        except RuntimeError as rejection:
            scheduled = re.search(r"(verify-backup-\S+) is in progress", str(rejection))
            if not scheduled:
                raise
            name = scheduled[1]

        status = json.loads(self.run("operation", "pause", name, "-o", "json"))["status"]
        print(f"the test restore is paused at the step {status.get('step')}", flush=True)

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

        # The log keeps this result even if the recovery fails.
        gap_s, failures = _worst(probes, started_at)
        print(f"{len(affected)} units have failed over: write gap {number(gap_s)} s, {failures} failed writes", flush=True)

        self.revive(LOST)
        self.wait_healthy()
        print(f"{LOST} has rejoined {time.monotonic() - started_at:.0f} s after its loss", flush=True)
        self.run("platform", "failback", *PATIENCE)
        self.wait_healthy()

        return timer.sample(gap_s, 1, failed_requests=failures)

    def _select_patient_timing(self):
        """On a saturated machine, a primary can need longer to stop than the profile `fast` allows a move."""
        documents = (self.directory / "manifest.yaml").read_text().split("\n---\n")
        settings = next(document for document in documents if "kind: Settings" in document)
        self.run("apply", "--filename", "-", stdin=settings.replace("timing: fast", "timing: patient"))

    def upgrade(self):
        self._select_patient_timing()

        # Each host's first check of the new release runs initdb, which can time out on a saturated machine.
        self.wait_until_accepted("db", "upgrade", "unit-1", "--to", NEW_VERSION)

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
