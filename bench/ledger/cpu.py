"""Measures CPU time per operation for each component, which is nearly independent of other load on the host."""

import os
import pathlib
import resource

TICKS = os.sysconf("SC_CLK_TCK")
PARTS = ("client", "gateway", "bank", "primary", "standby", "platform")


class CpuTimer:
    """Accumulates CPU seconds by component for the processes of a data directory."""

    def __init__(self, data):
        self._data = str(data)
        self.seconds = {}

    def __enter__(self):
        self._before = self._read()
        return self

    def __exit__(self, *_):
        after = self._read()
        for key, (part, seconds) in after.items():
            spent = seconds - self._before.get(key, (part, 0))[1]
            self.seconds[part] = self.seconds.get(part, 0) + spent

    def each(self, done):
        """CPU microseconds per operation, by component."""
        return {part: round(self.seconds.get(part, 0) * 1e6 / max(done, 1), 1) for part in PARTS}

    def _read(self):
        ours = resource.getrusage(resource.RUSAGE_CHILDREN)
        found = {0: ("client", ours.ru_utime + ours.ru_stime)}
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            try:
                part = self._part(process)
                if part:
                    fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
                    # Includes reaped children, such as PostgreSQL backends.
                    found[process.name] = (part, sum(map(int, fields[11:15])) / TICKS)
            except OSError:
                pass  # the process exited
        return found

    def _part(self, process):
        name = (process / "comm").read_text().strip()
        if name == "postgres":
            # Every PostgreSQL process runs in its data directory.
            if self._data not in os.readlink(process / "cwd"):
                return None
            return "standby" if (process / "cwd" / "standby.signal").exists() else "primary"
        words = (process / "cmdline").read_bytes()
        # A load generator is counted when it is reaped.
        if name.startswith(("dujiang-bank-to", "pgbench")) or self._data.encode() not in words + (process / "environ").read_bytes():
            return None
        return "bank" if name == "dujiang-bank" else "gateway" if words.split(b"\0")[1] == b"gateway" else "platform"
