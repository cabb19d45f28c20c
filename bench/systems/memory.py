"""Measures the memory of a platform, and limits the memory of a peer's server with a cgroup, as the platform does for a replica."""

import collections
import contextlib
import os
import pathlib
import re
import subprocess
import tempfile

from .. import Unsupported
from . import processes_in

CGROUPS = pathlib.Path("/sys/fs/cgroup")
IS_UNIFIED = (CGROUPS / "cgroup.controllers").exists()
HIERARCHY = CGROUPS if IS_UNIFIED else CGROUPS / "memory"
LIMIT_FILE = "memory.max" if IS_UNIFIED else "memory.limit_in_bytes"
MIB = 1 << 20


def used_mib(data):
    """The memory of the processes of the platform in `data` and of their children, without the load generator.

    This is the proportional set size, in which a shared page counts once. It omits the page cache.
    """
    children = collections.defaultdict(list)
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # The process has exited.
            children[int(stat.read_text().rsplit(")", 1)[1].split()[1])].append(int(stat.parent.name))

    pending = processes_in(data)
    used_kib = {}
    while pending:
        pid = pending.pop()
        with contextlib.suppress(OSError):
            if pid not in used_kib and not pathlib.Path(f"/proc/{pid}/comm").read_text().startswith("dujiang-bank-to"):
                pending += children[pid]
                used_kib[pid] = sum(map(int, re.findall(r"^Pss: +(\d+)", pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text(), re.M)))
    return sum(used_kib.values()) / 1024


def require_disk():
    """Raises Unsupported if temporary files are on a tmpfs, where data cannot be larger than its memory."""
    directory = tempfile.gettempdir()
    if subprocess.check_output(["stat", "--file-system", "--format=%T", directory], text=True).strip() == "tmpfs":
        raise Unsupported(f"{directory} is on a tmpfs; set TMPDIR to a directory on a disk")


def _cgroup_of(pid):
    lines = pathlib.Path(f"/proc/{pid}/cgroup").read_text().splitlines()
    paths = dict(line.split(":", 2)[1:] for line in lines)
    return HIERARCHY / paths["" if IS_UNIFIED else "memory"].lstrip("/")


@contextlib.contextmanager
def cgroup(limit_mib):
    """Yields the prefix of a command that runs within the limit. The command must end within the context."""
    # In the unified hierarchy, a cgroup with processes cannot limit its children.
    directory = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-", dir=HIERARCHY if IS_UNIFIED else _cgroup_of("self")))
    try:
        (directory / LIMIT_FILE).write_text(str(limit_mib * MIB))
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', directory / "cgroup.procs"]
    finally:
        directory.rmdir()


def require_limit(data, limit_mib):
    """Raises RuntimeError unless the kernel limits the server in the data directory `data` to `limit_mib`."""
    postmaster = (data / "postmaster.pid").read_text().split()[0]
    limit = (_cgroup_of(postmaster) / LIMIT_FILE).read_text().strip()
    if limit != str(limit_mib * MIB):
        raise RuntimeError(f"the server in {data} has the memory limit {limit} instead of {limit_mib} MiB")


def start_cold(data):
    """Drops the files of the data directory `data` from the page cache.

    A page that another process has cached, such as pg_basebackup, would not count toward the server's limit.
    """
    for path in data.glob("base/*/*"):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
