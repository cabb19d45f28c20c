"""One call of `make verify`: decides which parts run, in which order and within which budget, and records each result."""

import contextlib
import fcntl
import os
import platform
import time

from . import Error, environment, invariants, measurements, pages
from .builds import Builds
from .changes import Changes, abridged, matching
from .execution import Executor
from .inventory import target_dir
from .processes import Supervisor
from .record import FAILED, NOT_RUN, PASSED, Result

LOG_TAIL_LINES = 15


def in_order(parts, record, profile):
    """The parts in the order that finds defects soonest.

    Failed parts come first, then parts that have never run, then parts that passed on an earlier commit, oldest first. Fixes
    between sessions therefore do not keep the end of the list from ever running. The phases of a package proof share their
    containers, so they stay in their order, and all have the priority of the most urgent phase.
    """

    def priority(part):
        latest = record.latest(part.name, profile)
        if not latest or latest.outcome == NOT_RUN:
            return (1, "")
        return (0, "") if latest.outcome == FAILED else (2, latest.date)

    def shared_priority(part):
        if part.kind != "phases":
            return priority(part)
        return min(priority(other) for other in parts if other.kind == "phases" and other.arguments == part.arguments)

    return sorted(parts, key=shared_priority)


def describe_machine():
    memory_gb = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") >> 30
    user = "an ordinary user" if os.geteuid() else "root"
    return f"{os.cpu_count()} cores, {memory_gb} GB, Linux {platform.release()}, as {user}"


class Session:
    def __init__(self, root, catalog, record, profile, budget_s):
        self._root = root
        self._catalog = catalog
        self._record = record
        self._profile = profile
        self._deadline = time.monotonic() + budget_s
        self._machine = describe_machine()
        self._is_provided = {}

        for name in environment.remove_overrides():
            print(f"Ignoring the variable {name}, which could change what is verified", flush=True)

        self._supervisor = Supervisor(root)
        self._builds = Builds(root, self._supervisor, profile)
        self._executor = Executor(root, self._supervisor, self._builds, profile)

        # The work tree before and after the build.
        self._compiled_from = [Changes(root, catalog)]
        self._commit = self._compiled_from[0].head
        # The outcome of each part that this session has attempted.
        self.outcomes = {}

    def run(self, parts):
        """Raises Interrupted after a signal. The results up to then are in the record."""
        minutes = sum(map(self._estimate_s, parts)) / 60
        print(f"Commit {self._commit} ({self._profile}): {len(parts)} parts to run, about {minutes:.0f} min", flush=True)
        if uncommitted := {name for part in parts for name in self._compiled_from[0].touching(part, self._commit)}:
            print(f"warning: a pass with uncommitted changes does not count for a release; commit {abridged(uncommitted)}", flush=True)

        try:
            parts = [part for part in parts if self._has_needs(part)]
            self._build([part for part in parts if self._fits(part)])
            for number, part in enumerate(parts, 1):
                # A part that does not fit leaves its time to shorter parts.
                if self._fits(part):
                    print(f"[{number}/{len(parts)}] {part.name}, about {self._estimate_s(part) / 60:.0f} min", flush=True)
                    self._run_part(part)
        finally:
            self._executor.clean_up()
            self._record.save(self._catalog)
            pages.write(self._root, self._catalog, self._record)

    def _estimate_s(self, part):
        latest = self._record.latest(part.name, self._profile)
        return latest.seconds if latest and latest.outcome == PASSED else part.minutes * 60

    def _fits(self, part):
        return time.monotonic() + self._estimate_s(part) <= self._deadline

    def _has_needs(self, part):
        """Installs the part's needs in order. Records the part as not run if one is missing."""
        for name in part.needs:
            if name not in self._is_provided:
                need = self._catalog.needs[name]
                self._is_provided[name] = self._supervisor.run(["sh", "-c", f"{{ {need.probe}; }} && {need.install}"]) == 0

            if not self._is_provided[name]:
                print(f"not run: {part.name} needs {name}", flush=True)
                self._add(part, Result(NOT_RUN, f"needs {name}"))
                return False
        return True

    def _build(self, parts):
        self._builds.prepare(parts)
        self._compiled_from.append(Changes(self._root, self._catalog))

        if self._builds.inventory:
            self._record.invariants = invariants.parts_by_invariant(self._root, self._catalog, self._builds.inventory.tests)

    def _run_part(self, part):
        result = self._executor.run(part)
        self._add(part, result)

        print(f"    {result.outcome} in {result.seconds} s{': ' if result.reason else ''}{result.reason}", flush=True)
        if result.outcome == FAILED:
            log = self._executor.log(part)
            for line in log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]:
                print(f"    | {line[:200]}")
            print(f"    The whole output is in {log}", flush=True)

    def _is_modified(self, part):
        """Whether the part may have used a file that differs from this session's commit."""
        edited = Changes(self._root, self._catalog).touching(part, self._commit)
        # The binaries are copies, so Rust files may be edited after the build, unless the part reads them as inputs.
        if part.kind == "tests" or part.is_optimized:
            edited -= matching(edited, ["*.rs"]) - matching(edited, part.inputs)
        return bool(edited) or any(state.touching(part, self._commit) for state in self._compiled_from)

    def _add(self, part, result):
        result.date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        result.machine = self._machine
        result.commit = self._commit + ("+" if self._is_modified(part) else "")

        previous = self._record.latest(part.name, self._profile)
        if previous and previous.is_of_a_commit() and not self._compiled_from[0].touching(part, previous.commit):
            result.earlier_failures = previous.earlier_failures + (previous.outcome == FAILED)

        self.outcomes[part.name] = result.outcome
        self._record.add(part.name, self._profile, result)
        self._record.save(self._catalog)
        # A later part of this session may check that the published numbers equal the record.
        measurements.publish(self._root, self._record)


@contextlib.contextmanager
def exclusive(root):
    """Two sessions would overwrite each other's record, which is in the sources, or binaries, which may be elsewhere."""
    binaries = target_dir(root) / "verify"
    binaries.mkdir(parents=True, exist_ok=True)

    with contextlib.ExitStack() as locks:
        for directory in [root / "verify", binaries]:
            descriptor = os.open(directory, os.O_RDONLY)
            locks.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Error(f"another `make verify` is running in {directory}; wait for it, or interrupt it") from None
        yield
