"""The proxies on an application's paths: the gateway against HAProxy, and the sidecar's database endpoint against PgBouncer."""

import contextlib
import ctypes
import dataclasses
import json
import pathlib
import re
import socket
import subprocess

from ..cpu import CpuTimer
from ..harness import Side
from ..systems import postgres, self_signed, wait_until
from ..systems.dujiang import Dujiang
from ..systems.pgbench import SELECT_ONLY, Pgbench

# The application of the Python template, whose database pgbench uses.
APPLICATION = "hello"
DATABASE_CLIENTS = 8
# The application that responds to HTTP requests, with its tenant's environment and its data center.
RESPONDER = "responder"
ENVIRONMENT = "bench/services/dev"
DATA_CENTER = "chengdu-1"
HTTP_CONNECTIONS = 64
RESPONSE = "http-request return status 200 content-type text/plain string ok"

PGBOUNCER = """
[databases]
postgres = host={host} port={port} user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {listen}
unix_socket_dir =
user = postgres
auth_type = any
pool_mode = session
server_tls_sslmode = require
"""

HAPROXY = """
global
    nbthread 1
    maxconn 1000
defaults
    mode http
    timeout connect 1500ms
    timeout client 75s
    timeout server 15s
    timeout tunnel 1h
    http-reuse always
listen service
    bind {bind}
    {action}
"""


@dataclasses.dataclass
class Instance:
    """A running instance: its program's environment and network namespace."""

    environment: dict
    network: pathlib.Path


@contextlib.contextmanager
def inside(instance):
    """Puts new sockets and processes into the instance's network namespace. `None` stays in the current one."""
    def enter(namespace):
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
            raise OSError(ctypes.get_errno(), "setns failed")

    with open("/proc/thread-self/ns/net") as current, open(instance.network if instance else current.name) as target:
        enter(target)
        try:
            yield
        finally:
            enter(current)


@contextlib.contextmanager
def gateway(size):
    """Both sides terminate the client's TLS, and reach the same kind of program on the same host."""
    with Dujiang() as platform:
        create_environment(platform)
        deploy_responder(platform, RESPONDER, DATA_CENTER)
        our_url = json.loads((platform.data / "dc" / DATA_CENTER / "units.json").read_text())["gateway"]
        directory = platform.directory / "peer"
        directory.mkdir()
        identity = self_signed(directory)
        port = free_port()

        @contextlib.contextmanager
        def run_peer():
            program = f"127.0.0.1:{free_port()}"
            between = directory / "second.socket"
            with (
                haproxy(directory / "responder.cfg", program, RESPONSE),
                haproxy(directory / "second.cfg", between, f"server next {program}"),
                haproxy(directory / "first.cfg", f"127.0.0.1:{port} ssl crt {identity}", f"server next {between}"),
            ):
                yield

        data = "responses of 2 bytes"
        yield (
            Side("Dujiang", data, lambda: sample_requests(our_url, size.seconds, platform.data), platform.running),
            Side("HAProxy", data, lambda: sample_requests(f"https://127.0.0.1:{port}/", size.seconds, directory), run_peer),
        )


@contextlib.contextmanager
def database_endpoint(size):
    """Both sides read over TLS from a primary with the same settings."""
    with Dujiang() as platform:
        platform.run("app", "new", APPLICATION, "--template", "python")
        platform.run("app", "deploy", APPLICATION)
        platform.wait_healthy()

        @contextlib.contextmanager
        def our_client():
            instance = find_instance(platform, APPLICATION, platform.home(APPLICATION))
            with inside(instance):
                yield Pgbench(instance.environment["DATABASE_URL"], size.accounts)

        def sample_ours():
            with our_client() as client:
                return client.sample(SELECT_ONLY, DATABASE_CLIENTS, size.seconds, [platform.data])

        with our_client() as client:
            client.initialize()
            data = client.data()
        platform.run("db", "backup", APPLICATION)  # Otherwise the first scheduled backup would run during a sample.

        with postgres.ReplicatedPostgres(platform.settings(APPLICATION), size.accounts) as servers:
            port = free_port()
            config = servers.data / "pgbouncer.ini"
            config.write_text(PGBOUNCER.format(host=postgres.HOSTS[0], port=postgres.PORT, listen=port))
            peer = Pgbench(f"postgresql://postgres@127.0.0.1:{port}/postgres", size.accounts)

            @contextlib.contextmanager
            def run_peer():
                with servers.running(), running(["/usr/sbin/pgbouncer", "--quiet", config], lambda: is_listening(port)):
                    yield

            with run_peer():
                peer_data = peer.data()
            yield (
                Side("Dujiang", data, sample_ours, platform.running),
                Side("PgBouncer", peer_data, lambda: peer.sample(SELECT_ONLY, DATABASE_CLIENTS, size.seconds, [servers.data]), run_peer),
            )


