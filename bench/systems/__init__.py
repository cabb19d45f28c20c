"""Dujiang and its peers: how to start, load and stop each system."""

import contextlib
import os
import pathlib
import subprocess
import time

# The longest wait for a system to start or to become healthy again, on two busy cores.
READY_S = 120


def postgres_bin():
    """The directory of Debian's latest PostgreSQL, which the platform uses too."""
    return max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))


def wait_until(description, condition, timeout_s=READY_S, interval_s=0.1):
    """Polls until `condition` returns a true value. Raises TimeoutError with `description`, such as "the server starts"."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout_s} s until {description}")
        time.sleep(interval_s)


def processes_in(directory: pathlib.Path) -> list[int]:
    """The IDs of the processes that name `directory` in their working directory or their arguments."""
    found = []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process has exited.
            if str(directory) in os.readlink(process / "cwd") + (process / "cmdline").read_text(errors="replace"):
                found.append(int(process.name))
    return found


def self_signed(directory: pathlib.Path) -> pathlib.Path:
    """Writes a new key and its certificate into one file, which is a peer's identity and also its CA. Returns the file."""
    identity = directory / "identity.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=peer"]
    subprocess.run([*command, "-keyout", identity, "-out", identity], check=True, capture_output=True)
    return identity


def signal_all(pids: list[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
