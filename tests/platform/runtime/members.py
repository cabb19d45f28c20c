"""Singletons and the members of a clustered application, through rollouts and faults."""

import base64
import contextlib
import functools
import itertools
import json
import os
import signal
import threading
import unittest

import cluster
from applications import Application
from clients import Load
from cluster import DATA_CENTERS, EXIT_FAILED, FAR, IMAGE, NEAR, dujiang, frozen_all, processes_of, run, unique, wait_for

PYTHON = "/usr/bin/python3"
CENSUS_INTERVAL = 0.05
WRITE_INTERVAL = 0.2
# A load pauses for 50 ms after each request, and no lease lasts longer than 15 s.
REQUESTS_PER_LONGEST_LEASE = 320
# The last arguments of the programs of `scheduler`.
SINGLETONS = ["single-web", "single-worker", "single-helper"]


@contextlib.contextmanager
def repeating(action, interval):
    """Calls `action` on another thread, at least once, while the context lasts."""
    stopping = threading.Event()

    def repeat():
        action()
        while not stopping.wait(interval):
            action()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


def delete_pod(application, host, *options):
    selector = f"dujiang.io/application={application.id},dujiang.io/host={host}"
    run("kubectl", "delete", "pods", "--all-namespaces", "--selector", selector, "--wait=false", *options)


@functools.cache
def scheduler():
    """Has a web process and a worker, which are both singletons by default. The worker has a child in another session."""
    helper = [PYTHON, "-c", "import signal; signal.pause()", "single-helper"]
    script = f"import signal, subprocess; subprocess.Popen({helper}, start_new_session=True); signal.pause()"
    worker = {"command": [PYTHON, "-c", script, "single-worker"]}
    command = [PYTHON, "-u", "http_fixture.py", "single-web"]
    fields = {"singleton": None, "processes": {"beat": worker}, "database": True}
    return Application("scheduler", data_centers=DATA_CENTERS, command=command, **fields).start()


def programs(*names):
    return cluster.find_processes(lambda _, arguments: arguments[0] == PYTHON and set(names) & set(arguments))


def count_copies(name):
    """Counts the sandboxes or containers that run a program. Until its `exec`, a forked child looks like its parent."""
    namespaces = set()
    for directory in programs(name):
        with contextlib.suppress(OSError):
            namespaces.add(os.readlink(directory / "ns/mnt"))

    return len(namespaces)


def shims():
    """The processes through which the container runtime stops containers."""
    return cluster.find_processes(lambda _, arguments: "containerd-shim" in arguments[0])


