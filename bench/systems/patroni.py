"""The peer for failovers and moves: three Patroni nodes with etcd on loopback, in synchronous mode with the lowest accepted timeouts."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request

from . import READY_S, postgres_bin, processes_in, wait_until
from .pgbench import TPCB, Pgbench
from .probe import PostgresWriter

NET = "127.91"
HOSTS = [f"{NET}.{octet}.1" for octet in (11, 12, 21)]
POSTGRES_PORT = 5432
REST_PORT = 8008
ETCD = f"{NET}.1.1:2379"
ETCD_PEER = f"{NET}.1.1:2380"
PASSWORD = "bench"
SYSTEM_USER = "postgres"
# The lowest values it accepts.
TTL_S = 20
LOOP_WAIT_S = 1
RETRY_TIMEOUT_S = 3
TPCB_CLIENTS = 16
# Patroni's default `maximum_lag_on_failover`.
LAG_BYTES_MAX = 1 << 20


class Patroni:
    """A cluster with pgbench's tables, which is stopped and removed when the context exits."""

    def __init__(self, accounts):
        target = f"host={','.join(HOSTS)} port={POSTGRES_PORT} user=postgres password={PASSWORD} target_session_attrs=read-write"
        self.pgbench = Pgbench(target, accounts)
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-patroni-"))
        self.directory.chmod(0o755)
        self._processes = {}
        self._last_primary = None

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for number in range(len(HOSTS)):
            self.kill(number)
        etcd = self._processes.pop("etcd", None)
        if etcd:
            etcd.kill()
            etcd.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    @contextlib.contextmanager
    def running(self):
        """The context of a turn. The primary stops last and starts first, so that no failover happens."""
        if not self._processes:
            self._start_etcd()
            self.start_node(self._last_primary)
            wait_until("the primary runs", self._has_primary)
            for number in set(range(len(HOSTS))) - {self._last_primary}:
                self.start_node(number)
            self.wait_healthy()
        yield

        self._last_primary = self.primary_node()
        for name in [*set(range(len(HOSTS))) - {self._last_primary}, self._last_primary, "etcd"]:
            process = self._processes.pop(name)
            process.terminate()
            process.wait()

    def _has_primary(self):
        with contextlib.suppress(OSError, StopIteration):
            return self.primary()

    def _start_etcd(self):
        etcd_data = self.directory / "etcd"
        self._processes["etcd"] = subprocess.Popen(
            [
                "etcd", "--name", "bench", "--data-dir", str(etcd_data),
                "--listen-client-urls", f"http://{ETCD}", "--advertise-client-urls", f"http://{ETCD}",
                "--listen-peer-urls", f"http://{ETCD_PEER}", "--initial-advertise-peer-urls", f"http://{ETCD_PEER}",
                "--initial-cluster", f"bench=http://{ETCD_PEER}",
            ],
            stdout=self._log("etcd"), stderr=subprocess.STDOUT,
        )

    def _start(self):
        self._start_etcd()
        for number in range(len(HOSTS)):
            home = self.directory / f"node-{number + 1}"
            home.mkdir()
            shutil.chown(home, SYSTEM_USER, SYSTEM_USER)
            self._config(number).write_text(json.dumps(self._settings(number), indent=2))
            self.start_node(number)
        self.wait_healthy()
        self.pgbench.sql("CREATE TABLE probe (id bigserial PRIMARY KEY, at timestamptz DEFAULT now())")
        self.pgbench.initialize()
        self.wait_healthy()

    def _settings(self, number):
        host = HOSTS[number]
        role = lambda name: {"username": name, "password": PASSWORD}
        return {  # YAML is a superset of JSON
            "scope": "bench",
            "name": f"node-{number + 1}",
            "restapi": {"listen": f"{host}:{REST_PORT}", "connect_address": f"{host}:{REST_PORT}"},
            "etcd3": {"hosts": [ETCD]},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL_S,
                    "loop_wait": LOOP_WAIT_S,
                    "retry_timeout": RETRY_TIMEOUT_S,
                    "synchronous_mode": True,
                    "postgresql": {"use_pg_rewind": True, "use_slots": True},
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
                "pg_hba": [
                    "host replication replicator 127.0.0.0/8 md5",
                    "host all all 127.0.0.0/8 md5",
                ],
            },
            "postgresql": {
                "listen": f"{host}:{POSTGRES_PORT}",
                "connect_address": f"{host}:{POSTGRES_PORT}",
                "data_dir": str(self.directory / f"node-{number + 1}" / "data"),
                "bin_dir": str(postgres_bin()),
                "pgpass": str(self.directory / f"node-{number + 1}" / "pgpass"),
                "authentication": {
                    "superuser": role("postgres"),
                    "replication": role("replicator"),
                    "rewind": role("rewinder"),
                },
                "parameters": {"unix_socket_directories": str(self.directory / f"node-{number + 1}")},
            },
        }

    def _config(self, number):
        return self.directory / f"node-{number + 1}.yml"

    def _log(self, name):
        return open(self.directory / f"{name}.log", "ab")

    def start_node(self, number):
        """Starts a node, or starts it again after a kill."""
        self._processes[number] = subprocess.Popen(
            ["patroni", str(self._config(number))],
            user=SYSTEM_USER, group=SYSTEM_USER, extra_groups=[], cwd="/",
            stdout=self._log(f"node-{number + 1}"), stderr=subprocess.STDOUT, start_new_session=True,
        )

    def kill(self, number):
        """SIGKILL to everything of a node: Patroni and every PostgreSQL process."""
        process = self._processes.pop(number, None)
        if process is None:
            return
        data = self.directory / f"node-{number + 1}" / "data"
        while True:
            pids = [pid for pid in _pids() if _cwd(pid) == str(data)]
            if process.poll() is None:
                pids.append(process.pid)
            if not pids:
                return
            for pid in pids:
                try:
                    os.kill(pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
            time.sleep(0.005)

    def processes(self, number: int) -> list[int]:
        """The IDs of a node's processes."""
        return processes_in(self.directory / f"node-{number + 1}")

    def switchover(self):
        """A planned switchover to the synchronous standby, by the API that patronictl uses."""
        members = self._cluster()["members"]
        leader = next(m["name"] for m in members if m["role"] == "leader")
        candidate = next(m["name"] for m in members if m["role"] == "sync_standby")
        body = json.dumps({"leader": leader, "candidate": candidate}).encode()
        request = urllib.request.Request(f"http://{self.primary()}:{REST_PORT}/switchover", body, method="POST")
        with urllib.request.urlopen(request, timeout=60) as response:
            response.read()

    def primary(self):
        """Address of the primary."""
        members = self._cluster()["members"]
        return next(m["host"] for m in members if m["role"] == "leader" and m["state"] == "running")

    def primary_node(self):
        """The number of the primary's node."""
        return HOSTS.index(self.primary())

    def _cluster(self):
        error = None
        for host in HOSTS:
            try:
                with urllib.request.urlopen(f"http://{host}:{REST_PORT}/cluster", timeout=2) as response:
                    return json.load(response)
            except (urllib.error.URLError, OSError) as failed:
                error = failed
        raise error

    def wait_healthy(self):
        """Waits until there is one primary, one synchronous standby and one further replica, all in step."""
        deadline = time.monotonic() + READY_S
        while True:
            try:
                members = self._cluster()["members"]
                roles = sorted(m["role"] for m in members)
                fit = all(m["state"] in ("running", "streaming") and m.get("lag") != "unknown" and m.get("lag", 0) <= LAG_BYTES_MAX for m in members)
                if roles == ["leader", "replica", "sync_standby"] and fit:
                    return
                stats = members
            except (urllib.error.URLError, OSError, KeyError) as failed:
                stats = failed
            if time.monotonic() > deadline:
                raise TimeoutError(f"Patroni is not healthy after {READY_S} s: {stats}")
            time.sleep(0.2)

    def tpcb_peak(self, seconds):
        """The transactions per second of TPC-B."""
        return self.pgbench.sample(TPCB, TPCB_CLIENTS, seconds, [self.directory]).value

    @contextlib.contextmanager
    def background_load(self, rate):
        """Runs TPC-B at `rate` per second. pgbench ends at each switchover, and is started again."""
        stop = threading.Event()
        command = self.pgbench.command(TPCB, TPCB_CLIENTS, READY_S, f"--rate={rate}")

        def run():
            while not stop.is_set():
                with subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as client:
                    while client.poll() is None and not stop.wait(0.2):
                        pass
                    client.kill()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def writer(self, _number):
        """A probe's client."""
        return PostgresWriter(HOSTS, POSTGRES_PORT, "postgres", PASSWORD, "postgres")


def _pids():
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _cwd(pid):
    try:
        return os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        return None
