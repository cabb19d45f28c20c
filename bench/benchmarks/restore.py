"""`db restore` against bare pgBackRest. Both restore the same encrypted backup, and replay the WAL of a round of transfers."""

import contextlib

from ..cpu import CpuTimer
from ..harness import Side
from ..systems.bank import SINGLE, Bank
from ..systems.pgbackrest import BareServer

UNIT = "unit-1"


@contextlib.contextmanager
def restore(size):
    with Bank(size.accounts) as bank:
        bank.run("db", "backup", UNIT, "--full")
        bank.sample_transfers(SINGLE, size.seconds)
        # Every sample must replay all WAL of the transfers.
        bank.wait_for_archive()

        def sample_ours():
            with CpuTimer(bank.data) as timer:
                bank.run("db", "restore", UNIT, "--name", "measured")
            bank.run("db", "delete-copy", UNIT, "measured")
            return timer.sample(timer.elapsed_s, 1)

        def sample_peer():
            with BareServer(bank, "bare") as server:
                backups = server.backups_of(UNIT)
                with CpuTimer(server.directory) as timer:
                    server.restore(backups)
            return timer.sample(timer.elapsed_s, 1)

        data = bank.describe_data(UNIT)
        yield Side("Dujiang", data, sample_ours), Side("pgBackRest", data, sample_peer)
