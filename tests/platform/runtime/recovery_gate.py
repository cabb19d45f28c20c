"""Takes examples/recovery-gate through a pipeline whose test stage requires a recovery drill.

A member of the project runs the drills. Meanwhile, a second environment on the same hosts must fail no request and keep all its
processes. The script needs root, a running platform, and the variables that suite.py describes. The arguments name the phases. `deploy` must run
first, and `cancel`, `crash` and `stateful` need the release that `sound` leaves running.
"""

import contextlib
import functools
import json
import os
import shutil
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import PROGRAMS, WORKSPACE
from clients import Client
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, EXIT_REJECTED, PLATFORM, dujiang, in_scope, run, unique, wait_for
from deployments import ROOT, TENANT, Member, replace, report

EXAMPLE = ROOT / "examples/recovery-gate"
PROJECT = f"{TENANT}/gate"
TEST = f"{PROJECT}/test"
NEIGHBOR = f"{PROJECT}/neighbor"
PRODUCTION = f"{PROJECT}/production"
DRILL = {"load": "/usr/bin/python3 drill.py load", "check": "/usr/bin/python3 drill.py check"}


class ProjectMember(Member):
    def __init__(self):
        self.sign_in(PROJECT)
        self.variables["DUJIANG_SCOPE"] = TEST


member = functools.cache(ProjectMember)


def copy_example():
    return shutil.copytree(EXAMPLE, Path(WORKSPACE.name, unique("checkout")), ignore=shutil.ignore_patterns("standards"))


def create_release(store):
    project = copy_example()
    replace(project / "dujiang.yaml", "ORDER_STORE: database", f"ORDER_STORE: {store}")
    for arguments in ["init", "-q"], ["add", "-A"], ["commit", "-qm", store]:
        run("git", "-c", "user.name=li", "-c", "user.email=li@bank.example", *arguments, cwd=project)

    return member().run("release", "create", project).splitlines()[-1].split()[0]


def signed_report(release):
    """The report that is attached to a release, after its signature and the release's digest in it have been verified."""
    stored = wait_for("the attached report", lambda: cluster.get("release", release), lambda found: "drills" in found["status"])
    name = stored["status"]["drills"]["test"]["report"]
    page = Path(WORKSPACE.name, f"{name}.html")
    with in_scope(PLATFORM):
        dujiang("evidence", "show", name, "--html", page)
        dujiang("evidence", "verify", page)
        signed = json.loads(dujiang("evidence", "show", name, "-o", "json"))

    assert signed["rules"][0]["detail"].endswith(stored["spec"]["digest"]), signed
    for rule in signed["rules"]:
        report(f"{rule['name']}: {rule.get('holds')}: {rule['detail']}")
    return signed


def process_ids(scope):
    """The running sidecars, caches and database guards of `checkout` in an environment, according to the kernel."""
    name = cluster.id_of("application", f"{scope}/checkout")
    recorded = (json.loads(path.read_text()) for path in DATA.glob(f"dc/*/run/*{name}*.json") if path.suffixes == [".json"])
    return {record["pid"] for record in recorded if Path(f"/proc/{record['pid']}/cwd").exists()}


@contextlib.contextmanager
def undisturbed_neighbor():
    """Writes to the other environment through every gateway, and verifies that no write fails and no process is replaced."""
    stop = threading.Event()

    def write():
        writes = 0
        while not stop.wait(0.3):
            Client("neighbor.localhost", DATA_CENTERS[writes % 3]).request("/orders", unique("order")).json()
            writes += 1
        return writes

    before = process_ids(NEIGHBOR)
    assert len(before) == 2 * len(DATA_CENTERS), before
    with ThreadPoolExecutor() as executor:
        writer = executor.submit(write)
        try:
            yield
        finally:
            stop.set()

    assert writer.result() > 0 and process_ids(NEIGHBOR) == before
    report(f"the other environment accepted all {writer.result()} writes, and kept its {len(before)} processes")


def start_outage():
    """Starts a drill, and returns the name of its operation once the data center is down."""
    name = json.loads(member().run("app", "drill", "checkout", "--no-wait", "-o", "json"))["metadata"]["name"]
    wait_for("the outage", lambda: cluster.get("operation", name)["status"]["events"], lambda events: any(event["name"] == "outage" for event in events))
    assert len(process_ids(TEST)) == 2 * (len(DATA_CENTERS) - 1)
    return name


