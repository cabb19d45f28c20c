"""Takes the existing applications in examples/ through deployments, moves and the loss of a data center.

It needs a running platform and the variables that suite.py describes. After `deploy`, any phase can run by itself. The first
failure ends the run and prints the relevant logs.

With IMAGE, Django runs on Kubernetes, from images that are built in that repository. IMAGE_PACKAGES is then a directory into which
`pip install --root` has installed its requirements.
"""

import argparse
import contextlib
import http.client
import re
import subprocess
import sys

sys.dont_write_bytecode = True

import cluster
import sites
from applications import WORKSPACE
from cluster import DATA, DATA_CENTERS, DUJIANG, EXIT_FAILED, HOME, IMAGE, TIMEOUT, dujiang, unique, wait_for
from deployments import ROOT, Deployment, member, report

SITES = {site.example: site for site in [sites.Django, sites.Express, sites.Spring, sites.Kinto, sites.IHateMoney]}
MOVES = 5
REQUEST_ERRORS = (AssertionError, OSError, http.client.HTTPException)
# After a failover, each pooled connection may fail once.
WRITES_AFTER_RECOVERY = 6
SITE_HEADER = "Document archive"
LOG_LINES = 25


def django_among(deployments):
    return [deployment for deployment in deployments if isinstance(deployment.site, sites.Django)]


def site_headers(django):
    """The versions that the gateways serve."""
    pages = [django.new_browser(dc).get("/admin/login/").text for dc in DATA_CENTERS]
    return {re.search(f"{SITE_HEADER}[^<]*", page)[0] for page in pages}


def edit_site_header():
    """A new header, and the edit that sets it."""
    header = unique(SITE_HEADER)
    return header, ("archive/urls.py", SITE_HEADER, header)


def deploy(deployments):
    if django_among(deployments):
        with cluster.in_scope(cluster.PLATFORM):
            dujiang("apply", "-f", ROOT / "examples/storage.yaml")

    for deployment in deployments:
        for key in deployment.site.secrets:
            member().run("secret", "set", deployment.name, key, stdin=sites.PASSWORD if key == "admin_password" else unique("secret"))
        deployment.deploy()


def use(deployments):
    for deployment in deployments:
        for dc in DATA_CENTERS:
            deployment.write(deployment.via(dc))
        deployment.write(deployment.via(HOME), sites.LARGE)
        deployment.verify()

    for django in django_among(deployments):
        django.execute("python", "-c", (ROOT / "tests/platform/runtime/programs/s3_client.py").read_text())
        for dc in DATA_CENTERS:
            path = f"/documents/?{unique('marker')}"
            wait_for(f"the instance in {dc} to serve its own gateway", lambda: django.via(dc).get(path) and path in django.log(dc))


def redeploy(deployments):
    for deployment in deployments:
        with deployment.in_use():
            if django_among([deployment]):
                header, edit = edit_site_header()
                deployment.deploy(edit)
                assert site_headers(deployment) == {header}
            else:
                version = unique("version")
                deployment.deploy(("dujiang.yaml", "\nenv:\n", f"\nenv:\n  DEPLOYED_VERSION: {version}\n"))
                assert version in deployment.execute("printenv", "DEPLOYED_VERSION")


def rollback(deployments):
    """The version that is rolled back runs its nightly process every few seconds."""
    for django in django_among(deployments):
        previous = site_headers(django)
        header, edit = edit_site_header()

        def measured_size():
            documents = django.site.documents(django.browsers[-1])
            return next(document["size_bytes"] for document in documents if document["title"] == django.acknowledged[0])

        with django.in_use():
            django.deploy(edit, ("dujiang.yaml", "0 19 * * *", "*/10 * * * * *"))
            assert site_headers(django) == {header}
            assert wait_for("the scheduled process", measured_size) == sites.UPLOAD_BYTES

            member().run("app", "rollback", django.name)
            assert site_headers(django) == previous


def failures(deployments):
    """Each failing version would also have changed the page and taken its routes away."""
    for django in django_among(deployments):
        previous = site_headers(django)
        _, edit = edit_site_header()
        edits = [edit, ("dujiang.yaml", "prefix: / ", "prefix: /v2/ "), ("dujiang.yaml", "archive.localhost", "other.localhost")]

        migration = ("documents/migrations/0001_initial.py", "initial = True", "dependencies = [('documents', '0000_missing')]")
        faults = {"nonexistent parent node ('documents', '0000_missing')": migration}
        # The platform does not build images.
        if not IMAGE:
            faults["No module named 'missing_module'"] = ("archive/settings.py", "import os", "import missing_module")

        with django.in_use():
            for message, fault in faults.items():
                assert message in django.deploy(fault, *edits, status=EXIT_FAILED), f"the output lacks {message!r}"
                assert site_headers(django) == previous


