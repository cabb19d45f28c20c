"""Measures applications with sidecars: the database endpoint against PgBouncer, a service call against two HAProxy hops,
the sidecar's memory, and the time from `app new` to the first response."""

import contextlib
import ctypes
import dataclasses
import json
import pathlib
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request

from distance import DATA_CENTERS, ROUND_TRIPS_MS, Network
from dujiang import READY_S, Dujiang
from gateway.run import free_port, microseconds, running

# The Python template's application, whose database pgbench uses.
APPLICATION = "hello"
SCRIPTS = {"select-only": ["--select-only", "--protocol=prepared"], "TPC-B": []}
# That of the caller and the callee. In the built-in environment, a call would need a subscription.
ENVIRONMENT = "bench/services/dev"
CLIENTS = 8
PGBENCH_S = 3
WRK_S = 2
WARM_UP_S = 1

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
    maxconn 100
defaults
    mode http
    timeout connect 1500ms
    timeout client 75s
    timeout server 15s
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


def measure(runs):
    """Returns all measurements. Needs root, pgbouncer, haproxy and wrk."""
    with Network() as network, Dujiang() as platform, tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        directory = pathlib.Path(directory)
        directory.chmod(0o755)  # PgBouncer runs as postgres.
        platform.up()
        platform.wait_healthy()
        first_response_s = first_response(platform)
        platform.wait_healthy()
        home = platform.home(APPLICATION)
        create_environment(platform)
        deploy_responder(platform, "callee", home, services=[])
        deploy_responder(platform, "caller", home, services=["callee"])
        instances = {name: find_instance(platform, name, home) for name in (APPLICATION, "caller", "callee")}
        # Latency comes first, because pgbench leaves checkpoints and autovacuum behind.
        latency = call_latency(instances["caller"], instances["callee"], directory, runs)
        with pgbouncer(platform, instances[APPLICATION], home, directory) as peer:
            throughput = database_throughput(instances[APPLICATION], peer, runs)
            far = DATA_CENTERS[0] if home == DATA_CENTERS[-1] else DATA_CENTERS[-1]
            network.place_all({platform.data / "dc" / dc: far for dc in DATA_CENTERS if dc != home})
            with network.distance():
                waits = {"ours": round_trips(instances[APPLICATION], instances[APPLICATION].environment["DATABASE_URL"]),
                         "peer": round_trips(None, peer)}
        memory = {name: memory_mb(instance.sidecar) for name, instance in instances.items()}
    return {"first_response_s": first_response_s, "transactions_per_second": throughput, "round_trips": waits,
            "median_latency_us": latency, "sidecar_mb": memory}


def first_response(platform):
    """Seconds from `app new` until a gateway returns a response that was read from the database."""
    host, port = platform.gateways()[0]
    request = urllib.request.Request(f"https://{host}:{port}/", headers={"Host": f"{APPLICATION}.localhost"})
    tls = ssl.create_default_context(cafile=platform.data / "ca.pem")
    started_at = time.monotonic()
    platform.run("app", "new", APPLICATION, "--template", "python")
    platform.run("app", "deploy", APPLICATION)
    wait_for_response(request, tls)
    return time.monotonic() - started_at


