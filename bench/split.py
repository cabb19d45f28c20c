"""Measures how long a split takes, on the platform and under the load of `cutovers.py`. Needs root."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

from backup import UNIT, start_archiving, stop_archiving
from cutovers import load_until
from dujiang import timeline
from ledger.bank import Bank
from ledger.cpu import CpuTimer

ACCOUNTS = 100_000


def measure(probe):
    """The seconds until each event of the split, its write pause and the failed requests. See `cutovers.measure` for `probe`."""
    with Bank(example=True) as bank, ThreadPoolExecutor(1) as pool:
        stop_archiving(bank)  # Archiving the WAL of the seed would only prolong the preparation.
        bank.seed(3 * ACCOUNTS, settle=False)  # The unit owns a third of them.
        account = bank.account(UNIT)
        start_archiving(bank, "repository")
        backup = json.loads(bank.run("db", "backup", UNIT, "-o", "json"))["status"]["result"]
        bank.wait_healthy()

        operation = {}
        stop = threading.Event()
        load = pool.submit(load_until, bank, stop)
        try:
            with CpuTimer(bank.data) as timer:
                gap_ms, failed = probe(lambda: bank.writer(account, exclude=None),
                                       lambda: operation.update(json.loads(bank.run("unit", "split", UNIT, "-o", "json"))))
        finally:
            stop.set()

        return {"events": timeline(operation, "requested"), "pause_ms": round(gap_ms), "failed": failed + load.result(),
                "database_bytes": backup["bytes"], "rows": operation["status"]["result"]["rows_compared"],
                "cpu_seconds": {part: round(seconds) for part, seconds in timer.seconds.items()}}
