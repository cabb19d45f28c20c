"""What every test run needs, with or without nextest: a temporary directory, and the detection of violations and skips."""

import os
import re
from pathlib import Path

TMPFS = "/dev/shm"
TMPFS_FREE_BYTES_MIN = 6 << 30
# Our own convention, two summaries of Python's unittest, and the summary of vitest.
SKIP = re.compile(r"^\s*(SKIP: .*|OK \(.*skipped=\d+.*|Ran 0 tests .*|Tests .*\d+ skipped.*)$", re.M)
# Variables that change the compiled code.
COMPILER_OVERRIDE = re.compile(r".*RUSTFLAGS|CARGO_PROFILE_.*|CARGO_BUILD_TARGET|CFLAGS|NODE_ENV")
# Variables that change the work of a test, or what a test accepts. DUJIANG_CARDDEMO only locates data.
TEST_OVERRIDE = re.compile(
    r"DUJIANG_(?!CARDDEMO$).*|PROPTEST_.*|NEXTEST_.*|PYTHONOPTIMIZE|CONSOLE_DIST|GUIDE_ENGINE|SEED|UPDATE"
)
# Through these variables, `make verify` would pass its options, such as --ignore-errors, to the Make that builds the programs.
# Make also exports ARCH from its command line, but the parts run on this machine.
MAKE_OPTIONS = ["MAKEFLAGS", "GNUMAKEFLAGS", "MAKEOVERRIDES", "MAKELEVEL", "ARCH"]


def remove_overrides():
    """Removes the overrides from this process, and returns their names. A part sets its own variables in parts.toml."""
    names = sorted(name for name in os.environ if COMPILER_OVERRIDE.fullmatch(name) or TEST_OVERRIDE.fullmatch(name))
    for name in names + MAKE_OPTIONS:
        os.environ.pop(name, None)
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
