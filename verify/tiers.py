"""Runs one tier of tests without nextest, for `make test` and `make test-engines`.

The binaries are those of `cargo test`. They are started directly, with exact test names, because Cargo can select neither a tier
nor one binary among several of the same name, and because Cargo leaves a CPU idle during the last test of every binary.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor

from . import environment
from .inventory import DEFAULT, target_dir
from .record import FAILED, NOT_RUN, PASSED

# Two binaries run at once, with this many threads. Most tests also wait for PostgreSQL, so five keep two cores busy.
LARGE_BINARY_THREADS = 3
SMALL_BINARY_THREADS = 2
TIMEOUT_S = 30 * 60


def needs_whole_machine(test):
    """A platform is about thirty processes with leases to renew. .config/nextest.toml has the same rule."""
    return test.name.startswith("platform::") or test.binary.id == "dujiang-lab::it"


class TierRun:
    def __init__(self, root, inventory, violations_dir):
        self._root = root
        self._inventory = inventory
        self._lock = threading.Lock()
        self._is_cancelled = False
        # Precedes each test binary on its command line.
        self._prefix = []
        self._env = os.environ | {f"CARGO_BIN_EXE_{name}": str(path) for name, (path, _) in inventory.programs.items()}
        self._env |= {
            "DUJIANG_ALLOW_UNTRANSLATED": "1",
            "DUJIANG_BUILT": str(target_dir(root) / "debug"),
            "DUJIANG_VIOLATIONS": violations_dir,
            "TMPDIR": environment.temporary_directory(),
        }

        self.counts = Counter()
        # One line for each test or command that has failed or has not run.
        self.remarks = []

    def become_root(self):
        """Only the test binaries run as root, so the build directory stays the user's."""
        if os.geteuid() and shutil.which("sudo"):
            print("These tests run as root, through sudo.", flush=True)
            if subprocess.run(["sudo", "-v"]).returncode == 0:
                self._prefix = ["sudo", "-E"]

    def missing_needs(self, catalog, test):
        named = {name: need for name, need in catalog.needs.items() if need.is_named_in(test.reason)}
        return [name for name, need in named.items() if subprocess.run([*self._prefix, "sh", "-c", need.probe]).returncode]

    def run_together(self, tests, commands):
        """Runs the tests of each binary in one process. `commands` maps a title to the command of another test suite."""
        # The binaries with the most tests outside the default tier are those that start servers, and take longest.
        weights = Counter(test.binary for test in self._inventory.tests if test.tier != DEFAULT)
        groups = by_binary(test for test in tests if not needs_whole_machine(test))
        queue = deque(sorted(groups, key=lambda group: weights[group[0].binary]))

        def drain(take, threads):
            while not self._is_cancelled:
                try:
                    group = take()
                except IndexError:
                    return
                self._run_binary(group, threads)

        def run_small():
            for title, command in commands.items():
                self.run_command(title, command)
            drain(queue.popleft, SMALL_BINARY_THREADS)

        with ThreadPoolExecutor() as pool:
            lanes = [pool.submit(drain, queue.pop, LARGE_BINARY_THREADS), pool.submit(run_small)]
            try:
                for lane in lanes:
                    lane.result()
            finally:
                self._is_cancelled = True

        self.run_separately(filter(needs_whole_machine, tests))

    def run_separately(self, tests):
        """Runs each test alone in a process: some enter a network namespace, and a process has only one lease thread."""
        for test in tests:
            self._run_binary([test], 1)

    def _run_binary(self, tests, threads):
        binary = tests[0].binary
        title = str(tests[0]) if len(tests) == 1 else f"{binary.id}, {len(tests)} tests"
        threads = os.environ.get("RUST_TEST_THREADS", threads)
        options = ["--include-ignored", "--show-output", f"--test-threads={threads}", "--exact"]
        command = [*self._prefix, binary.path, *options, *(test.name for test in tests)]
        status, output, seconds = self._capture(command, self._root / binary.directory)

        # Tests that start their own binary again print summaries too. The last summary is that of this process.
        summaries = re.findall(r"^test result: \w+\. (\d+) passed", output, re.M)
        passed = int(summaries[-1]) if summaries else 0
        if status == 0 and passed == len(tests):
            self._report(title, output, seconds, passed=passed)
            return

        failed = re.findall(r"^    (\S+)$", output.rpartition("\nfailures:\n")[2], re.M) if summaries else []
        names = [f"{binary.directory} {name}" for name in failed] or [title]
        self._report(title, re.sub(r"\nsuccesses:\n.*?(?=\nfailures:\n)", "", output, flags=re.S), seconds, passed, names)

    def run_command(self, title, command):
        status, output, seconds = self._capture(command, self._root)
        self._report(title, output, seconds, passed=int(status == 0), failed=[] if status == 0 else [title])

    def _capture(self, command, directory):
        """Returns the exit status, the output and the duration in seconds."""
        started_at = time.monotonic()
        env = self._env | {"CARGO_MANIFEST_DIR": str(directory), "NO_COLOR": "1"}

        # A file instead of a pipe, which a process that outlives the test would keep open.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            try:
                streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
                status = subprocess.run(command, cwd=directory, env=env, timeout=TIMEOUT_S, **streams).returncode
            except subprocess.TimeoutExpired:
                status = None
                print(f"\nkilled after {TIMEOUT_S} s", file=output)

            output.seek(0)
            return status, output.read(), time.monotonic() - started_at

    def _report(self, title, output, seconds, passed, failed=()):
        skip = environment.first_skip(output)
        with self._lock:
            if failed:
                sys.stdout.write(re.sub(r"^test .* \.\.\. ok\n", "", output, flags=re.M))
                self.remarks += [f"FAILED   {name}" for name in failed]
            elif skip:
                passed -= 1
                self.note_not_run(title, skip)

            self.counts.update({PASSED: passed, FAILED: len(failed)})
            print(f"{'FAILED' if failed else 'skipped' if skip else 'ok':<7}{seconds:6.1f} s  {title}", flush=True)

    def note_not_run(self, title, reason):
        self.counts[NOT_RUN] += 1
        self.remarks.append(f"NOT RUN  {title}: {reason}")

    def note_failure(self, text):
        self.counts[FAILED] += 1
        self.remarks.append(f"FAILED   {text}")


def by_binary(tests):
    groups = {}
    for test in tests:
        groups.setdefault(test.binary, []).append(test)
    return list(groups.values())
