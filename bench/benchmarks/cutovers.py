"""The write gap when a unit changes its primary: after a failure, in a planned move, and in a major upgrade."""

import contextlib
import signal

from .. import ROOT, Unsupported
from ..cpu import CpuTimer
from ..harness import Side
from ..systems import postgres_bin, signal_all, wait_until
from ..systems.bank import SINGLE, Bank
from ..systems.patroni import Patroni
from ..systems.pgbackrest import BareServer
from ..systems.probe import sample_write_gap

UNIT = "unit-1"
# The fraction of its own peak that each system carries during a loaded move.
MOVE_LOAD = 0.5
# Transfers per second during an upgrade.
UPGRADE_LOAD = 300
# `scripts/install-deps databases` installs these.
NEW_VERSION = "18.6"
NEW_BIN = ROOT / f"target/tools/postgresql-{NEW_VERSION}/bin"
NEW_PGBACKREST = ROOT / "target/tools/pgbackrest/usr/bin/pgbackrest"
# The platform restricts this function, which has had another signature since PostgreSQL 17. pg_upgrade would fail to
# restore the privileges on the old signature.
RESET_PRIVILEGES = "UPDATE pg_proc SET proacl = NULL WHERE proname = 'pg_logical_emit_message'"


@contextlib.contextmanager
def failover(size, is_silent=False):
    """Kills all processes of the primary's data center or node, and starts them again after the sample.

    If `is_silent`, the processes are stopped instead, so that their connections stay open as after a power loss.
    """
    with Bank(size.accounts) as bank, Patroni(size.accounts) as patroni:
        account = bank.account(UNIT)

        def sample(system, place, writer, directory):
            def fail():
                if is_silent:
                    signal_all(system.processes(place), signal.SIGSTOP)
                else:
                    system.kill(place)

            gap = sample_write_gap(writer, fail, directory, event_kills=True)
            system.kill(place)
            # A stopped helper, such as an archiver, does not notice the end of its parent.
            signal_all(system.processes(place), signal.SIGKILL)
            wait_until("the processes have ended", lambda: not system.processes(place))
            return gap

        def sample_ours():
            home = bank.home(UNIT)
            gap = sample(bank, home, bank.writer(account, exclude=home), bank.data)
            bank.revive(home)
            bank.wait_healthy()
            return gap

        def sample_peer():
            node = patroni.primary_node()
            gap = sample(patroni, node, patroni.writer, patroni.directory)
            patroni.start_node(node)
            patroni.wait_healthy()
            return gap

        yield _against_patroni(bank, sample_ours, patroni, sample_peer)


@contextlib.contextmanager
def loaded_move(size):
    with Bank(size.accounts) as bank, Patroni(size.accounts) as patroni:
        # The first run warms up. The higher peak gives the heavier load.
        our_rate = MOVE_LOAD * max(bank.sample_transfers(SINGLE, size.seconds).value for _ in range(2))
        peer_rate = MOVE_LOAD * max(patroni.tpcb_peak(size.seconds) for _ in range(2))
        print(f"load per second: Dujiang {our_rate:.0f}, Patroni {peer_rate:.0f}", flush=True)
        account = bank.account(UNIT)

        # A system carries its load only during its own samples.
        def sample_ours():
            return sample_loaded_move(bank, account, our_rate)

        def sample_peer():
            patroni.wait_healthy()
            with patroni.background_load(peer_rate):
                return sample_write_gap(patroni.writer, patroni.switchover, patroni.directory)

        yield _against_patroni(bank, sample_ours, patroni, sample_peer)


def _against_patroni(bank, sample_ours, patroni, sample_peer):
    with patroni.running():
        peer_data = patroni.pgbench.data()
    return Side("Dujiang", bank.describe_data(), sample_ours, bank.running), Side("Patroni", peer_data, sample_peer, patroni.running)


