"""Runs commands on the laptop, and waits for conditions."""

import json
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
COMMAND_TIMEOUT_S = 600
WAIT_TIMEOUT_S = 180
POLL_INTERVAL_S = 1


def run(*command, stdin="", check=True, timeout=COMMAND_TIMEOUT_S):
    """Returns standard output. Without `check`, the command may fail as long as it prints some."""
    command = [str(word) for word in command]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout)
    assert result.returncode == 0 or (result.stdout and not check), f"{' '.join(command)} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def operate(line):
    """Runs a line of shell, and shows it with its output as that appears."""
    print(f"laptop$ {line}", flush=True)
    subprocess.run(line, shell=True, stdin=subprocess.DEVNULL, check=True, timeout=COMMAND_TIMEOUT_S)


def query(*arguments, check=True):
    """The JSON output of `dujiang`."""
    return json.loads(run("dujiang", *arguments, "-o", "json", check=check))


def wait_for(description, observe, timeout=WAIT_TIMEOUT_S):
    """Returns the first observation that is true. One that fails is repeated, and a timeout reports the last."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if last := observe():
                return last
        except AssertionError as error:
            last = error

        assert time.monotonic() < deadline, f"timed out waiting for {description}: {last}"
        time.sleep(POLL_INTERVAL_S)
