"""Measures CPU time per operation for each component, which is nearly independent of other load on the host."""

import collections
import contextlib
import dataclasses
import os
import pathlib
import resource
import signal
import subprocess
import tempfile
import time

TICKS = os.sysconf("SC_CLK_TCK")
PARTS = ("client", "gateway", "bank", "primary", "standby", "platform", "delay")


@dataclasses.dataclass
class Process:
    """A process's CPU time, which includes that of its reaped children."""

    kind: str
    parent: int
    seconds: float


class CpuTimer:
    """Accumulates CPU seconds by kind of process for the processes of a data directory."""

    def __init__(self, data):
        self._data = str(data)
        self.seconds = collections.Counter()

    def __enter__(self):
        self._before = self._read()
        self._started_at = time.monotonic()
        self._machine_before = _machine_seconds()
        return self

    def __exit__(self, *_):
        self._elapsed_s = time.monotonic() - self._started_at
        self._machine_s = {name: seconds - self._machine_before[name] for name, seconds in _machine_seconds().items()}
        after = self._read()
        for process in after.values():
            self.seconds[process.kind] += process.seconds

        for pid, process in self._before.items():
            # The whole time of a process that has exited is now its parent's.
            while pid not in after and pid in self._before:
                pid = self._before[pid].parent
            if pid in after:
                self.seconds[after[pid].kind] -= process.seconds

    def each(self, done):
        """CPU microseconds per operation, by component."""
        seconds = collections.Counter()
        for kind, spent in self.seconds.items():
            seconds[kind if kind in PARTS else "platform"] += spent
        return {part: round(seconds[part] * 1e6 / max(done, 1), 1) for part in PARTS}

    def cores(self):
        """The cores that each kind of process used, those that nothing on the machine used, and those that its hypervisor withheld."""
        used = {kind: round(seconds / self._elapsed_s, 3) for kind, seconds in self.seconds.most_common()}
        machine = {name: round(seconds / self._elapsed_s, 2) for name, seconds in self._machine_s.items()}
        return {"by_process": {kind: cores for kind, cores in used.items() if cores}, **machine}

    def _read(self):
        ours = resource.getrusage(resource.RUSAGE_CHILDREN)
        found = {os.getpid(): Process("client", 0, ours.ru_utime + ours.ru_stime)}
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # The process exited.
                if kind := self._kind(process):
                    fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
                    found[int(process.name)] = Process(kind, int(fields[1]), sum(map(int, fields[11:15])) / TICKS)
        return found

    def _kind(self, process):
        name = (process / "comm").read_text().strip()
        if name == "delay":
            return name

        words = (process / "cmdline").read_text(errors="replace")
        if self._data not in os.readlink(process / "cwd") + words + (process / "environ").read_text(errors="replace"):
            return None
        if name == "postgres":
            # Every PostgreSQL process runs in its data directory.
            return "standby" if (process / "cwd" / "standby.signal").exists() else "primary"
        if name.startswith(("dujiang-bank-to", "pgbench")):
            return "client"
        return words.split("\0")[1] if name == "dujiang" and words else name.removeprefix("dujiang-")


def _machine_seconds():
    idle, iowait, _, _, steal = map(int, pathlib.Path("/proc/stat").read_text().split()[4:9])
    return {"unused": (idle + iowait) / TICKS, "stolen": steal / TICKS}


@contextlib.contextmanager
def profiled(report):
    """Samples all CPUs with `perf`, and writes the shares of programs, libraries and functions to the file `report`."""
    with tempfile.TemporaryDirectory() as directory:
        with subprocess.Popen(["perf", "record", "--all-cpus", "-e", "cpu-clock", "--freq=499", "--quiet", "--no-buildid", "--output=perf.data"], cwd=directory) as perf:
            try:
                yield
            finally:
                perf.send_signal(signal.SIGINT)

        with open(report, "w") as file:
            for keys in ("comm,dso", "comm,dso,symbol"):
                command = ["perf", "report", "--input=perf.data", "--stdio", "--quiet", "--field-separator=|", "--percent-limit=0.05", f"--sort={keys}"]
                subprocess.run(command, cwd=directory, stdout=file, check=False)
