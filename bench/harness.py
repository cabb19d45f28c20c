"""What every benchmark program shares: cleanup after an interruption, progress messages, and the description of the machine."""

import os
import pathlib
import platform
import re
import signal
import subprocess
import sys
import tempfile
import time

CONTAINED = "DUJIANG_BENCH_CONTAINED"
# The shell is process 1, and reaps orphans. A killed PostgreSQL server leaves files in /dev/shm.
INIT = 'mount -t tmpfs tmpfs /dev/shm && mkdir -p "$TMPDIR" && "$@"; exit $?'


def contain():
    """Runs this program again in a PID namespace, and returns only there.

    However the program ends, the kernel then kills all that it started, including daemons. Its temporary files are removed too,
    except after SIGKILL. Without root, a signal only unwinds the stack.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    if CONTAINED in os.environ or os.geteuid() != 0:
        return

    command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--ipc", "--mount-proc", "--kill-child",
               "sh", "-c", INIT, "sh", sys.executable, *sys.argv]
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        os.chmod(directory, 0o1777)
        unshare = subprocess.Popen(command, env={**os.environ, CONTAINED: "1", "TMPDIR": directory}, start_new_session=True)
        try:
            sys.exit(unshare.wait())
        finally:
            if unshare.poll() is None:
                # Process 1 is reaped only after every other process of its namespace.
                subprocess.run(["pkill", "-KILL", "--parent", str(unshare.pid)], check=False)
                unshare.wait()


def machine():
    """Time, hardware and kernel of this run."""
    cpu = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    now = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
    return f"{now}, {os.cpu_count()} cores of {cpu.group(1) if cpu else platform.machine()}, Linux {platform.release()}"


def progress(text):
    """Prints progress to stderr."""
    print(text, file=sys.stderr, flush=True)
