"""Measures the CPU time of one system's processes, which depends little on other load on the machine."""

import collections
import contextlib
import dataclasses
import os
import pathlib
import resource
import time

from .comparison import Sample

TICKS = os.sysconf("SC_CLK_TCK")
# The kinds of process that a result lists. All others, such as agents, Prometheus and Patroni, count as "other".
KINDS = ("client", "gateway", "sidecar", "sandbox", "responder", "bank", "primary", "standby", "haproxy", "pgbouncer", "mariadbd", "java")


@dataclasses.dataclass
class Process:
    """A process's CPU time, which includes the time of its reaped children."""

    kind: str
    parent: int
    seconds: float


class CpuTimer:
    """Accumulates CPU seconds by kind of process, within its context.

    It counts the processes that name one of `directories` in their working directory, arguments or environment, and the commands
    that the benchmark runs to their end. No process may be killed with its children meanwhile, because their time would be lost.
    """

    def __init__(self, *directories):
        self._directories = [str(directory) for directory in directories]
        self._seconds = collections.Counter()
        self.elapsed_s = 0

    def __enter__(self):
        self._before = self._read()
        self._machine_before_s = _machine_busy_s()
        self._started_at = time.monotonic()
        return self

    def __exit__(self, *_):
        self.elapsed_s = time.monotonic() - self._started_at
        self._machine_s = _machine_busy_s() - self._machine_before_s
        after = self._read()
        for process in after.values():
            self._seconds[process.kind] += process.seconds

        for pid, process in self._before.items():
            # The whole time of a process that has exited is now its parent's.
            while pid not in after and pid in self._before:
                pid = self._before[pid].parent
            if pid in after:
                # A promoted standby has changed its kind, so this uses the present kind.
                self._seconds[after[pid].kind] -= process.seconds

    def sample(self, value, operations, **details):
        """The `Sample` of what was measured within the context."""
        other_cores = max(self._machine_s - sum(self._seconds.values()), 0) / self.elapsed_s
        return Sample(value, operations, dict(self._seconds), other_cores, **details)

    def _read(self):
        found = {}
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # The process has exited.
                if kind := self._kind(process):
                    fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
                    seconds = sum(map(int, fields[11:15])) / TICKS
                    found[int(process.name)] = Process(kind if kind in KINDS else "other", int(fields[1]), seconds)

        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return found | {os.getpid(): Process("client", 0, children.ru_utime + children.ru_stime)}

    def _kind(self, process):
        # Process 1 of the benchmark's namespace reaps daemons, such as a PostgreSQL server that pg_ctl has started.
        if process.name == "1":
            return "other"

        name = (process / "comm").read_text().strip()
        words = (process / "cmdline").read_text(errors="replace")
        text = os.readlink(process / "cwd") + words + (process / "environ").read_text(errors="replace")
        if not any(directory in text for directory in self._directories):
            return None

        if name == "postgres":
            # Every PostgreSQL process runs in its data directory.
            return "standby" if (process / "cwd" / "standby.signal").exists() else "primary"
        if name == "haproxy" and "responder.cfg" in words:
            return "responder"
        if name.startswith(("dujiang-bank-to", "pgbench")):
            return "client"
        return words.split("\0")[1] if name == "dujiang" and words else name.removeprefix("dujiang-")


def busy_cores(interval_s):
    """The cores that the whole machine uses during the next `interval_s`."""
    before_s = _machine_busy_s()
    time.sleep(interval_s)
    return (_machine_busy_s() - before_s) / interval_s


def _machine_busy_s():
    user, nice, system, _idle, _iowait, irq, softirq = map(int, pathlib.Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS
