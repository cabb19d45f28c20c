"""The pgbench baseline: a primary and quorum standbys, configured like a unit's."""

import glob
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

from distance import DATA_CENTERS

SYSTEM_USER = "postgres"
HOST, PORT = "127.94.11.1", 5499
READY_S = 120
WARMING_CLIENTS, WARMING_S = 16, 3


class Peer:
    """Runs the servers, initialized for pgbench, for the duration of the context."""

    def __init__(self, settings, scale, standbys=1):
        self._bin = sorted(glob.glob("/usr/lib/postgresql/*/bin"), key=lambda path: int(path.split("/")[4]))[-1]
        self.data = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-ledger-"))
        self.data.chmod(0o755)
        shutil.chown(self.data, SYSTEM_USER, SYSTEM_USER)
        self._settings, self._scale, self._servers = settings, scale, []
        self._standbys = {f"standby{number}": PORT - number for number in range(1, standbys + 1)}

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

    def _start(self):
        primary = self.data / "primary"
        self._run("initdb", "--pgdata", primary, "--data-checksums", "--wal-segsize=4", "--no-locale", "--encoding=UTF8",
                  "--username=postgres", "--auth=trust")
        self._configure(primary, PORT)
        self._serve(primary, PORT)
        for name, port in self._standbys.items():
            standby = self.data / name
            self._run("pg_basebackup", "--pgdata", standby, "--checkpoint=fast", "--write-recovery-conf", *self._at(PORT))
            self._configure(standby, port)
            with open(standby / "postgresql.auto.conf", "a") as conf:
                conf.write(f"primary_conninfo = 'host={HOST} port={PORT} user=postgres application_name={name}'\n")
            self._serve(standby, port)
        self._sql(f"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({', '.join(self._standbys)})'")
        self._sql("SELECT pg_reload_conf()")
        self._wait(f"SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' HAVING count(*) = {len(self._standbys)}")
        self._sql("CREATE DATABASE tpcb")
        self._run("pgbench", "--initialize", "--quiet", f"--scale={self._scale}", *self._at(PORT), "tpcb")
        self._wait("SELECT 1 FROM pg_stat_replication HAVING max(pg_current_wal_lsn() - replay_lsn) < 1e6")
        self.tpcb(WARMING_CLIENTS, WARMING_S)

    def directories(self):
        """The data center of each directory, for `Network.place_all`."""
        return {self.data / name: dc for name, dc in zip(["primary", *self._standbys], DATA_CENTERS)}

    def _configure(self, data, port):
        lines = [f"{name} = '{value}'" for name, value in self._settings.items()]
        lines += [f"port = {port}", f"listen_addresses = '{HOST}'", f"unix_socket_directories = '{self.data}'"]
        with open(data / "postgresql.conf", "a") as conf:
            conf.write("\n".join(lines) + "\n")
        with open(data / "pg_hba.conf", "a") as hba:
            hba.write("host all,replication postgres 127.0.0.0/8 trust\n")

    def _serve(self, data, port):
        log = open(data.with_suffix(".log"), "ab")
        self._servers.append(subprocess.Popen([f"{self._bin}/postgres", "-D", data], user=SYSTEM_USER, group=SYSTEM_USER,
                                              extra_groups=[], cwd="/", stdout=log, stderr=subprocess.STDOUT))
        deadline = time.monotonic() + READY_S
        while subprocess.run([f"{self._bin}/pg_isready", "-q", *self._at(port)], check=False).returncode != 0:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{data} does not start: see its log")
            time.sleep(0.1)

    def _at(self, port):
        return ["--host", str(self.data), "--port", str(port), "--username", "postgres"]

    def _run(self, program, *args):
        command = [f"{self._bin}/{program}", *map(str, args)]
        return subprocess.run(command, check=True, user=SYSTEM_USER, group=SYSTEM_USER, extra_groups=[], cwd="/",
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout

    def _sql(self, sql):
        return self._run("psql", *self._at(PORT), "--tuples-only", "--no-align", "--command", sql, "postgres").strip()

    def _wait(self, sql):
        deadline = time.monotonic() + READY_S
        while not self._sql(sql):
            if time.monotonic() > deadline:
                raise TimeoutError(sql)
            time.sleep(0.1)

    def tpcb(self, clients, seconds):
        """Runs TPC-B and returns the number of transactions and their rate."""
        text = self._run("pgbench", "--builtin=tpcb-like", "--protocol=prepared", f"--client={clients}", "--jobs=2",
                         f"--time={max(1, round(seconds))}", "--no-vacuum", *self._at(PORT), "tpcb")
        time.sleep(0.1)  # The CPU time of a backend counts once it is reaped.
        done = int(re.search(r"transactions actually processed: (\d+)", text).group(1))
        return done, float(re.search(r"tps = ([\d.]+) \(without", text).group(1))
