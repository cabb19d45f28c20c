"""Dujiang and its peers: how to start, load and stop each system."""

import pathlib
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