class Singletons(unittest.TestCase):
    def setUp(self):
        self.application = scheduler()
        wait_for("all programs", lambda: len(programs(*SINGLETONS)) == len(SINGLETONS))
        cluster.wait_replicated()
        self.host = self.wait_for_holder(lambda host: host == cluster.get("unit", "scheduler")["status"]["home"])

        # The count includes stopped processes, which could continue at any moment.
        counts = set()
        self.addCleanup(lambda: self.assertEqual(max(counts), 1, "the most copies of one singleton that existed at once"))
        self.enterContext(repeating(lambda: counts.update(map(count_copies, SINGLETONS)), CENSUS_INTERVAL))

    def wait_for_holder(self, accept):
        def observe():
            return cluster.get("application", "scheduler")["status"]["singleton"]

        return wait_for("the singletons", observe, lambda status: status["ready"] and accept(status["host"]))["host"]

    def wait_for_successor(self):
        successor = self.wait_for_holder(lambda host: host != self.host)
        wait_for("a response", self.application.via(successor).describe)

    def writes(self):
        """Requests that no gateway may repeat. None of them may fail."""
        return Load(lambda dc: self.application.via(dc).invoke("describe"))

    def test_returning_singleton_finds_no_old_cache_entry(self):
        notes = Application("notes", singleton=None, data_centers=[NEAR, FAR], cache={"memory_mib": 16}).start()

        def holder():
            status = cluster.get("application", "notes")["status"]["singleton"]
            return status["ready"] and status["host"]

        first = wait_for("the singleton", holder)
        notes.cache("SET rate old")
        for _ in range(2):
            drained = wait_for("the singleton", holder)
            dujiang("datacenter", "drain", drained)
            wait_for("a successor", holder, lambda host: host and host != drained)
            dujiang("datacenter", "undrain", drained)
        self.assertEqual((holder(), notes.cache("GET rate")), (first, None))

    def test_singletons_follow_the_primary(self):
        with self.writes():
            for dc in [next(dc for dc in DATA_CENTERS if dc != self.host), self.host]:
                cluster.move("scheduler", dc)
                self.wait_for_holder(dc.__eq__)

    def test_singletons_outlast_the_control_plane(self):
        before = programs(*SINGLETONS)
        self.addCleanup(cluster.wait_control)
        with self.writes() as load, cluster.frozen(cluster.control_pid()):
            load.wait_for_requests(REQUESTS_PER_LONGEST_LEASE)
        self.assertEqual(programs(*SINGLETONS), before)

    def test_every_gateway_reaches_the_one_instance(self):
        instances = {self.application.via(dc).invoke("describe")["instance"] for dc in DATA_CENTERS}
        self.assertEqual(len(instances), 1)

        [sidecar] = cluster.find_processes(lambda _, arguments: arguments[1:2] == ["sidecar"] and self.is_web_sidecar(arguments))
        identity = next(argument for argument in (sidecar / "cmdline").read_text().split("\0") if argument.startswith("--identity="))
        self.assertIn("error", self.application.invoke("read", path=identity.removeprefix("--identity=")))

    @staticmethod
    def is_web_sidecar(arguments):
        return any(argument == "--singleton=web" or argument.endswith("/process-web.lock") for argument in arguments)

    def test_rollout_replaces_the_instance_and_is_undone(self):
        version = unique("version")
        with self.writes():
            self.application.deploy(env={"VERSION": version})
        self.assertEqual(self.application.describe()["env"]["VERSION"], version)

        broken = [PYTHON, "-c", "raise SystemExit('the schedule is invalid')"]
        self.assertIn("the schedule is invalid", self.application.deploy(EXIT_FAILED, command=broken))
        self.assertEqual(wait_for("the old version", self.application.describe)["env"]["VERSION"], version)

    def test_drain_hands_the_singletons_over(self):
        dujiang("datacenter", "drain", self.host)
        self.addCleanup(dujiang, "datacenter", "undrain", self.host)
        self.wait_for_successor()

    def test_host_without_agent_loses_its_singletons(self):
        self.addCleanup(cluster.wait_control)
        with frozen_all(processes_of(self.host, lambda arguments: arguments[1:2] == ["agent"])):
            self.wait_for_successor()

    def test_kernel_kills_the_singletons_of_a_stalled_machine(self):
        def is_in_pod(_, arguments):
            return arguments[0].startswith("/dujiang/launcher/") and "serve" in arguments or "--singleton" in "".join(arguments)

        self.addCleanup(cluster.wait_control)
        old = programs(*SINGLETONS)
        pods = cluster.find_processes(is_in_pod) + shims() if IMAGE else []
        # The guard must still stop the primary.
        host = processes_of(self.host, lambda arguments: arguments[1:2] != ["guard"])
        with frozen_all(host + old + pods):
            wait_for("the programs to be killed", lambda: set(old) & set(programs(*SINGLETONS)), lambda left: not left)
        wait_for("a new instance", self.application.describe)

    def test_replacement_of_a_deleted_pod_waits_for_its_turn(self):
        """After a forced deletion, Kubernetes starts another Pod although the old Pod still runs."""
        before = self.application.describe()["instance"]
        delete_pod(self.application, self.host, "--force")
        wait_for("another instance", self.application.describe, lambda seen: seen["instance"] != before)

    def test_singletons_outlast_the_kubernetes_api(self):
        def reports():
            instances = json.loads(dujiang("status", "-A", "-o", "json"))["agents"][self.host]["instances"]
            return [report for name, report in instances.items() if name.startswith(self.application.id)]

        def count_ready(note):
            return sum(report["ready"] and report["note"].startswith(note) for report in reports())

        wait_for("ready Pods", lambda: count_ready("Pod ") == 2)
        before = programs(*SINGLETONS)
        with frozen_all(cluster.find_processes(lambda _, arguments: arguments[0] == "kube-apiserver")):
            wait_for("ready Pods without the API", lambda: count_ready("Kubernetes:") == 2)
        self.assertEqual(programs(*SINGLETONS), before)

    # A skipped test would count as not run.
    if not IMAGE:
        del test_replacement_of_a_deleted_pod_waits_for_its_turn, test_singletons_outlast_the_kubernetes_api


@functools.cache
def registry():
    """Three members of etcd."""
    script = [PYTHON, "etcd_member.py"]
    members = {
        "volume_mib": 512,
        "disposable": True,
        "ports": {"client": {"port": 2379}, "peer": {"port": 2380, "peers_only": True}},
        "scripts": {"status": [*script, "status"]},
        "bindings": {"ETCD_URL": "http://$(HOST):2379"},
    }
    no_web = dict.fromkeys(["probe", "hostnames", "routes"])
    fields = {"command": [*script, "start"], "data_centers": DATA_CENTERS, "cpu_millis": 500, "members": members}

    application = Application("registry", program="etcd_member.py", **no_web, **fields)
    application.deploy()
    return application


@functools.cache
def registry_client():
    return Application("lookup", NEAR, uses={registry().name: None}).start()


