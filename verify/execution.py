"""Runs one part and judges its outcome.

A part passes by exit status 0, is not run by exit status 77, and fails by any other. It may write measurements to the file
that VERIFY_RESULT names, as `{"measurements": {"NAME": "TEXT"}, "notes": ["TEXT"]}`.
"""

import json
import os
import re
import shutil
import tempfile
import time
from pathlib import Path

from . import environment
from .catalog import MINUTES_MAX
from .inventory import target_dir
from .matrix import Injector
from .processes import GRACE_S
from .record import DEBUG, FAILED, NOT_RUN, PASSED, Result
from .tiers import by_binary

# The status of a skipped test in Automake and Meson.
EXIT_NOT_RUN = 77
# Unoptimized programs get this many times the time limit.
DEBUG_SLOWDOWN = 3
PACKAGE_PROOF = "tests/platform/installation/run.py"


class Executor:
    def __init__(self, root, supervisor, builds, profile):
        self._root = root
        self._supervisor = supervisor
        self._builds = builds
        self._limit_s = MINUTES_MAX * 60 * (DEBUG_SLOWDOWN if profile == DEBUG else 1)
        self._logs = target_dir(root) / "verify/logs" / profile

        # The directory of the package proof's containers while they run, and the phases that they have been through.
        self._installation = None
        self._completed_phases = []
        self._last_phase = None
        # The fault injector while it runs, which may be for several rows of the fault matrix.
        self._injector = None

    def log(self, part):
        return self._logs / f"{part.name}.log"

    def _programs(self, part):
        return self._builds.programs if part.is_optimized else target_dir(self._root) / "debug"

    def run(self, part):
        """Returns the part's result, without its origin.

        Only the containers of the package proof, and a fault injector that waits for its next row, outlive this call.
        """
        log = self.log(part)
        log.parent.mkdir(parents=True, exist_ok=True)
        log.write_text("")
        if not self._continues_installation(part) and not (self._injector and self._injector.accepts(part)):
            self.clean_up()
        if part.kind == "rows":
            return self._run_row(part)

        scratch = create_scratch()
        result = None
        try:
            result = self._run_in(part, scratch)
            return result
        finally:
            if part.kind != "phases" or not result or result.outcome != PASSED:
                self._stop_shared_platform(part, scratch)
                self.clean_up(has_failed=not result or result.outcome == FAILED)
            shutil.rmtree(scratch, ignore_errors=True)

    def _environment(self, part, scratch):
        return os.environ | part.env | {
            "DUJIANG_BUILT": str(self._programs(part)),
            "DUJIANG_VIOLATIONS": str(scratch / "violations"),
            "VERIFY_RESULT": str(scratch / "result.json"),
            "NO_COLOR": "1",
        }

    def _run_row(self, part):
        if not self._injector:
            scratch = create_scratch()
            # The platforms' files go into the scratch directory, so that a killed row leaves nothing on the tmpfs.
            # Under root, PostgreSQL runs as another user that must traverse this directory.
            scratch.chmod(0o755)
            env = self._environment(part, scratch) | {"TMPDIR": part.env.get("TMPDIR", str(scratch))}
            self._injector = Injector(self._supervisor, self._programs(part) / "chaos", env, scratch)

        injector = self._injector
        (injector.scratch / "result.json").unlink(missing_ok=True)

        result = None
        try:
            started_at = time.monotonic()
            status = injector.run(part, self.log(part), self._limit_s)
            result = self._judge(status, self.log(part).read_text(errors="replace"), injector.scratch)
            result.seconds = round(time.monotonic() - started_at)
            return result
        finally:
            if not (result and result.outcome == PASSED and injector.is_waiting):
                self.clean_up(has_failed=not result or result.outcome == FAILED)

    def _run_in(self, part, scratch):
        env = self._environment(part, scratch)

        def execute(command):
            started_at = time.monotonic()
            status = self._supervisor.run(command, self.log(part), env, self._limit_s)
            result = self._judge(status, self.log(part).read_text(errors="replace"), scratch)
            result.seconds = round(time.monotonic() - started_at)
            return result

        match part.kind:
            case "tests":
                env |= {"TMPDIR": str(scratch.parent), "DUJIANG_SHARED_PLATFORMS": str(scratch)}
                return self._run_tests(part, execute)
            case "phases":
                return self._run_phase(part, execute)
            case "guides":
                return execute(["scripts/guide", part.subject])
            case _:
                return execute(["bash", "-euo", "pipefail", "-c", part.subject])

    def _judge(self, status, output, scratch):
        if text := environment.violations(scratch / "violations"):
            result = Result(FAILED, f"ledger invariants were violated: {' '.join(text.split())[:300]}")
        elif status is None:
            result = Result(FAILED, f"timed out after {self._limit_s / 60:g} min")
        elif status == EXIT_NOT_RUN:
            result = Result(NOT_RUN, output.strip().rpartition("\n")[2].strip()[:200])
        elif status != 0:
            result = Result(FAILED, f"exit status {status}")
        elif skip := environment.first_skip(output):
            result = Result(NOT_RUN, f"a test skipped itself: {skip}")
        else:
            result = Result(PASSED)

        if (scratch / "result.json").exists():
            try:
                report = json.loads((scratch / "result.json").read_text())
                result.measurements = {name: str(value) for name, value in report.get("measurements", {}).items()}
                result.notes = [str(note) for note in report.get("notes", [])]
            except (ValueError, AttributeError, TypeError) as error:
                return Result(FAILED, f"the file VERIFY_RESULT is invalid: {error}")
        return result

    def _run_tests(self, part, execute):
        tests = [test for test in self._builds.inventory.tests if part.selects(test)]
        if not tests:
            return Result(FAILED, "the part selects no test")

        command = [self._builds.nextest, "nextest", "run", *self._builds.archive_options()]
        command += ["--profile", "verify", "--run-ignored", "all", "--color", "never"]
        for group in by_binary(tests):
            names = " | ".join(f"test(={test.name})" for test in group)
            command += ["--filterset", f"binary_id(={group[0].binary.id}) & ({names})"]

        result = execute(command)
        passed, failed = nextest_summary(self.log(part).read_text(errors="replace"))
        result.measurements["tests"] = str(len(tests))
        if replaced := self._builds.replaced_programs(tests):
            return Result(NOT_RUN, f"{', '.join(replaced)} was compiled again during the session")
        if result.outcome == FAILED and failed:
            result.reason += f": {', '.join(failed)}"
        if result.outcome == PASSED and passed != len(tests):
            return Result(NOT_RUN, f"only {passed} of {len(tests)} tests ran")
        return result

    def _continues_installation(self, part):
        """Whether the part is a later phase of the package proof than those that the running containers have been through."""
        if part.kind != "phases" or not self._last_phase:
            return False
        return part.arguments == self._last_phase.arguments and self._last_phase.subject in part.earlier

    def _run_phase(self, part, execute):
        """Each phase begins and ends with a healthy platform, so after an interruption it needs only its setup again."""
        # Not TMPDIR, which may be a tmpfs: the storage pool is a sparse file of 20 GiB.
        self._installation = self._installation or tempfile.mkdtemp(prefix="dujiang-package-", dir="/var/tmp")

        for phase in [phase for phase in part.setup if phase not in self._completed_phases]:
            setup = execute(self._proof(phase, *part.arguments))
            if setup.outcome != PASSED:
                return Result(FAILED, f"the phase {phase}, which this phase needs, did not pass: {setup.reason}")
            self._completed_phases.append(phase)

        result = execute(self._proof(part.subject, *part.arguments))
        self._last_phase = part
        if self._completed_phases:
            result.notes.append(f"ran after {', '.join(self._completed_phases)}")
        self._completed_phases.append(part.subject)
        return result

    def _proof(self, *arguments):
        return [PACKAGE_PROOF, self._builds.programs, "--keep", self._installation, *arguments]

    def _stop_shared_platform(self, part, scratch):
        """The last scenario leaves its platform running, and names it in a file. See tests/platform/src/sharing.rs."""
        idle = scratch / "idle.json"
        if idle.exists():
            data = Path(json.loads(idle.read_text())["data"])
            command = [self._programs(part) / "dujiang", "down", "--purge", "--yes", "--data", data]
            self._supervisor.run(command, self.log(part), limit_s=self._limit_s, is_cleanup=True)
            shutil.rmtree(data.parent, ignore_errors=True)

    def clean_up(self, has_failed=False):
        """Stops the containers of the package proof, the fault injector, and every other process that parts have left."""
        if self._injector:
            self._injector.stop()
        if self._installation:
            self._supervisor.run(self._proof("destroy"), self._logs / "destroy.log", limit_s=self._limit_s, is_cleanup=True)

        # After a test is killed, a process of its own purges the test's platform, and needs a moment.
        self._supervisor.stop_descendants(patience_s=GRACE_S / 4 if has_failed else 0)
        if self._installation:
            shutil.rmtree(self._installation, ignore_errors=True)
        if self._injector:
            shutil.rmtree(self._injector.scratch, ignore_errors=True)
        self._installation = None
        self._completed_phases = []
        self._last_phase = None
        self._injector = None


def create_scratch():
    """Creates a temporary directory for a part's result and for the ledger violations that its processes record."""
    scratch = Path(tempfile.mkdtemp(prefix="verify-", dir=environment.temporary_directory()))
    (scratch / "violations").mkdir()
    return scratch


def nextest_summary(output):
    """The number of passed tests, and the names of the failed tests, from the end of nextest's output."""
    summary = output.rpartition(" Summary [")[2]
    passed = re.match(r".* tests? run: (\d+) passed", summary)
    failed = re.findall(r"^ +(?:FAIL|TIMEOUT|SIG[A-Z]+) \[.*\] .* (\S+)$", summary, re.M)
    return int(passed[1]) if passed else 0, failed