def sample_loaded_move(bank, account, rate):
    """Moves the unit of `account` to the other data center in Chengdu, while the bank carries `rate` transfers per second."""
    bank.wait_healthy()
    target = "chengdu-2" if bank.home(UNIT) == "chengdu-1" else "chengdu-1"
    move = ("move", UNIT, "--to", target)
    with bank.background_load(rate):
        bank.wait_until_accepted(*move)
        return sample_write_gap(bank.writer(account), lambda: print(bank.run(*move), flush=True), bank.data)


@contextlib.contextmanager
def major_upgrade(size):
    """Each of our samples is rolled back. Only the warm-up copies the data; later upgrades find the new database in step."""
    if not (NEW_BIN.exists() and NEW_PGBACKREST.exists()):
        raise Unsupported(f"PostgreSQL {NEW_VERSION} or its pgBackRest is missing; run `scripts/install-deps databases`")

    environment = {"DUJIANG_PG_PATH": str(NEW_BIN), "DUJIANG_PGBACKREST": str(NEW_PGBACKREST)}
    with Bank(size.accounts, environment) as bank, BareServer(bank, "original") as original:
        account = bank.account(UNIT)
        bank.run("db", "backup", UNIT)
        original.restore(original.backups_of(UNIT), NEW_PGBACKREST)
        _prepare_for_pg_upgrade(original)

        def upgrade():
            bank.run("db", "upgrade", UNIT, "--to", NEW_VERSION)

        def roll_back():
            bank.wait_healthy()
            bank.run("db", "upgrade", "rollback", UNIT)
            bank.wait_healthy()

        def sample_ours():
            with bank.background_load(UPGRADE_LOAD):
                sample = sample_write_gap(bank.writer(account), upgrade, bank.data)
            roll_back()
            return sample

        # The warm-up has no load, because a load more than doubles the time of the copy.
        upgrade()
        roll_back()

        data = bank.describe_data(UNIT)
        yield Side("Dujiang", data, sample_ours, bank.running), Side("pg_upgrade --link", data, lambda: _sample_pg_upgrade(bank, original))


def _prepare_for_pg_upgrade(server):
    """Stops a restored server, and removes the restrictions of the platform that pg_upgrade cannot handle."""
    pg_ctl = postgres_bin() / "pg_ctl"
    server.run(pg_ctl, "stop", "-D", "data")
    (server.directory / "data/pg_hba.conf").write_text("local all all trust\n")

    server.run(pg_ctl, "start", "-D", "data", "-l", "log", "-o", f"{server.options} -c port=5432")
    server.run(postgres_bin() / "psql", "-h", server.directory, "-U", "dujiang", "-d", "bank", "-c", RESET_PRIVILEGES)
    server.run(pg_ctl, "stop", "-D", "data")


def _sample_pg_upgrade(bank, original):
    """Seconds from the shutdown of the old server until the new one accepts writes, without standbys or statistics."""
    old_bin = postgres_bin()
    with BareServer(bank, "upgraded") as server:
        server.run("cp", "-a", original.directory / "data", "old")
        server.run(NEW_BIN / "initdb", "-D", "new", "-U", "dujiang", "-A", "trust", "--wal-segsize=4", "--no-locale", "--encoding=UTF8")
        server.run("sync", "--file-system", ".")
        server.run(old_bin / "pg_ctl", "start", "-D", "old", "-l", "log", "-o", server.options)

        with CpuTimer(server.directory) as timer:
            server.run(old_bin / "pg_ctl", "stop", "-D", "old")
            server.run(NEW_BIN / "pg_upgrade", "--link", "-U", "dujiang", "-b", old_bin, "-d", "old", "-D", "new")
            server.run(NEW_BIN / "pg_ctl", "start", "-D", "new", "-l", "log", "-o", server.options)
        server.run(NEW_BIN / "pg_ctl", "stop", "-D", "new")

    return timer.sample(timer.elapsed_s, 1)