def is_ancestor(ancestor, process):
    parent = process.with_name((process / "stat").read_text().rsplit(")", 1)[1].split()[1])
    return parent == ancestor or parent.exists() and is_ancestor(ancestor, parent)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def servers(index=None):
    prefix = "--name=registry-" if index is None else f"--name=registry-{index}"
    return cluster.find_processes(lambda _, arguments: arguments[0] == "/usr/bin/etcd" and arguments[1].startswith(prefix))


class Members(unittest.TestCase):
    def setUp(self):
        self.client = registry_client()
        self.environment = self.client.describe()["env"]
        self.prefix = unique("key")
        self.numbers = itertools.count()
        self.acknowledged = []

        self.addCleanup(self.check_acknowledged_writes)
        self.enterContext(repeating(self.write, WRITE_INTERVAL))
        self.wait_for_writes()

    def call(self, url, method, **request):
        return self.client.call(url=url, path=f"/v3/{method}", body=json.dumps(request)).json()

    def member_url(self, index):
        return self.environment["ETCD_URL"].replace(".100:", f".{index + 1}:")

    def write(self):
        key = encode(f"{self.prefix}/{next(self.numbers)}")
        with contextlib.suppress(AssertionError, OSError):
            self.call(self.environment["ETCD_URL"], "kv/put", key=key)
            self.acknowledged.append(key)

    def wait_for_writes(self):
        target = len(self.acknowledged) + 3
        wait_for("writes", lambda: len(self.acknowledged) >= target)

    def check_acknowledged_writes(self):
        keys = {"key": encode(f"{self.prefix}/"), "range_end": encode(f"{self.prefix}0")}
        for index in range(len(DATA_CENTERS)):
            stored = wait_for(f"member {index}", lambda: self.call(self.member_url(index), "kv/range", **keys))
            self.assertLessEqual(set(self.acknowledged), {entry["key"] for entry in stored["kvs"]})

    def test_applications_reach_only_the_client_port(self):
        host = self.environment["SERVICE_REGISTRY_HOST"]
        self.assertEqual([self.client.invoke("dial", host=host, port=port)["connected"] for port in [2379, 2380]], [True, False])

    def test_rollout_restarts_one_member_at_a_time(self):
        before = set(servers())
        counts = set()
        with repeating(lambda: counts.add(len(servers())), CENSUS_INTERVAL):
            registry().deploy(env={"VERSION": unique("version")})

        self.assertEqual(counts, {2, 3})
        self.assertFalse(before & set(servers()))

    def test_failed_rollout_stops_at_the_first_member(self):
        before = set(servers())
        broken = [PYTHON, "-c", "raise SystemExit('the option is unknown')"]
        self.assertIn("the option is unknown", registry().deploy(EXIT_FAILED, command=broken))
        self.assertEqual(len(before & set(servers())), 2)

    def test_members_return_to_their_volumes(self):
        """A new Pod has another IP address, which the peers and the client must learn."""
        before = set(servers())
        if IMAGE:
            for dc in DATA_CENTERS:
                delete_pod(registry(), dc)
        else:
            for server in before:
                os.kill(int(server.name), signal.SIGKILL)

        wait_for("new servers", lambda: set(servers()), lambda seen: len(seen) == len(before) and not seen & before)
        self.wait_for_writes()

    def test_replaced_member_copies_the_data(self):
        [server] = servers(DATA_CENTERS.index(FAR))
        (server / "root/volume/marker").touch()

        def refusal():
            try:
                dujiang("service", "replace-member", "registry", "--dc", FAR)
            except AssertionError as error:
                return str(error)
            return ""

        # Two members suffice for writes, so the third member can still be starting after another test has killed it.
        self.assertEqual(wait_for("the other members", refusal, lambda text: "must have caught up first" not in text), "")

        [server] = servers(DATA_CENTERS.index(FAR))
        self.assertFalse((server / "root/volume/marker").exists())

    def test_frozen_member_is_bypassed_and_restarted(self):
        index = DATA_CENTERS.index(NEAR)
        before = servers(index)
        with frozen_all(before):
            self.wait_for_writes()
            wait_for("another server", lambda: servers(index), lambda seen: seen and seen != before)

    def test_replacement_of_a_deleted_pod_waits_for_the_volume(self):
        """The old server cannot be stopped, and Kubernetes starts another Pod on its volume."""
        index = DATA_CENTERS.index(FAR)
        before = servers(index)
        shim = next(shim for shim in shims() if is_ancestor(shim, before[0]))

        with frozen_all([shim]):
            delete_pod(registry(), FAR, "--force")
            wait_for("the new Pod to wait", lambda: "still uses the volume" in dujiang("app", "logs", "registry", "-n", "200"))
            self.assertEqual(servers(index), before)
        wait_for("another server", lambda: servers(index), lambda seen: seen and seen != before)

    if not IMAGE:
        del test_replacement_of_a_deleted_pod_waits_for_the_volume
