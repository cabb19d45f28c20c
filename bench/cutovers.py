"""Measures the write pause of upgrades, a rollback and a split under payment load, beside a planned move and `pg_upgrade --link`.

The example platform runs with backups and telemetry. All accounts and all load are in unit-1. Needs root.
"""

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from backup import PG_BIN, timed
from dujiang import ROOT
from ledger.bank import Bank

TOOLS = ROOT / "target/tools"
NEW_BIN = TOOLS / "postgresql-18.6/bin"
RATE, CONNECTIONS, ROUND_S = 300, 64, 3
# Each command with the name of its measurement. The major upgrade is to 18.4, so that a minor one can follow.
CUTOVERS = [
    ("move", ["move", "unit-1", "--to", "chengdu-2"]),
    ("move", ["move", "unit-1", "--to", "chengdu-1"]),
    ("major upgrade", ["db", "upgrade", "unit-1", "--to", "18.4"]),
    ("rollback", ["db", "upgrade", "rollback", "unit-1"]),
    ("major upgrade", ["db", "upgrade", "unit-1", "--to", "18.4"]),
    (None, ["db", "upgrade", "finalize", "unit-1"]),
    ("minor upgrade", ["db", "upgrade", "unit-1", "--to", "18.6"]),
    ("split", ["unit", "split", "unit-1"]),
]


def measure(accounts, probe):
    """The write pauses in milliseconds by cutover, the failed requests, and the downtime of `pg_upgrade --link`.

    `probe(writer, event)` returns the longest gap between writes and the failed writes during `event`.
    """
    subprocess.run([ROOT / "scripts/install-deps", "databases"], check=True)
    os.environ.update(DUJIANG_PG_PATH=f"{TOOLS}/postgresql-18.4/bin:{NEW_BIN}", DUJIANG_PGBACKREST=f"{TOOLS}/pgbackrest/usr/bin/pgbackrest")
    pauses, seconds, failed = {}, {}, 0
    with Bank(example=True) as bank, ThreadPoolExecutor(1) as pool:
        bank.seed(3 * accounts, settle=False)  # The unit owns a third of them.
        account = bank.account("unit-1")
        bank.run("db", "backup", "unit-1")
        bank.run("db", "restore", "unit-1", "--name", "peer", "--dc", "chengdu-1")
        for name, command in CUTOVERS:
            bank.wait_healthy()
            stop, started_at = threading.Event(), time.monotonic()
            load = pool.submit(load_until, bank, stop)
            try:
                gap_ms, failures = probe(lambda: bank.writer(account, exclude=None), lambda: bank.run(*command))
            finally:
                stop.set()
            failed += failures + load.result()
            if name:
                pauses.setdefault(name, []).append(round(gap_ms))
                seconds.setdefault(name, []).append(round(time.monotonic() - started_at))
                print(f"  {accounts} accounts, {name}: {gap_ms:.0f} ms", file=sys.stderr)
        size = max(it["bytes"] for view in json.loads(bank.run("db", "list", "-o", "json")).values() for it in view["replicas"].values())
        bank.run("down")
        link_ms = 1000 * pg_upgrade(bank.data / "dc/chengdu-1/units/unit-1-shadow/copies/peer/pgdata", bank.data.with_name("link"))
    return {"pause_ms": pauses, "seconds": seconds, "failed": failed, "pg_upgrade_ms": round(link_ms), "database_bytes": size}


def load_until(bank, stop):
    """Sends transfers at a fixed rate, and returns the number that failed."""
    failed = 0
    while not stop.is_set():
        failed += bank.load("transfers", CONNECTIONS, ROUND_S, RATE)[0]["failed"]
    return failed


def pg_upgrade(data, directory):
    """Seconds from the shutdown of the old server until the new one accepts writes, without standbys or statistics."""
    directory.mkdir(0o700)
    shutil.chown(directory, "postgres")
    data.rename(directory / "old")
    (directory / "old/standby.signal").unlink(missing_ok=True)
    (directory / "old/pg_hba.conf").write_text("local all all trust\n")
    options = f"-c listen_addresses= -c unix_socket_directories={directory}"

    def run(*command):
        subprocess.run(command, user="postgres", cwd=directory, check=True, stdout=subprocess.DEVNULL)

    def upgrade():
        run(PG_BIN / "pg_ctl", "stop", "-D", "old")
        run(NEW_BIN / "pg_upgrade", "--link", "-U", "dujiang", "-b", PG_BIN, "-d", "old", "-D", "new")
        run(NEW_BIN / "pg_ctl", "start", "-D", "new", "-l", "log", "-o", options)

    run(NEW_BIN / "initdb", "-D", "new", "-U", "dujiang", "-A", "trust", "--wal-segsize=4", "--no-locale", "--encoding=UTF8")
    run(PG_BIN / "pg_ctl", "start", "-D", "old", "-l", "log", "-o", options)
    elapsed = timed(upgrade)
    run(NEW_BIN / "pg_ctl", "stop", "-D", "new")
    return elapsed