def restart(deployments):
    for django in django_among(deployments):

        def starts():
            return [django.log(dc).count(banner) for dc in DATA_CENTERS for banner in ["Starting gunicorn", "Listening on"]]

        before = starts()
        with django.in_use():
            member().run("app", "restart", django.name)
        wait_for("new web and worker processes", starts, lambda after: all(new > old for new, old in zip(after, before)))


def moves(deployments):
    for deployment in deployments:
        home = DATA_CENTERS.index(cluster.get("unit", deployment.name)["status"]["home"])
        with deployment.in_use(sessions=len(DATA_CENTERS)) as loads:
            for step in range(1, MOVES + 1):
                dc = DATA_CENTERS[(home + step) % len(DATA_CENTERS)]
                cluster.move(deployment.name, dc)
                report(f"{deployment.name}: moved to {dc}")
                loads[0].wait_for_requests()


def rotation(deployments):
    """Afterwards, new instances start from a release and with secrets that the retired keys have signed and encrypted."""
    for django in django_among(deployments):
        with django.in_use():
            cluster.rotate_keys("platform-secret", "object-store", "release-signing")
            member().run("app", "restart", django.name)


def gather_primaries(deployments):
    """Returns a data center that has the primary of every database and of the durable cache."""
    dc = cluster.get("unit", deployments[0].name)["status"]["home"]
    for django in django_among(deployments):
        for kind in ["bucket", "cache"]:
            dujiang("wait", kind, django.name, "--for", "condition=Replicated", "--timeout", f"{TIMEOUT}s")
        status = cluster.get("cache", django.name)["status"]
        dc = status["members"][status["primary"]]["dc"]

    for deployment in deployments:
        cluster.move(deployment.name, dc)
    cluster.wait_replicated()
    return dc


def wait_recovered(deployment, dc):
    def write_repeatedly():
        for _ in range(WRITES_AFTER_RECOVERY):
            deployment.write(deployment.via(dc))
        return True

    wait_for(f"{deployment.name} to accept writes via {dc}", write_repeatedly)
    report(f"{deployment.name}: accepts writes via {dc}")


def loss(deployments):
    lost = gather_primaries(deployments)
    survivors = [dc for dc in DATA_CENTERS if dc != lost]

    with contextlib.ExitStack() as outage:
        with contextlib.ExitStack() as loads:
            for deployment in deployments:
                loads.enter_context(deployment.load(deployment.browsers[0], tolerated=REQUEST_ERRORS))

            outage.enter_context(cluster.powered_off(lost))
            report(f"{lost} is powered off")
            wait_for("the failovers", cluster.homes, lambda homes: lost not in homes.values())

        for deployment in deployments:
            for dc in survivors:
                wait_recovered(deployment, dc)
            # Jobs are exempt: Redis replicates asynchronously, and RQ does not repeat the job of a killed worker.
            deployment.verify_stored(deployment.acknowledged, survivors)

            for dc in survivors:
                deployment.write(deployment.sign_in(dc))
            deployment.verify(survivors)

    report(f"{lost} is back")
    for deployment in deployments:
        written_during_outage = deployment.acknowledged[-WRITES_AFTER_RECOVERY:]
        wait_recovered(deployment, lost)
        deployment.verify_stored(written_during_outage, [lost])


PHASES = {phase.__name__: phase for phase in [deploy, use, redeploy, rollback, failures, restart, moves, loss, rotation]}


def print_diagnostics(deployments):
    """Prints the status, the end of the applications' logs without successful requests, and the last warnings of other logs."""
    subprocess.run([DUJIANG, "status", "-A", "--data", DATA], check=False)

    names = tuple(deployment.name for deployment in deployments)
    for path in sorted([*DATA.glob("log/*.log"), *DATA.glob("dc/*/log/*.log")]):
        lines = path.read_text(errors="replace").splitlines()
        if path.name.startswith(names):
            lines = [line for line in lines if not re.search(r'HTTP/1\.1\\?" [23]', line)]
        else:
            lines = [line for line in lines if re.search("WARN|ERROR|FATAL", line)]

        if lines:
            print(f"--- {path}", *lines[-LOG_LINES:], sep="\n", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("examples", nargs="+", choices=SITES)
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=[phase for phase in PHASES if phase != "rotation"])
    arguments = parser.parse_args()

    deployments = [Deployment(SITES[example]) for example in arguments.examples]
    try:
        for phase in arguments.phases:
            report(f"== {phase}")
            PHASES[phase](deployments)
    except Exception:
        print_diagnostics(deployments)
        raise

    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
