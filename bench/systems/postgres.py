"""The peer for the ledger: a PostgreSQL primary and two quorum standbys, configured like a unit's replicas."""

import contextlib
import pathlib
import shutil
import signal
import subprocess
import tempfile

from . import memory, postgres_bin, self_signed, wait_until
from .dujiang import DATA_CENTERS, LAB_NET, LAUNCHERS
from .pgbench import BRANCHES, Pgbench

SYSTEM_USER = "postgres"
PORT = 5499
SERVERS = ("primary", "standby1", "standby2")
# In the lab, each server is in one data center. As in a unit, only the other region then confirms a commit.
HOSTS = [f"{LAB_NET}.{octet}.1" for octet in (11, 12, 13)] if LAUNCHERS else ["127.94.11.1"] * 3
SYNC_SET = SERVERS[2:] if LAUNCHERS else SERVERS[1:]


class ReplicatedPostgres:
    """Servers that are initialized for pgbench, and removed when the context exits. `memory_mib` limits each server."""

    def __init__(self, settings, accounts, memory_mib=None, branches=BRANCHES):
        self._memory_mib = memory_mib
        self._cgroups = contextlib.ExitStack()
        self._bin = postgres_bin()
        self.data = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-ledger-"))
        self.data.chmod(0o755)
        identity = self_signed(self.data)
        for path in (self.data, identity):
            shutil.chown(path, SYSTEM_USER, SYSTEM_USER)
        self._settings = settings | {"ssl": "on", "ssl_cert_file": identity, "ssl_key_file": identity}
        self._servers = []
        self.pgbench = Pgbench(f"host={self.data} port={PORT} user=postgres dbname=postgres", accounts, branches)

    def __enter__(self):
        try:
            self._create()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self._stop()
        shutil.rmtree(self.data, ignore_errors=True)

    @contextlib.contextmanager
    def running(self):
        """The context of a turn."""
        if not self._servers:
            for index in range(len(SERVERS)):
                self._serve(index)
            self._wait_for_standbys()
        yield
        self._stop()

    def _stop(self):
        # The primary is first, so that its standbys receive all WAL.
        for server in self._servers:
            server.send_signal(signal.SIGINT)
            server.wait()
        self._servers.clear()
        self._cgroups.close()

    def directories(self):
        """The data directories of the servers."""
        return [self.data / name for name in SERVERS]

    def _create(self):
        primary, *standbys = self.directories()
        self._run("initdb", "--pgdata", primary, "--data-checksums", "--wal-segsize=4", "--no-locale", "--encoding=UTF8",
                  "--username=postgres", "--auth=trust")
        self._configure(0)
        self._serve(0)
        # Before the standbys exist, because they have no replication slots and could lose the WAL of a large load.
        self.pgbench.initialize()
        for index, standby in enumerate(standbys, 1):
            self._run("pg_basebackup", "--pgdata", standby, "--checkpoint=fast", "--write-recovery-conf", *self._at(PORT))
            self._configure(index)
            with open(standby / "postgresql.auto.conf", "a") as conf:
                conf.write(f"primary_conninfo = 'host={HOSTS[0]} port={PORT} user=postgres sslmode=require application_name={standby.name}'\n")
            self._serve(index)
        self.pgbench.sql(f"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({', '.join(SYNC_SET)})'")
        self.pgbench.sql("SELECT pg_reload_conf()")
        self._wait_for_standbys()

    def _wait_for_standbys(self):
        self._wait(f"SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' HAVING count(*) = {len(SYNC_SET)}")
        self._wait("SELECT 1 FROM pg_stat_replication HAVING count(replay_lsn) = 2 AND max(pg_current_wal_lsn() - replay_lsn) < 1e6")

    def _configure(self, index):
        data = self.data / SERVERS[index]
        lines = [f"{name} = '{value}'" for name, value in self._settings.items()]
        lines += [f"port = {PORT - index}", f"listen_addresses = '{HOSTS[index]}'", f"unix_socket_directories = '{self.data}'"]
        with open(data / "postgresql.conf", "a") as conf:
            conf.write("\n".join(lines) + "\n")
        with open(data / "pg_hba.conf", "a") as hba:
            hba.writelines(f"host all,replication postgres {network} trust\n" for network in ("127.0.0.0/8", f"{LAB_NET}.0.0/16"))

    def _serve(self, index):
        data = self.data / SERVERS[index]
        limited = self._cgroups.enter_context(memory.cgroup(self._memory_mib)) if self._memory_mib else []
        command = [*LAUNCHERS.get(DATA_CENTERS[index], []), *limited, "setpriv", "--reuid", SYSTEM_USER, "--regid", SYSTEM_USER, "--clear-groups"]
        # libpq would look for a client certificate in root's home directory.
        command.append("--reset-env")
        with open(data.with_suffix(".log"), "ab") as log:
            self._servers.append(subprocess.Popen([*command, self._bin / "postgres", "-D", data], cwd="/", stdout=log, stderr=subprocess.STDOUT))
        is_ready = [f"{self._bin}/pg_isready", "-q", *self._at(PORT - index)]
        wait_until(f"{data.name} starts", lambda: subprocess.run(is_ready, check=False).returncode == 0)

    def _at(self, port):
        return ["--host", str(self.data), "--port", str(port), "--username", "postgres"]

    def _run(self, program, *args):
        command = [f"{self._bin}/{program}", *map(str, args)]
        return subprocess.run(command, check=True, user=SYSTEM_USER, group=SYSTEM_USER, extra_groups=[], cwd="/",
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout

    def _wait(self, sql):
        wait_until(f"this query returns a row: {sql}", lambda: self.pgbench.sql(sql))
