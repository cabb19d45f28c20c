"""Measures telemetry overhead: peak transfer throughput with the collectors running and with them frozen.

One unit with a synchronous standby runs in two data centers. Frozen collectors catch up between rounds.
"""

import os
import signal
import subprocess
import time

from dujiang import PROMETHEUS
from ledger.bank import Bank

ACCOUNTS, CONNECTIONS = 100_000, 256
# Time for resumed collectors to catch up.
SETTLING_S = 1.5


def measure(rounds, seconds):
    """Transfers per second in each round, with and without telemetry."""
    found = {"with": [], "without": []}
    with Bank() as bank:
        bank.seed(ACCOUNTS)
        collectors = [pid for kind, pid in bank.processes() if kind.startswith(("telemetry", PROMETHEUS))]
        try:
            for number in range(rounds):
                for name in sorted(found, reverse=number % 2 == 0):
                    signal_all(collectors, signal.SIGSTOP if name == "without" else signal.SIGCONT)
                    time.sleep(SETTLING_S)
                    found[name].append(bank.load("transfers", CONNECTIONS, seconds)[0]["per_second"])

                    # An agent restarts a collector that stays frozen for two rounds.
                    if name == "without":
                        signal_all(collectors, signal.SIGCONT)
                        time.sleep(SETTLING_S)
        finally:
            signal_all(collectors, signal.SIGCONT)
    version = subprocess.run(["prometheus", "--version"], capture_output=True, text=True, check=True)
    return {**found, "collectors": len(collectors), "prometheus": (version.stdout + version.stderr).split(" (")[0]}


def signal_all(pids, what):
    for pid in pids:
        os.kill(pid, what)
