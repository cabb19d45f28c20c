"""One unit whose data is four times its memory: transfers against pgbench, and then each routine operation once."""

import contextlib
import dataclasses
import shutil
import statistics
import time
import traceback
import urllib.error

from ..comparison import number
from ..systems import memory, wait_until
from ..systems.bank import SINGLE, Bank
from ..systems.dujiang import DATA_CENTERS, PATIENCE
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
# The disk space that a split needs, as a multiple of the unit's data: three new replicas with their WAL, a backup and the archive.
SPLIT_SPACE_FACTOR = 4.5


@contextlib.contextmanager
def start(size):
    memory.require_disk()
    # No failover is measured here. The example's own profile keeps a stall of the shared disk from causing one.
    with Bank(size.accounts, units=1, timing="patient") as bank, contextlib.ExitStack() as peers:
        data_bytes = bank.database_bytes()
        memory_mib = max(data_bytes // DATA_PER_MEMORY // memory.MIB, MEMORY_MIB_MIN)
        _progress(bank, f"limiting {data_bytes / 1e6:,.0f} MB of data to {memory_mib} MiB of memory")
        bank.set_memory(UNIT, memory_mib)

        # The peer has as many bytes and as much memory, and so more accounts.
        _progress(bank, "loading the peer")
        postgres = peers.enter_context(ReplicatedPostgres(bank.settings(), data_bytes // PGBENCH_ACCOUNT_BYTES, memory_mib))

        @contextlib.contextmanager
        def cold(system, directories):
            """A restarted server has a new cgroup, in which the pages from its previous turn would not count."""
            with system.running():
                for data in directories:
                    memory.require_limit(data, memory_mib)
                    memory.start_cold(data)
                yield

        for data in postgres.directories():
            memory.start_cold(data)

        _progress(bank, "calibrating the peer")
        ours, peer = ledger.sides(bank, postgres, SINGLE, size)
        rates = []

        def sample():
            result = ours.sample()
            rates.append(result.value)
            return result

        def operate():
            # The restore and the split need the peer's disk space.
            _progress(bank, "removing the peer")
            peers.close()
            return _operate(bank, cutovers.MOVE_LOAD * statistics.median(rates[-size.rounds:]))

        replicas = [bank.data / "dc" / dc / "units" / UNIT / "pgdata" for dc in DATA_CENTERS]
        limit = f" and {memory_mib:,} MiB of memory"
        yield (
            dataclasses.replace(ours, data=ours.data + limit, sample=sample, running=lambda: cold(bank, replicas), afterwards=operate),
            dataclasses.replace(peer, data=peer.data + limit, running=lambda: cold(postgres, postgres.directories())),
        )


def _progress(bank, text):
    print(f"{time.strftime('%T')} {text}; {shutil.disk_usage(bank.data).free / 1e9:.1f} GB of disk are free", flush=True)


def _operate(bank, rate):
    """Yields a note for each operation. The set-up is expensive, so a failure is raised only after the remaining operations."""
    account = bank.account(UNIT)

    def move():
        gap = cutovers.sample_loaded_move(bank, account, rate)
        return f"write gap {number(gap.value)} s, {gap.failed_requests} failed writes"

    def measure(operation):
        bank.wait_healthy()
        started_at = time.monotonic()
        gap = sample_write_gap(bank.writer(account), operation, bank.data)
        return f"{time.monotonic() - started_at:.0f} s, write gap {number(gap.value)} s, {gap.failed_requests} failed writes"

    def measure_command(*arguments):
        return measure(lambda: print(bank.run(*arguments, *PATIENCE), flush=True))

    def restore():
        result = measure_command("db", "restore", UNIT, "--name", COPY)
        bank.run("db", "delete-copy", UNIT, COPY)
        return result

    def split():
        data_bytes = bank.database_bytes()
        replicas = len(DATA_CENTERS)
        if shutil.disk_usage(bank.data).free < SPLIT_SPACE_FACTOR * data_bytes:
            # The standby in the other region acknowledges the commits, and must stay.
            bank.remove_replica(UNIT, next(dc for dc in DATA_CENTERS if dc != bank.home(UNIT)))
            replicas -= 1
            _progress(bank, f"the disk is too small, so the split has {replicas} replicas")
        return f"{measure_command('unit', 'split', UNIT)}, with {data_bytes / 1e6:,.0f} MB and {replicas} replicas"

    operations = {
        f"Move at {rate:.0f} transfers per second": move,
        f"Second move at {rate:.0f} transfers per second": move,
        "End of day": lambda: measure(lambda: close_day(bank, account)),
        "Full backup": lambda: measure_command("db", "backup", UNIT, "--full"),
        "Restore into a copy": restore,
        "Split": split,
    }
    failed = []
    for title, operation in operations.items():
        _progress(bank, title)
        try:
            yield f"{title}: {operation()}"
        except (RuntimeError, OSError):
            traceback.print_exc()
            failed.append(title)

    _progress(bank, "the operations have ended")
    if failed:
        raise RuntimeError(f"these operations failed: {', '.join(failed)}")


def close_day(bank, account, interval_s=1):
    path = f"/v1/accounts/{account}/business-day"
    day = bank.request("GET", path)["open"]
    bank.request("POST", f"{path}/cut-off", {"day": day})
    steps = set()

    def is_closed():
        try:
            state = bank.request("GET", path)
        except urllib.error.HTTPError as error:
            print(f"cannot read the business day: {error}", flush=True)
            return False

        if "set_aside" in state:
            raise RuntimeError(f"the end of day has skipped accounts, such as {state['set_aside'][0]}")
        if "closing" in state and (step := state["closing"]["step"]) not in steps:
            steps.add(step)
            _progress(bank, f"the end of day is at the step {step}")
        return state.get("closed") == day

    wait_until("the business day is closed", is_closed, END_OF_DAY_S_MAX, interval_s)
