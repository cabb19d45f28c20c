"""Runs consecutive rows of the fault matrix in one process of the fault injector, so that the rows can share a platform.

The first row is an argument of `chaos`. If that row has passed and its platform can serve another row, `chaos` prints PROMPT
and reads the name of the next row from its standard input. Otherwise `chaos` exits, and its exit status is the row's status.
"""

import contextlib
import subprocess

from .processes import GRACE_S

# The same text is in tests/lab/src/bin/chaos.rs.
PROMPT = b"the row has passed; waiting for the name of the next row\n"


class Injector:
    """One process of `chaos`. The directory `scratch` holds the output of the process, and must outlive the process."""

    def __init__(self, supervisor, program, env, scratch):
        self._supervisor = supervisor
        self._program = program
        self._env = env
        self._output = scratch / "output"
        self._copied_bytes = 0
        self._process = None
        self._first_part = None

        self.scratch = scratch
        self.is_waiting = False

    def accepts(self, part):
        """Whether the part can run next. A process keeps the arguments and the environment of its first row."""
        first = self._first_part
        return self.is_waiting and part.kind == "rows" and (part.arguments, part.env) == (first.arguments, first.env)

    def run(self, part, log, limit_s):
        """Runs a row, and appends its output to the file `log`. Returns the row's status as `Supervisor.run` does."""
        self.is_waiting = False
        if self._process:
            # If the process has died, its exit status fails the row.
            with contextlib.suppress(BrokenPipeError):
                self._process.stdin.write(f"{part.subject}\n".encode())
        else:
            command = [self._program, "--row", part.subject, "--more-rows", *part.arguments]
            self._process = self._supervisor.start(command, self._output, self._env, stdin=subprocess.PIPE)
            self._first_part = part

        def has_prompted():
            if self._copy_output(log):
                self.is_waiting = PROMPT in log.read_bytes()
            return self.is_waiting

        try:
            return self._supervisor.wait(self._process, log, limit_s, has_succeeded=has_prompted)
        finally:
            self._copy_output(log)

    def stop(self):
        """Closes the standard input, so that a waiting process removes its platform and exits."""
        if not self._process:
            return

        self._process.stdin.close()
        if self.is_waiting:
            self.is_waiting = False
            self._supervisor.wait(self._process, self._output, GRACE_S, is_cleanup=True)

    def _copy_output(self, log):
        """Appends the new output to `log`. Returns whether there was any."""
        with open(self._output, "rb") as output:
            output.seek(self._copied_bytes)
            new = output.read()

        if new:
            self._copied_bytes += len(new)
            with open(log, "ab") as file:
                file.write(new)
        return bool(new)
