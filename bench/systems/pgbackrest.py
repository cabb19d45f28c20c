"""The peer for upgrades: a unit's database that pgBackRest restores without the platform."""

import json
import os
import shutil
import subprocess
import time

from . import READY_S, postgres_bin


class BareServer:
    """A server in a new directory, which is stopped and removed when the context exits."""

    def __init__(self, platform, name):
        self._platform = platform
        self.directory = platform.directory / name
        self.options = f"-c listen_addresses= -c unix_socket_directories={self.directory}"

    def __enter__(self):
        self.directory.mkdir(0o700)
        shutil.chown(self.directory, "postgres")
        return self

    def __exit__(self, *_):
        for lock_file in self.directory.glob("*/postmaster.pid"):
            # Both major versions shut down on the same signal.
            self.run(postgres_bin() / "pg_ctl", "stop", "-D", lock_file.parent)
        shutil.rmtree(self.directory)

    def run(self, *command, environment=None):
        """Runs a command as the user postgres, in the server's directory."""
        variables = {"PATH": os.environ["PATH"], **(environment or {})}
        done = subprocess.run(command, user="postgres", env=variables, cwd=self.directory, capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(f"{command[0]} ended with {done.returncode}: {done.stderr}{done.stdout}")

    def backups_of(self, unit):
        """The environment variables with which pgBackRest reads the unit's backups from the platform's repository."""
        platform = self._platform
        view = json.loads(platform.run("db", "list", "-o", "json"))[unit]
        repository = json.loads(platform.run("get", "backuprepository", "default", "-o", "json"))["spec"]["path"]
        keyring = json.loads((platform.data / "dc" / view["home"] / "keyring.json").read_text())
        options = {
            "STANZA": view["replicas"][view["home"]]["backups"]["series"]["name"],
            "PG1_PATH": self.directory / "data",
            "REPO1_PATH": f"{repository}/{unit}",
            "REPO1_CIPHER_TYPE": "aes-256-cbc",
            "REPO1_CIPHER_PASS": keyring["passwords"][unit]["dujiang_backup"][0]["value"],
            "LOG_LEVEL_FILE": "off",
            "SPOOL_PATH": self.directory,
        }
        return {f"PGBACKREST_{name}": str(value) for name, value in options.items()}

    def restore(self, backups, program="pgbackrest"):
        """Restores `backups_of` a unit into the subdirectory `data`, to the end of the archive. Returns when the server accepts writes.

        `program` is the pgBackRest that has written the backups.
        """
        self.run(program, "--no-config", "restore", environment=backups)
        options = f"{self.options} -c hot_standby=off -c shared_buffers=512MB"
        self.run(postgres_bin() / "pg_ctl", "start", "-D", "data", "-l", "log", "-o", options, environment=backups)

        log = self.directory / "log"
        deadline = time.monotonic() + READY_S
        while "ready to accept connections" not in log.read_text():
            if time.monotonic() > deadline:
                raise TimeoutError(log.read_text())
            time.sleep(0.05)
