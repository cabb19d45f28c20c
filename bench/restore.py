"""Measures `app restore` of the example bank's three units against bare pgBackRest. Needs root.

Both replay the WAL of a round of transfers, to a time at which transfers between units are in transit.
"""

import datetime
import json
import time
from concurrent.futures import ThreadPoolExecutor

from backup import bare_restore, start_archiving, stop_archiving
from dujiang import timeline
from ledger.bank import ShippedBank

UNITS = ["unit-1", "unit-2", "unit-3"]
ACCOUNTS, CONNECTIONS = 200_000, 256
# The duration of the load whose transfers are kept, and of that whose transfers are discarded.
KEPT_S, DISCARDED_S = 12, 3
PEER_RUNS = 2
# A reconciliation examines the minute before the restored time, in which no real bank has its whole history.
SEED_AGE_S = 60


def measure():
    """The seconds from the approval until each event of the restore, and those of the baseline's runs."""
    with ShippedBank(len(UNITS)) as bank:
        stop_archiving(bank)  # Archiving the WAL of the seed would only prolong the preparation.
        bank.seed(ACCOUNTS, settle=False)
        load_at = time.monotonic() + SEED_AGE_S - KEPT_S
        repository = start_archiving(bank, "repository")
        size = back_up(bank)
        time.sleep(max(load_at - time.monotonic(), 0))

        bank.load("transfers", CONNECTIONS, KEPT_S)
        target = datetime.datetime.now(datetime.timezone.utc)
        bank.transfers("transfers", CONNECTIONS, DISCARDED_S)
        back_up(bank)  # Returns when all WAL is archived. Neither side can use this later backup.

        options = ["--type=time", f"--target={target:%Y-%m-%d %H:%M:%S.%f}+00", "--target-action=promote"]
        peer = [round(bare_restore(bank, repository, UNITS, *options), 1) for _ in range(PEER_RUNS)]
        return {"events": timeline(restore(bank, target), "approved"), "peer_seconds": peer, "database_bytes": size}


def back_up(bank):
    """Backs up all units, and returns their size in bytes."""
    with ThreadPoolExecutor(len(UNITS)) as pool:
        operations = pool.map(lambda unit: json.loads(bank.run("db", "backup", unit, "-o", "json")), UNITS)
        return sum(operation["status"]["result"]["bytes"] for operation in operations)


def restore(bank, target):
    """Requests and approves a restore, and returns the finished operation."""
    approver = str(bank.data.with_name("wang.pem"))
    bank.run("operator", "create", "wang", "--out", approver)
    name = json.loads(bank.run("app", "restore", "bank", "--to", target.isoformat(), "-o", "json"))["metadata"]["name"]
    bank.run("approve", name, "--yes", "--identity", approver)
    bank.run("operation", "watch", name)
    return json.loads(bank.run("get", "operation", name, "-o", "json"))
