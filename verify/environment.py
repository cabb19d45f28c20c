"""What every test run needs, with or without nextest: a temporary directory, and the detection of violations and skips."""

import os
import re
from pathlib import Path

TMPFS = "/dev/shm"
TMPFS_FREE_BYTES_MIN = 6 << 30
# Our own convention, two summaries of Python's unittest, and the summary of vitest.
SKIP = re.compile(r"^\s*(SKIP: .*|OK \(.*skipped=\d+.*|Ran 0 tests .*|Tests .*\d+ skipped.*)$", re.M)
# Variables that change the compiled code, the work of a test, or what a test accepts. DUJIANG_CARDDEMO only locates data.
OVERRIDE = re.compile(r"DUJIANG_(?!CARDDEMO$).*|.*RUSTFLAGS|CARGO_PROFILE_.*|PROPTEST_.*|NEXTEST_.*|PREVIOUS_PACKAGE|SEED|UPDATE")


def remove_overrides():
    """Removes such variables from this process, and returns their names. A part sets its own variables in parts.toml."""
    names = sorted(filter(OVERRIDE.fullmatch, os.environ))
    for name in names:
        del os.environ[name]
    return names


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
