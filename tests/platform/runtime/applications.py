"""The applications under test. Each is deployed on first use and shared; a test that changes one restores it."""

import functools
import json
import tempfile
from pathlib import Path

import cluster
from clients import Client
from cluster import DATA_CENTERS, DEV, DMZ, HOME, IMAGE, NEAR, TIMEOUT, dujiang, wait_for

PROGRAMS = Path(__file__).resolve().parent / "programs"
WORKSPACE = tempfile.TemporaryDirectory(prefix="dujiang-runtime-")
MEMORY_MIB = 256
DMZ_INSTANCES_MAX = 2
LIMITED_BODY_BYTES = 1024
LARGE_BODY_BYTES = 129 << 20
INDEX_PAGE = "<h1>Dujiang</h1>\n"


@functools.cache
def create_environments():
    cluster.apply("Zone", "dev-test", approval=False)
    cluster.apply("Zone", "dmz", approval=True)
    cluster.apply("Tenant", "suite")
    cluster.apply("Project", "runtime")
    cluster.apply("Environment", "dev", zone="dev-test", quota={"cpu": 4, "memory_mib": 16 * MEMORY_MIB})
    cluster.apply("Environment", "edge", zone="dmz", quota={"memory_mib": DMZ_INSTANCES_MAX * MEMORY_MIB})


class Application(Client):
    """A project directory, and a client of its hostname."""

    def __init__(self, name, dc=HOME, program="http_fixture.py", **fields):
        super().__init__(f"{name}.localhost", dc)
        self.name, self.directory = name, Path(WORKSPACE.name, name)
        self.project = {
            "name": name,
            "environment": DEV,
            "image": IMAGE,
            "command": ["/usr/bin/python3", "-u", program],
            "files": [program],
            "probe": "/health",
            "cpu_millis": 200,
            "memory_mib": MEMORY_MIB,
            "singleton": False,
            "idempotent_timers": True,
            "snowflake_workers": 1024 if IMAGE else None,
            "instances": 1,
            "data_centers": [dc],
            "hostnames": [self.hostname],
            "routes": [{"prefix": "/"}],
            **fields,
        }
        self.directory.mkdir(exist_ok=True)
        (self.directory / program).write_text((PROGRAMS / program).read_text())

    @functools.cached_property
    def id(self):
        """The name under which hosts, databases and other programs know the deployed application."""
        return cluster.id_of("application", f"{self.project['environment']}/{self.name}")

    def deploy(self, status=0, **changes):
        """Deploys the project with `changes`, which the next deployment reverts. Returns the output."""
        create_environments()
        project = {name: value for name, value in {**self.project, **changes}.items() if value is not None}
        (self.directory / "dujiang.yaml").write_text(json.dumps(project))
        return dujiang("app", "deploy", self.directory, "--scope", project["environment"], "--timeout", f"{2 * TIMEOUT}s", status=status)

    def start(self, check=lambda client: client.request("/").status == 200):
        self.deploy()
        for dc in DATA_CENTERS:
            wait_for(f"{self.name} to respond via {dc}", lambda: check(self.via(dc)))
        return self

    def wait_for_setting(self, kind, key, value):
        wait_for(f"{key} in the {kind} of {self.name}", lambda: self.invoke("settings")[kind].get(key), lambda seen: seen == value)

    def instances(self):
        """The instances that serve a series of requests."""
        return {self.describe()["instance"] for _ in range(12)}


@functools.cache
def shop():
    """Runs in all data centers, with a database, a cache and a job. Calls `stock`."""
    jobs = [{"path": "/job", "schedule": "*/2 * * * * *"}]
    fields = {"database": True, "cache": {"memory_mib": 16}, "services": ["stock"], "jobs": jobs}
    application = Application("shop", data_centers=DATA_CENTERS, **fields).start()
    cluster.move("shop", HOME)
    schema = [
        "CREATE TABLE IF NOT EXISTS commits (client text, number integer, PRIMARY KEY (client, number))",
        "CREATE TABLE IF NOT EXISTS job_runs (id bigserial PRIMARY KEY, instance text NOT NULL, key text NOT NULL)",
        "CREATE TABLE IF NOT EXISTS receipts (key text NOT NULL, body text NOT NULL, instance text NOT NULL)",
        "SELECT true",
    ]
    wait_for("the database of shop", lambda: application.sql(*schema))
    wait_for("the cache of shop", lambda: application.cache("PING"))
    return application


@functools.cache
def stock():
    """The callee and subscriber of `shop`, outside its home. Has routes with limits."""
    routes = [
        {"prefix": "/strict/", "limits": {"timeout_s": 1, "body_bytes": LIMITED_BODY_BYTES}},
        {"prefix": "/lenient/", "limits": {"timeout_s": 80, "body_bytes": LARGE_BODY_BYTES}},
        {"prefix": "/message", "deduplicates": True},
        {"prefix": "/"},
    ]
    return Application("stock", NEAR, services=["shop"], routes=routes).start()


@functools.cache
def intruder():
    """Shares the environment and the home host of `shop`, but does not declare `shop`. Has no permission for `rates`."""
    return Application("intruder", services=["stock", "echo", "rates"]).start()


@functools.cache
def rates():
    """The only application in the DMZ."""
    return Application("rates", environment=DMZ).start()


@functools.cache
def site():
    command = ["/usr/bin/python3", "-m", "http.server", "--bind", "127.0.0.1", "$(PORT)"]
    application = Application("site", command=command, files=["index.html"], probe=None)
    (application.directory / "index.html").write_text(INDEX_PAGE)
    return application.start()


@functools.cache
def echo():
    """The gRPC service."""

    def responds(client):
        with client.grpc_channel() as channel:
            if error := channel.unary_unary("/suite.Echo/Unary").future(b"ready", timeout=10).exception():
                raise AssertionError(error)
        return True

    return Application("echo", program="grpc_fixture.py", probe=None).start(responds)


def job_runs(count):
    """Waits for `count` further runs of the job of `shop`, and returns their instances and idempotency keys."""
    [[last]] = shop().sql("SELECT coalesce(max(id), 0) FROM job_runs")
    query = ["SELECT instance, key FROM job_runs WHERE id > %s ORDER BY id", last]
    return wait_for(f"{count} job runs", lambda: shop().sql(query), lambda rows: len(rows) >= count)


def outbox_insert(body, path="/message"):
    return ["INSERT INTO outbox.messages (destination, path, body) VALUES ('stock', %s, %s) RETURNING id", path, body]


def pending_messages():
    return shop().sql("SELECT id, attempts, next_attempt_at, last_error FROM outbox.pending WHERE destination = 'stock'")


def receipts(tag):
    """The idempotency key, body and consuming instance of each delivery whose body contains `tag`."""
    return shop().sql(["SELECT key, body, instance FROM receipts WHERE strpos(body, %s) > 0", tag])
