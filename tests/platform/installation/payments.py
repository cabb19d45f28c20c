"""Sends payments from the laptop, and verifies them. One journal covers all phases."""

import json
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path

from commands import COMMAND_TIMEOUT_S, run, wait_for

JOURNAL = Path("journal.jsonl")
UNITS = ["unit-1", "unit-2"]
# Six hosts with unoptimized binaries may share two cores.
RATE = 3
ACCOUNTS = 10


class Payments:
    """A load for the duration of a context. Every unit acknowledges some before it is entered."""

    def __init__(self, *options):
        self._options = options
        self.run = None
        self.total = None

    def __enter__(self):
        JOURNAL.touch()
        command = ["dujiang-bank-tools", "load", "--rate", RATE, "--accounts", ACCOUNTS, "--journal", JOURNAL, "-o", "json", *self._options]
        with open("load.log", "w") as log:
            self._process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], stdout=subprocess.PIPE, stderr=log)

        wait_for("the accounts", lambda: self._check_running() and "started" in Path("load.log").read_text())
        self.wait()
        return self

    def __exit__(self, error, *_):
        if error:
            self._process.kill()
            return

        self.stop_sending()
        summary, _ = self._process.communicate(timeout=COMMAND_TIMEOUT_S)
        assert self._process.returncode == 0, Path("load.log").read_text()
        self.run = json.loads(summary)["run"]
        self.total = json.loads(summary)["total"]
        print(f"payments: {self.total}", flush=True)

    def _check_running(self):
        if self._process.poll() is not None:
            raise RuntimeError(f"the load has ended: {Path('load.log').read_text()}")
        return True

    def stop_sending(self):
        """Payments in flight are still retried."""
        self._process.send_signal(signal.SIGINT)

    def wait(self, units=UNITS, count=3):
        """Waits until each unit has acknowledged writes that were first sent after this call."""
        since_us = time.monotonic_ns() // 1000
        wait_for(f"payments in {units}", lambda: self._check_running() and all(acknowledged_since(since_us)[unit] >= count for unit in units))


def events(name):
    """The journal's lines of one kind. Its last line may be incomplete."""
    lines = map(json.loads, filter(None, JOURNAL.read_text().split("\n")[:-1]))
    return [line for line in lines if line["event"] == name]


def acknowledged():
    """The unit of each acknowledged idempotency key."""
    return {line["key"]: line["unit"] for line in events("ended") if line["outcome"]["name"] == "acknowledged"}


def acknowledged_since(since_us):
    units = acknowledged()
    return Counter(units.get(line["key"]) for line in events("sent") if line.get("write") and line["attempt"] == 1 and line["at_us"] > since_us)


def abandoned(run_id):
    """The payments of one load whose last attempt got no final response."""
    last = {line["key"]: line["outcome"] for line in events("ended") if line["key"].startswith(run_id)}
    return [key for key, outcome in last.items() if outcome["name"] == "unknown" or outcome.get("transient")]


def verify():
    """Checks the ledger against every response so far."""
    report = json.loads(run("dujiang-bank-tools", "verify", "--journal", JOURNAL, "-o", "json"))
    print(f"verified: {report['journal']}", flush=True)
    assert report["journal"]["acknowledged"] > 0 and report["backlog"] == 0, report