def deploy():
    """Creates the environments and the pipeline, publishes the standard, and deploys the other environment."""
    zones = dujiang("get", "zones")
    for zone, approval in ("dev-test", False), ("internal", True):
        if zone not in zones:
            cluster.apply("Zone", zone, approval=approval)
    cluster.apply("Tenant", TENANT)
    cluster.apply("Project", "gate")
    for name, zone in ("test", "dev-test"), ("neighbor", "dev-test"), ("production", "internal"):
        cluster.apply("Environment", name, zone=zone)

    test = {"name": "test", "application": "checkout", "environment": "test", "recovery_drill": DRILL}
    cluster.apply("Pipeline", "checkout", stages=[test, {"name": "production", "application": "checkout"}], allow_uploads=True)
    with in_scope(PROJECT):
        dujiang("standards", "publish", EXAMPLE / "standards/recovery-drill")
        for enforcement in "warn", "enforce":
            dujiang("standards", "set", "recovery-drill", enforcement)

    neighbor = copy_example()
    replace(neighbor / "dujiang.yaml", "routes:", "hostnames: [neighbor.localhost]\nroutes:")
    member().run("app", "deploy", neighbor, "--scope", NEIGHBOR)
    dujiang("wait", "units", "--scope", NEIGHBOR, "--for", "condition=FullyReplicated", "--timeout", "120s")


def sound():
    """A release that keeps orders in its database passes the drill, and may enter production."""
    release = create_release("database")
    with undisturbed_neighbor():
        member().run("release", "promote", release, "--to", "test")

    assert signed_report(release)["outcome"] == "succeeded"
    lost = cluster.get("release", release)["status"]["drills"]["test"]["data_center"]
    assert cluster.get("unit", "checkout")["status"]["home"] != lost
    assert "passed_recovery_drills" in member().run("release", "promote", release, "--to", "production", "--dry-run")


def fragile():
    """A release that keeps orders in memory fails the drill, and cannot enter production."""
    release = create_release("memory")
    with undisturbed_neighbor():
        assert "acknowledged orders are missing" in member().run("release", "promote", release, "--to", "test", status=EXIT_FAILED)

    assert signed_report(release)["outcome"] == "failed"
    assert "has not passed the recovery drill" in member().run("release", "promote", release, "--to", "production", status=EXIT_REJECTED)


def bypass():
    """The standard refuses a deployment to production that avoids the pipeline."""
    project = copy_example()
    replace(project / "dujiang.yaml", "name: checkout", "name: shortcut")
    assert "has passed no recovery drill" in member().run("app", "deploy", project, "--scope", PRODUCTION, status=EXIT_REJECTED)


def cancel():
    """A cancellation ends the outage."""
    name = start_outage()
    member().run("app", "drill", "checkout", "--cancel", name)
    wait_for("the killed processes to return", lambda: process_ids(TEST), lambda running: len(running) == 2 * len(DATA_CENTERS))
    assert cluster.get("operation", name)["status"]["state"] == "cancelled"


def crash():
    """The drill continues after a crash of the control plane."""
    name = start_outage()
    os.kill(cluster.control_pid(), signal.SIGKILL)
    cluster.wait_control()
    assert "survived the loss" in member().run("operation", "watch", name)


def stateful():
    """A singleton, a durable cache and the members of a cluster are killed too, and fail over."""
    project = copy_example()
    replace(project / "dujiang.yaml", "name: checkout", "name: till\ncache: { memory_mib: 16, durable: true }")
    replace(project / "dujiang.yaml", "singleton: false", "singleton: true")
    member().run("app", "deploy", project)

    registry = Path(WORKSPACE.name, "registry")
    registry.mkdir()
    shutil.copy(PROGRAMS / "etcd_member.py", registry)
    script = ["/usr/bin/python3", "etcd_member.py"]
    ports = {"client": {"port": 2379}, "peer": {"port": 2380, "peers_only": True}}
    members = {"volume_mib": 512, "ports": ports, "scripts": {"status": [*script, "status"]}}
    fields = {"name": "registry", "command": [*script, "start"], "cpu_millis": 500, "memory_mib": 256, "members": members}
    (registry / "dujiang.yaml").write_text(json.dumps(fields))
    member().run("app", "deploy", registry)

    with undisturbed_neighbor():
        output = member().run("app", "drill", "till", "--load", DRILL["load"], "--check", DRILL["check"])

    for expected in "singleton/till", "till-cache", "registry-0", "survived the loss":
        assert expected in output, expected


PHASES = {phase.__name__: phase for phase in (deploy, sound, fragile, bypass, cancel, crash, stateful)}

if __name__ == "__main__":
    with WORKSPACE, in_scope(TEST):
        for phase in sys.argv[1:]:
            report(f"==== {PHASES[phase].__doc__}")
            PHASES[phase]()