def wait_for_response(request, tls=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    deadline = time.monotonic() + READY_S
    while True:
        try:
            return opener.open(request, timeout=10).close()
        except OSError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def create_environment(platform):
    tenant, project, environment = ENVIRONMENT.split("/")
    for kind, name, spec in [("Tenant", tenant, {}), ("Project", project, {}),
                             ("Environment", environment, {"zone": "dev-test", "quota": {"cpu": 8, "memory_mib": 4096}})]:
        document = {"apiVersion": "dujiang/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        platform.run("apply", "-f", "-", "--scope", ENVIRONMENT, stdin=json.dumps(document))


def deploy_responder(platform, name, dc, services):
    """Deploys an HAProxy that responds by itself, so that the program's latency is small and constant."""
    project = pathlib.Path(name)
    project.mkdir()
    action = "http-request return status 200 content-type text/plain string ok"
    (project / "haproxy.cfg").write_text(HAPROXY.format(bind='"${HOST}:${PORT}"', action=action))
    (project / "dujiang.yaml").write_text(json.dumps({
        "name": name, "command": ["/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"],
        "files": ["haproxy.cfg"], "cpu_millis": 1000, "memory_mib": 256, "data_centers": [dc], "routes": [{"prefix": "/"}],
        "environment": ENVIRONMENT, "hostnames": [f"{name}.localhost"], "services": services}))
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


def alternate(name, targets, runs, seconds, sample):
    """Samples each target, an instance and a URL in its network, once per run, after a warm-up. The order alternates to cancel drift."""
    def sample_inside(instance, url, duration):
        with inside(instance):
            return sample(url, duration)

    results = {side: [] for side in targets}
    for target in targets.values():
        sample_inside(*target, WARM_UP_S)
    for run in range(runs):
        for side in sorted(targets, reverse=run % 2 == 1):
            results[side].append(sample_inside(*targets[side], seconds))
        print(f"  {name}, run {run + 1} of {runs}:", {side: round(it[-1]) for side, it in results.items()}, file=sys.stderr, flush=True)
    return results


def output(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]} ended with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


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
    with running(["/usr/sbin/pgbouncer", "--quiet", config], listen):
        yield f"postgresql://{APPLICATION}@127.0.0.1:{listen}/{APPLICATION}"


def database_throughput(instance, peer, runs):
    """Transactions per second by script and side."""
    url = instance.environment["DATABASE_URL"]
    targets = {"ours": (instance, url), "peer": (None, peer)}
    # One branch per client limits lock waits, which would hide the proxies' cost.
    with inside(instance):
        output("pgbench", "--initialize", "--quiet", f"--scale={CLIENTS}", url)
    results = {}
    for name, options in SCRIPTS.items():
        def sample(url, seconds):
            return float(re.search(r"tps = ([0-9.]+)", pgbench(url, seconds, *options))[1])

        results[name] = alternate(name, targets, runs, PGBENCH_S, sample)
    return results


def pgbench(url, seconds, *options):
    return output("pgbench", *options, "--no-vacuum", f"--client={CLIENTS}", "--jobs=2", f"--time={seconds}", url)


def round_trips(instance, url):
    """The mean latencies of concurrent reads and writes while all standbys are in another region, in round trips to it."""
    with inside(instance):
        text = pgbench(url, PGBENCH_S, "--builtin=select-only", "--builtin=simple-update", "--protocol=prepared")
    read_ms, write_ms = map(float, re.findall(r"- latency average = ([0-9.]+) ms", text))
    return {"read": read_ms / ROUND_TRIPS_MS[-1], "write": write_ms / ROUND_TRIPS_MS[-1]}


@contextlib.contextmanager
def haproxy_hops(upstream, directory):
    """Runs two HAProxy processes with mutual TLS between them. Yields the URL of the first."""
    identity, first, second = directory / "haproxy.pem", free_port(), free_port()
    output("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=haproxy",
           "-keyout", identity, "-out", identity)
    tls = f"ssl verify required ca-file {identity} crt {identity}"
    with contextlib.ExitStack() as stack:
        for port, bind_options, server in [(second, tls, upstream), (first, "", f"127.0.0.1:{second} {tls}")]:
            config = directory / f"haproxy-{port}.cfg"
            config.write_text(HAPROXY.format(bind=f"127.0.0.1:{port} {bind_options}", action=f"server next {server}"))
            stack.enter_context(running(["/usr/sbin/haproxy", "-db", "-q", "-f", config], port))
        yield f"http://127.0.0.1:{first}/"


def call_latency(caller, callee, directory, runs):
    """Median latency in microseconds of each path to the callee's program."""
    program = f"{callee.environment['HOST']}:{callee.environment['PORT']}"
    service = f"{caller.environment['SERVICE_CALLEE_URL']}/"
    with inside(callee), haproxy_hops(program, directory) as peer:
        targets = {"direct": (callee, f"http://{program}/"), "ours": (caller, service), "peer": (callee, peer)}
        for instance, url in targets.values():
            with inside(instance):
                wait_for_response(url)
        return alternate("latency", targets, runs, WRK_S, median_latency_us)


def median_latency_us(url, seconds):
    text = output("wrk", "--threads=1", "--connections=1", f"--duration={seconds}s", "--latency", url)
    if "Socket errors" in text or "Non-2xx" in text:
        raise RuntimeError(f"requests failed:\n{text}")
    return microseconds(re.search(r"^\s+50%\s+(\S+)\s*$", text, re.MULTILINE)[1])


def memory_mb(pid):
    rollup = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text()
    return {name.upper(): int(kib) * 1024 / 1e6 for name, kib in re.findall(r"^(Pss|Rss):\s+(\d+)", rollup, re.MULTILINE)}
