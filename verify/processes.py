"""Runs a command with a time limit, and stops every process that the command has left.

Platforms and engines detach from their process group. This process therefore becomes a subreaper (see prctl(2)): the kernel
makes it the parent of every orphan, so all processes that a part has started remain its descendants.
"""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import time
from pathlib import Path

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
# Orphans stay zombies until the next poll, and tests wait for processes to disappear.
POLL_INTERVAL_S = 0.02
PROGRESS_INTERVAL_S = 60
# The time that processes get to remove their mounts, cgroups and shared memory after a signal.
GRACE_S = 20
# A line of /proc/PID/mounts for a disk that tests/lab/src/disk.rs has mounted.
PLATFORM_DISK = re.compile(r"^/dev/loop\d+ (\S+/dujiang-cluster-\S+) ", re.M)


class Interrupted(Exception):
    """The user has stopped the run."""


def prctl(option, value):
    if ctypes.CDLL(None, use_errno=True).prctl(option, ctypes.c_ulong(value), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl failed")


def descendants():
    """The IDs of all processes below this one."""
    children = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError):
            # The name in parentheses may contain any character. The state and the parent's ID follow it.
            parent = int(stat.read_bytes().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(int(stat.parent.name))

    found = list(children.get(os.getpid(), []))
    for pid in found:
        found += children.get(pid, [])
    return found


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def thaw_disks(pids):
    """Thaws the disks of the test platforms that these processes see. Writers on a frozen disk cannot even be killed.

    The fault injector freezes a loop device for some seconds. If the injector is interrupted meanwhile, the disk stays frozen.
    """
    for pid in pids:
        with contextlib.suppress(OSError):
            for mount_point in PLATFORM_DISK.findall(Path(f"/proc/{pid}/mounts").read_text()):
                # The command fails if the disk is not frozen. It runs for every process, because any process may exit meanwhile.
                subprocess.run(["fsfreeze", "--unfreeze", f"/proc/{pid}/root{mount_point}"], capture_output=True)


class Supervisor:
    """Handles SIGINT, SIGTERM and SIGHUP, and reaps all children. A process has at most one supervisor."""

    def __init__(self, directory):
        self._directory = directory
        self._running = None
        self.is_interrupted = False

        prctl(PR_SET_CHILD_SUBREAPER, 1)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._note_interruption)

    def _note_interruption(self, *_):
        self.is_interrupted = True

    def run(self, command, log=None, env=None, limit_s=float("inf"), is_cleanup=False):
        """Returns the command's exit status, or None if the command exceeded `limit_s`.

        The output is appended to the file `log`, or goes to the terminal. Raises Interrupted after a signal, unless `is_cleanup`.
        """
        return self.wait(self.start(command, log, env, is_cleanup=is_cleanup), log, limit_s, is_cleanup)

    def start(self, command, log, env, stdin=subprocess.DEVNULL, is_cleanup=False):
        """Starts a command, and returns its process for `wait`. The previous command must have ended."""
        if self.is_interrupted and not is_cleanup:
            raise Interrupted

        with open(log, "ab") if log else contextlib.nullcontext() as output:
            # Without a log, the command shares the terminal, where sudo may ask for a password.
            process = subprocess.Popen(
                command,
                cwd=self._directory,
                env=env,
                bufsize=0,
                stdin=stdin,
                stdout=output,
                stderr=output,
                start_new_session=bool(log),
                preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGINT),
            )
        self._running = process
        return process

    def wait(self, process, log, limit_s, is_cleanup=False, has_succeeded=lambda: False):
        """Waits for the process that was started last, and returns its status as `run` does.

        Returns 0 and leaves the process running as soon as `has_succeeded()` is true.
        """

        def is_cancelled():
            return self.is_interrupted and not is_cleanup

        def has_ended():
            return process.returncode is not None

        started_at = time.monotonic()
        while (remaining_s := limit_s - (time.monotonic() - started_at)) > 0:
            if self._wait(lambda: has_ended() or is_cancelled() or has_succeeded(), min(remaining_s, PROGRESS_INTERVAL_S)):
                break
            if log:
                print(f"    {(time.monotonic() - started_at) / 60:.0f} min: {last_line(log)}", flush=True)

        status = process.returncode
        if status is None and has_succeeded():
            status = 0
        elif status is None:
            # SIGINT comes first, because the scripts clean up as they do after Ctrl-C.
            send([-process.pid if log else process.pid], signal.SIGINT)
            self._wait(has_ended, GRACE_S)

        if is_cancelled():
            raise Interrupted
        return status

    def stop_descendants(self, patience_s=0):
        """Returns once no descendant is left. They get `patience_s` to end by themselves."""

        def are_gone():
            return not descendants()

        if self._wait(are_gone, patience_s):
            return

        # A process that a test has frozen handles SIGTERM only once it continues.
        send(descendants(), signal.SIGTERM)
        send(descendants(), signal.SIGCONT)
        thaw_disks(descendants())
        if self._wait(are_gone, GRACE_S):
            return

        def are_killed():
            send(descendants(), signal.SIGKILL)
            return are_gone()

        if not self._wait(are_killed, GRACE_S):
            print(f"warning: these processes cannot be killed: {descendants()}", flush=True)

    def _wait(self, condition, timeout_s):
        deadline = time.monotonic() + timeout_s
        while True:
            self._reap()
            if condition():
                return True
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_INTERVAL_S)

    def _reap(self):
        with contextlib.suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if self._running and child[0] == self._running.pid:
                    self._running.returncode = os.waitstatus_to_exitcode(child[1])


def last_line(log):
    lines = log.read_text(errors="replace").strip().splitlines()
    return lines[-1].strip()[:160] if lines else ""
