"""What every test run needs, with or without nextest: a temporary directory, and the detection of violations and skips."""

import os
import re
from pathlib import Path

TMPFS = "/dev/shm"
TMPFS_FREE_BYTES_MIN = 6 << 30
# Our own convention, the summary of Python's unittest, and the summary of vitest.
SKIP = re.compile(r"^\s*(SKIP: .*|OK \(.*skipped=\d+.*|Tests .*\d+ skipped.*)$", re.M)


def temporary_directory():
    """Tests create hundreds of database clusters. They kill processes, not the kernel, so a tmpfs hides no fault."""
    if "TMPDIR" not in os.environ and os.path.isdir(TMPFS):
        status = os.statvfs(TMPFS)
        if status.f_bavail * status.f_frsize > TMPFS_FREE_BYTES_MIN and not status.f_flag & os.ST_NOEXEC:
            return TMPFS
    return os.environ.get("TMPDIR", "/tmp")


def violations(directory):
    """The ledger violations that processes have recorded in DUJIANG_VIOLATIONS, as text. See the drill crate's violations.rs."""
    return "".join(file.read_text() for file in Path(directory).iterdir())


def first_skip(output):
    """The first line by which a test says that it has skipped itself, or None."""
    match = SKIP.search(output)
    return match and match[1]
