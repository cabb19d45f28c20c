"""The proxies on an application's paths: the gateway against HAProxy, and the sidecar's database endpoint against PgBouncer."""

import contextlib
import ctypes
import dataclasses
import json
import pathlib
import re
import shutil
import socket
import subprocess

from ..cpu import CpuTimer
from ..harness import Side
from ..systems import wait_until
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

PGBOUNCER = """
[databases]
{name} = host={host} port={port} user={name} password={password}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {listen}
unix_socket_dir =
user = postgres
auth_type = any
pool_mode = session
server_tls_sslmode = require
server_tls_cert_file = {identity}
server_tls_key_file = {identity}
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
    """A running instance: its sidecar's process ID, and its program's environment and network namespace."""

    sidecar: int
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
    """Both sides terminate the client's TLS, and reach the same program through a second proxy. Ours is the sidecar."""
    with Dujiang() as platform:
        create_environment(platform)
        deploy_responder(platform, RESPONDER, DATA_CENTER)
        instance = find_instance(platform, RESPONDER, DATA_CENTER)
        our_url = json.loads((platform.data / "dc" / DATA_CENTER / "units.json").read_text())["gateway"]

        def sample(network, url):
            with inside(network):
                return sample_requests(url, size.seconds, platform.directory)

        with haproxy_hops(instance, platform.directory) as peer_url:
            data = "responses of 2 bytes"
            yield Side("Dujiang", data, lambda: sample(None, our_url)), Side("HAProxy", data, lambda: sample(instance, peer_url))


@contextlib.contextmanager
def database_endpoint(size):
    """Both sides read from the same primary over TLS. Only the sidecar also proves that each result is replicated."""
    with Dujiang() as platform:
        platform.run("app", "new", APPLICATION, "--template", "python")
        platform.run("app", "deploy", APPLICATION)
        platform.wait_healthy()
        home = platform.home(APPLICATION)
        instance = find_instance(platform, APPLICATION, home)

        ours = Pgbench(instance.environment["DATABASE_URL"], size.accounts)
        with inside(instance):
            ours.initialize()
            data = ours.data()
        platform.run("db", "backup", APPLICATION)  # Otherwise the first scheduled backup would run during a sample.

        def sample(network, pgbench):
            with inside(network):
                return pgbench.sample(SELECT_ONLY, DATABASE_CLIENTS, size.seconds, [platform.directory])

        with pgbouncer(platform, instance, home, platform.directory) as url:
            peer = Pgbench(url, size.accounts)
            yield Side("Dujiang", data, lambda: sample(instance, ours)), Side("PgBouncer", data, lambda: sample(None, peer))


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
                             ("Environment", environment, {"zone": "dev-test", "quota": {"cpu": 8, "memory_mib": 4096, "storage_gib": 16}})]:
        document = {"apiVersion": "dujiang/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        platform.run("apply", "-f", "-", "--scope", ENVIRONMENT, stdin=json.dumps(document))


def deploy_responder(platform, name, dc):
    """Deploys an HAProxy that responds by itself, so that the program's latency is small and constant."""
    project = platform.directory / name
    project.mkdir()
    action = "http-request return status 200 content-type text/plain string ok"
    (project / "haproxy.cfg").write_text(HAPROXY.format(bind='"${HOST}:${PORT}"', action=action))
    (project / "dujiang.yaml").write_text(json.dumps({
        "name": name, "command": ["/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"],
        "files": ["haproxy.cfg"], "cpu_millis": 1000, "memory_mib": 256, "data_centers": [dc], "routes": [{"prefix": "/"}],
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
            return Instance(parent, dict(variable.split("=", 1) for variable in variables if "=" in variable), process / "ns/net")
    raise RuntimeError(f"no instance of {name} runs in {dc}")


@contextlib.contextmanager
def pgbouncer(platform, instance, dc, directory):
    """Runs PgBouncer in front of the application's primary, with the sidecar's credentials. Yields its URL."""
    words = pathlib.Path(f"/proc/{instance.sidecar}/cmdline").read_text().split("\0")
    options = dict(word.split("=", 1) for word in words if "=" in word)
    bindings = json.loads(pathlib.Path(options["--bindings"]).read_text())
    identity = shutil.copy(options["--identity"], directory)
    shutil.chown(identity, "postgres")

    # The database listens on the gateway's address.
    host = bindings["mesh"].rpartition(":")[0]
    port = platform.units()[APPLICATION]["unit"]["status"]["placement"][dc]["port"]
    password = bindings["passwords"][APPLICATION][0]["value"]
    listen = free_port()
    config = directory / "pgbouncer.ini"
    config.touch(0o600)
    config.write_text(PGBOUNCER.format(name=APPLICATION, host=host, port=port, password=password, listen=listen, identity=identity))
    shutil.chown(config, "postgres")
    with running(["/usr/sbin/pgbouncer", "--quiet", config], lambda: is_listening(listen)):
        yield f"postgresql://{APPLICATION}@127.0.0.1:{listen}/{APPLICATION}"


@contextlib.contextmanager
def haproxy_hops(instance, directory):
    """Runs two HAProxy processes in the instance's network, and yields the URL of the first, which terminates TLS."""
    identity = directory / "haproxy.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=haproxy"]
    subprocess.run([*command, "-keyout", identity, "-out", identity], check=True, capture_output=True)
    program = f"{instance.environment['HOST']}:{instance.environment['PORT']}"

    with two_haproxies(instance, instance, program, directory, "http", f"ssl crt {identity}") as address:
        yield f"https://{address}/"


@contextlib.contextmanager
def two_haproxies(source, target, program, directory, mode, bind_options=""):
    """Yields an address in the network of the instance `source`, which leads to the address `program` in the network of `target`.

    The two processes are connected by a Unix domain socket, as the platform's proxies on one host are. `mode` is "http" or "tcp".
    """
    between = directory / f"haproxy-{mode}.socket"

    def haproxy(name, bind, server):
        config = directory / f"haproxy-{mode}-{name}.cfg"
        config.write_text(HAPROXY.format(bind=bind, action=f"mode {mode}\n    server next {server}"))
        return ["/usr/sbin/haproxy", "-db", "-q", "-f", config]

    with contextlib.ExitStack() as stack:
        with inside(target):
            stack.enter_context(running(haproxy("second", between, program), between.exists))
        with inside(source):
            port = free_port()
            stack.enter_context(running(haproxy("first", f"127.0.0.1:{port} {bind_options}", between), lambda: is_listening(port)))
        yield f"127.0.0.1:{port}"


@contextlib.contextmanager
def running(command, is_ready, stdout=None):
    """Runs a server within the context."""
    with subprocess.Popen(command, stdout=stdout) as process:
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
