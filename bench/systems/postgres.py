"""The peer for the ledger: a PostgreSQL primary and two quorum standbys, configured like a unit's replicas."""

import contextlib
import pathlib
import shutil
import subprocess
import tempfile

from . import memory, postgres_bin, wait_until
from .pgbench import Pgbench

SYSTEM_USER = "postgres"
HOST = "127.94.11.1"
PORT = 5499


class ReplicatedPostgres:
    """Runs the servers, initialized for pgbench, for the duration of the context. `memory_mib` limits each server."""

    def __init__(self, settings, accounts, memory_mib=None):
        self._memory_mib = memory_mib
        self._cgroups = contextlib.ExitStack()
        self._bin = postgres_bin()
        self.data = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-ledger-"))
        self.data.chmod(0o755)
        shutil.chown(self.data, SYSTEM_USER, SYSTEM_USER)
        self._settings = settings
        self._servers = []
        self._standbys = {f"standby{number}": PORT - number for number in (1, 2)}
        self.pgbench = Pgbench(f"host={self.data} port={PORT} user=postgres dbname=postgres", accounts)

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for server in self._servers:
            server.terminate()
            server.wait()
        shutil.rmtree(self.data, ignore_errors=True)
        self._cgroups.close()

    def directories(self):
        """The data directories of the servers."""
        return [self.data / name for name in ["primary", *self._standbys]]

    def _start(self):
        primary = self.data / "primary"
        self._run("initdb", "--pgdata", primary, "--data-checksums", "--wal-segsize=4", "--no-locale", "--encoding=UTF8",
                  "--username=postgres", "--auth=trust")
        self._configure(primary, PORT)
        self._serve(primary, PORT)
        # Before the standbys exist, because they have no replication slots and could lose the WAL of a large load.
        self.pgbench.initialize()
        for name, port in self._standbys.items():
            standby = self.data / name
            self._run("pg_basebackup", "--pgdata", standby, "--checkpoint=fast", "--write-recovery-conf", *self._at(PORT))
            self._configure(standby, port)
            with open(standby / "postgresql.auto.conf", "a") as conf:
                conf.write(f"primary_conninfo = 'host={HOST} port={PORT} user=postgres application_name={name}'\n")
            self._serve(standby, port)
        self.pgbench.sql(f"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({', '.join(self._standbys)})'")
        self.pgbench.sql("SELECT pg_reload_conf()")
        self._wait(f"SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' HAVING count(*) = {len(self._standbys)}")
        self._wait("SELECT 1 FROM pg_stat_replication HAVING max(pg_current_wal_lsn() - replay_lsn) < 1e6")

    def _configure(self, data, port):
        lines = [f"{name} = '{value}'" for name, value in self._settings.items()]
        lines += [f"port = {port}", f"listen_addresses = '{HOST}'", f"unix_socket_directories = '{self.data}'"]
        with open(data / "postgresql.conf", "a") as conf:
            conf.write("\n".join(lines) + "\n")
        with open(data / "pg_hba.conf", "a") as hba:
            hba.write("host all,replication postgres 127.0.0.0/8 trust\n")

    def _serve(self, data, port):
        log = open(data.with_suffix(".log"), "ab")
        limited = self._cgroups.enter_context(memory.cgroup(self._memory_mib)) if self._memory_mib else []
        command = [*limited, "setpriv", "--reuid", SYSTEM_USER, "--regid", SYSTEM_USER, "--clear-groups", self._bin / "postgres", "-D", data]
        self._servers.append(subprocess.Popen(command, cwd="/", stdout=log, stderr=subprocess.STDOUT))
        is_ready = [f"{self._bin}/pg_isready", "-q", *self._at(port)]
        wait_until(f"{data.name} starts", lambda: subprocess.run(is_ready, check=False).returncode == 0)

    def _at(self, port):
        return ["--host", str(self.data), "--port", str(port), "--username", "postgres"]

    def _run(self, program, *args):
        command = [f"{self._bin}/{program}", *map(str, args)]
        return subprocess.run(command, check=True, user=SYSTEM_USER, group=SYSTEM_USER, extra_groups=[], cwd="/",
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout

    def _wait(self, sql):
        wait_until(f"this query returns a row: {sql}", lambda: self.pgbench.sql(sql))
