"""Measures a restore against bare pgBackRest. Needs root.

One unit with 100,000 accounts and a synchronous standby runs in two data centers.
"""

import json
import os
import pathlib
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from dujiang import READY_S
from ledger.bank import Bank

ACCOUNTS, CONNECTIONS, ROUND_S = 100_000, 256, 8
UNIT = "unit-1"
PG_BIN = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))


def measure(runs):
    """The seconds of each restore."""
    seconds = {"ours": [], "peer": []}
    with Bank() as bank:
        stop_archiving(bank)
        bank.seed(ACCOUNTS)
        repository = start_archiving(bank, "restores")
        bank.run("db", "backup", "--all")
        backup = json.loads(bank.run("db", "backup", UNIT, "--full", "-o", "json"))["status"]["result"]
        bank.load("transfers", CONNECTIONS, ROUND_S)
        bank.run("db", "verify", UNIT)
        for _ in range(runs):
            seconds["ours"].append(timed(lambda: bank.run("db", "restore", UNIT, "--name", "measured")))
            bank.run("db", "delete-copy", UNIT, "measured")
            seconds["peer"].append(bare_restore(bank, repository, [UNIT]))
    return {"restore_seconds": seconds, "database_bytes": backup["bytes"]}


def timed(action):
    started_at = time.monotonic()
    action()
    return time.monotonic() - started_at


def backup_status(bank, unit=UNIT):
    view = json.loads(bank.run("db", "list", "-o", "json"))[unit]
    return view["replicas"][view["home"]]["backups"]


def start_archiving(bank, name):
    """Uses an empty repository. Its first scheduled backup comes only after a round has ended."""
    path, document = bank.data.with_name(name), bank.data.with_name("repository.json")
    path.mkdir()
    document.write_text(json.dumps({"kind": "BackupRepository", "metadata": {"name": "default"}, "spec": {"path": str(path)}}))
    bank.run("apply", "-f", str(document))
    deadline = time.monotonic() + READY_S
    while not (backup_status(bank) or {}).get("series"):
        if time.monotonic() > deadline:
            raise TimeoutError(f"archiving did not start: {backup_status(bank)}")
        time.sleep(0.2)
    return path


def stop_archiving(bank):
    bank.run("delete", "backuprepository", "default")


def bare_restore(bank, repository, units, *options):
    """Seconds until the servers that pgBackRest restores concurrently all accept writes."""
    servers = [BareServer(bank, repository, unit) for unit in units]
    try:
        with ThreadPoolExecutor(len(servers)) as pool:
            return timed(lambda: list(pool.map(lambda server: server.restore(options), servers)))
    finally:
        for server in servers:
            server.remove()


class BareServer:
    """A unit's database, restored without the platform."""

    def __init__(self, bank, repository, unit):
        self._directory = directory = bank.data.with_name(f"bare-{unit}")
        directory.mkdir(0o700)
        shutil.chown(directory, "postgres")
        passphrase = json.loads((bank.data / "dc/chengdu-1/keyring.json").read_text())["passwords"][unit]["dujiang_backup"][0]["value"]
        options = {"STANZA": backup_status(bank, unit)["series"]["name"], "PG1_PATH": directory / "data", "REPO1_PATH": repository / unit,
                   "REPO1_CIPHER_TYPE": "aes-256-cbc", "REPO1_CIPHER_PASS": passphrase, "LOG_LEVEL_FILE": "off", "SPOOL_PATH": directory}
        self._environment = {"PATH": os.environ["PATH"], **{f"PGBACKREST_{name}": str(value) for name, value in options.items()}}

    def _run(self, *command, check=True):
        subprocess.run(command, user="postgres", env=self._environment, cwd=self._directory, check=check, stdout=subprocess.DEVNULL)

    def restore(self, options):
        """Returns when the server accepts writes."""
        self._run("pgbackrest", "--no-config", *options, "restore")
        settings = f"-c listen_addresses= -c unix_socket_directories={self._directory} -c hot_standby=off -c shared_buffers=512MB"
        self._run(PG_BIN / "pg_ctl", "start", "-D", "data", "-l", "log", "-o", settings)

        log = self._directory / "log"
        deadline = time.monotonic() + READY_S
        while "ready to accept connections" not in log.read_text():
            if time.monotonic() > deadline:
                raise TimeoutError(log.read_text())
            time.sleep(0.05)

    def remove(self):
        self._run(PG_BIN / "pg_ctl", "stop", "-D", "data", check=False)
        shutil.rmtree(self._directory)
