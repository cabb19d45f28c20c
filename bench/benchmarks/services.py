"""MariaDB and Kafka from the service catalog, against the same clusters without the platform.

Both sides have three members with the same settings. On our side, the client is an application: each of its connections, and each
connection between members, passes two sidecars under mutual TLS. The peer's connections are direct, and use the engine's own TLS.
"""

import contextlib
import json
import subprocess

from .. import ROOT
from ..cpu import CpuTimer
from ..harness import Side
from ..systems import galera, kafka, wait_until
from ..systems.dujiang import Dujiang
from .traffic import DATA_CENTER, ENVIRONMENT, create_environment, find_instance, inside

CLIENT = "client"
SERVICE = "bench"
MEMORY_MIB = 1024
MEMBERS_READY_S = 240


@contextlib.contextmanager
def mariadb_transactions(size, peer_network=contextlib.nullcontext):
    with Dujiang() as platform, peer_network() as hosts:
        deploy(platform, "mariadb")
        with _our_client(platform) as variables:
            galera.sysbench(variables, size.accounts, "prepare")

        peer = galera.PlainCluster(platform.directory / "peer", galera.member_options(platform.data), SERVICE, hosts)
        with peer.running():
            galera.sysbench(peer.variables, size.accounts, "prepare")

        yield sides(platform, peer, f"{size.accounts:,} rows", lambda variables: galera.run_load(variables, size.accounts, size.seconds))


@contextlib.contextmanager
def kafka_messages(size):
    with Dujiang() as platform:
        deploy(platform, "kafka", "--volume-mib", "6144", "--set", f"topics={kafka.TOPIC}:{kafka.PARTITIONS}", "--set", "quota_kib_per_s=-1")
        peer = kafka.PlainCluster(platform.directory / "peer", MEMORY_MIB)
        yield sides(platform, peer, f"messages of {kafka.MESSAGE_BYTES:,} bytes", lambda variables: kafka.run_load(variables, size.seconds))


def sides(platform, peer, data, run_load):
    """`run_load` takes the variables of a binding, and returns the completed operations and their rate per second."""

    def sample(variables, measured):
        with CpuTimer(measured) as timer:
            operations, rate = run_load(variables)
        return timer.sample(rate, operations)

    def sample_ours():
        with _our_client(platform) as variables:
            return sample(variables, platform.data)

    @contextlib.contextmanager
    def run_ours():
        with platform.running():
            wait_until("all members are ready", lambda: _is_ready(platform), MEMBERS_READY_S, interval_s=1)
            yield

    return Side("Dujiang", data, sample_ours, run_ours), Side("The plain cluster", data, lambda: sample(peer.variables, peer.directory), peer.running)


@contextlib.contextmanager
def _our_client(platform):
    """Enters the network of the idle application, and yields its variables."""
    instance = find_instance(platform, CLIENT, DATA_CENTER)
    with inside(instance):
        yield instance.environment


def _is_ready(platform):
    status = json.loads(platform.run("get", "service", SERVICE, "--scope", ENVIRONMENT, "-o", "json"))["status"]
    return {"Ready", "Replicated", "Configured"} <= {condition["type"] for condition in status["conditions"] if condition["status"] == "True"}


def deploy(platform, engine, *settings):
    """Creates a service with three members, and an idle application that uses the service."""
    subprocess.run([ROOT / "services" / engine / "install"], check=True)
    platform.run("service", "install", ROOT / "services" / engine)
    create_environment(platform)

    data_centers = ",".join(sorted(path.name for path in platform.data.glob("dc/*")))
    sizes = ["--memory-mib", str(MEMORY_MIB), "--cpu-millis", "2000"]
    platform.run("service", "create", SERVICE, "--class", engine, "--data-centers", data_centers, *sizes, *settings, "--scope", ENVIRONMENT)

    project = platform.directory / CLIENT
    project.mkdir()
    spec = {"name": CLIENT, "processes": {"idle": {"command": "sleep infinity"}}, "cpu_millis": 1000, "memory_mib": 256}
    (project / "dujiang.yaml").write_text(json.dumps(spec | {"data_centers": [DATA_CENTER], "uses": {SERVICE: engine}}))
    platform.run("app", "deploy", CLIENT, "--scope", ENVIRONMENT)
