"""One unit whose data is four times its memory: transfers against pgbench, and then each routine operation once."""

import contextlib
import dataclasses
import time

from ..comparison import number
from ..systems import memory, wait_until
from ..systems.bank import SINGLE, Bank
from ..systems.dujiang import PATIENCE
from ..systems.postgres import ReplicatedPostgres
from ..systems.probe import sample_write_gap
from . import cutovers, ledger
from .cutovers import UNIT

DATA_PER_MEMORY = 4
# The smallest budget that a unit accepts. A small trial therefore has more than a quarter of its data.
MEMORY_MIB_MIN = 256
# A row of pgbench_accounts with its index entry.
PGBENCH_ACCOUNT_BYTES = 157
END_OF_DAY_S_MAX = 3600
COPY = "benchmark"


@contextlib.contextmanager
def start(size):
    memory.require_disk()
    with Bank(size.accounts, units=1) as bank, contextlib.ExitStack() as peers:
        data_bytes = bank.database_bytes()
        memory_mib = max(data_bytes // DATA_PER_MEMORY // memory.MIB, MEMORY_MIB_MIN)
        bank.set_memory(UNIT, memory_mib)

        # The peer has as many bytes and as much memory, and so more accounts.
        postgres = peers.enter_context(ReplicatedPostgres(bank.settings(), data_bytes // PGBENCH_ACCOUNT_BYTES, memory_mib))
        for data in [*bank.data.glob(f"dc/*/units/{UNIT}/pgdata"), *postgres.directories()]:
            memory.start_cold(data, memory_mib)

        def operate():
            # The restore and the split need the peer's disk space.
            peers.close()
            return _operate(bank, size)

        ours, peer = ledger.sides(bank, postgres, SINGLE, size)
        limit = f" and {memory_mib:,} MiB of memory"
        yield dataclasses.replace(ours, data=ours.data + limit, afterwards=operate), dataclasses.replace(peer, data=peer.data + limit)


def _operate(bank, size):
    """Yields a note for each operation."""
    account = bank.account(UNIT)

    rate = cutovers.MOVE_LOAD * bank.sample_transfers(SINGLE, size.seconds).value
    for _ in range(2):
        move = cutovers.sample_loaded_move(bank, account, rate)
        yield f"Move at {rate:.0f} transfers per second: write gap {number(move.value)} s, {move.failed_requests} failed writes"

    def measure(title, operation):
        bank.wait_healthy()
        started_at = time.monotonic()
        gap = sample_write_gap(bank.writer(account), operation, bank.data)
        return f"{title}: {time.monotonic() - started_at:.0f} s, write gap {number(gap.value)} s, {gap.failed_requests} failed writes"

    yield measure("End of day", lambda: _close_day(bank, account))
    yield measure("Full backup", lambda: bank.run("db", "backup", UNIT, "--full", *PATIENCE))
    yield measure("Restore into a copy", lambda: bank.run("db", "restore", UNIT, "--name", COPY, *PATIENCE))
    bank.run("db", "delete-copy", UNIT, COPY)
    yield measure("Split", lambda: bank.run("unit", "split", UNIT, *PATIENCE))


def _close_day(bank, account):
    path = f"/v1/accounts/{account}/business-day"
    bank.request("POST", f"{path}/cut-off", {"day": bank.request("GET", path)["open"]})
    wait_until("the business day is closed", lambda: "closing" not in bank.request("GET", path), END_OF_DAY_S_MAX, interval_s=1)