def sample_requests(url, seconds, directory):
    """Successful responses per second."""
    command = ["wrk", "--threads=1", f"--connections={HTTP_CONNECTIONS}", f"--duration={seconds}s"]
    with CpuTimer(directory) as timer:
        text = subprocess.check_output([*command, f"--header=Host: {RESPONDER}.localhost", url], text=True)

    responses = int(re.search(r"(\d+) requests in", text)[1])
    rate = float(re.search(r"Requests/sec:\s+([\d.]+)", text)[1])
    # wrk prints each of these lines only if its counts are not zero.
    refused = sum(map(int, re.findall(r"Non-2xx or 3xx responses: (\d+)", text)))
    socket_errors = sum(map(int, re.findall(r"(?:connect|read|write|timeout) (\d+)", text)))

    successes = responses - refused
    return timer.sample(rate * successes / max(responses, 1), successes, failed_requests=refused + socket_errors)


def create_environment(platform):
    tenant, project, environment = ENVIRONMENT.split("/")
    for kind, name, spec in [("Tenant", tenant, {}), ("Project", project, {}),
                             ("Environment", environment, {"zone": "dev-test", "quota": {"cpu": 8, "memory_mib": 4096, "storage_gib": 32}})]:
        document = {"apiVersion": "dujiang/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        platform.run("apply", "-f", "-", "--scope", ENVIRONMENT, stdin=json.dumps(document))


def deploy_responder(platform, name, dc):
    """Deploys an HAProxy that responds by itself, so that the program's latency is small and constant."""
    project = platform.directory / name
    project.mkdir()
    (project / "responder.cfg").write_text(HAPROXY.format(bind='"${HOST}:${PORT}"', action=RESPONSE))
    (project / "dujiang.yaml").write_text(json.dumps({
        "name": name, "command": ["/usr/sbin/haproxy", "-db", "-f", "responder.cfg"],
        "files": ["responder.cfg"], "cpu_millis": 1000, "memory_mib": 256, "data_centers": [dc], "routes": [{"prefix": "/"}],
        "singleton": False, "environment": ENVIRONMENT, "hostnames": [f"{name}.localhost"]}))
    platform.run("app", "deploy", name, "--scope", ENVIRONMENT)


def find_instance(platform, name, dc):
    """Finds the program that runs under a sidecar of this platform's data center."""
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            variables = (process / "environ").read_text(errors="replace").split("\0")
            if not any(re.fullmatch(f"OTEL_SERVICE_NAME={name}(--.+)?", variable) for variable in variables):
                continue
            parent, words = process.name, ["bwrap"]
            while words[0].endswith("bwrap"):
                parent = int(pathlib.Path(f"/proc/{parent}/stat").read_text().rsplit(")", 1)[1].split()[1])
                words = pathlib.Path(f"/proc/{parent}/cmdline").read_text().split("\0")
        except OSError:
            continue  # the process exited
        if "sidecar" in words and any(f"{platform.data}/dc/{dc}/" in word for word in words):
            return Instance(dict(variable.split("=", 1) for variable in variables if "=" in variable), process / "ns/net")
    raise RuntimeError(f"no instance of {name} runs in {dc}")


@contextlib.contextmanager
def haproxy(config, bind, action, listener=None):
    """Runs one HAProxy process within the context. `bind` may name the socket `listener` as fd@NUMBER."""
    ready = config.with_suffix(".ready")
    ready.unlink(missing_ok=True)
    # HAProxy binds its addresses in their order.
    config.write_text(HAPROXY.format(bind=f"{bind}\n    bind {ready}", action=action))
    with running(["/usr/sbin/haproxy", "-db", "-q", "-f", config], ready.exists, pass_fds=[listener.fileno()] if listener else []):
        yield


@contextlib.contextmanager
def running(command, is_ready, **options):
    """Runs a server within the context."""
    with subprocess.Popen(command, **options) as process:
        try:
            wait_until(f"{command[0]} listens", is_ready)
            yield
        finally:
            process.terminate()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
