"""Faults and other tests that take long. Each restores the platform, so that its failure does not affect the others."""

import http.client
import json
import os
import re
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor

import applications
import cluster
from applications import job_runs, outbox_insert, pending_messages, rates, receipts, shop, stock
from clients import REQUEST_TIMEOUT, Client, Load
from cluster import DATA, DATA_CENTERS, DUJIANG, FAR, HOME, IMAGE, NEAR, TIMEOUT, dujiang, unique, wait_for
from contract import RuntimeTestCase
from writers import WRITERS, PgbenchWriter, Subprocess, wait_for_commits


class LocalClient(Client):
    """A client of a program that listens on this machine without a gateway."""

    def __init__(self, port):
        super().__init__("127.0.0.1")
        self.port = port

    def connect(self):
        return http.client.HTTPConnection(self.hostname, self.port, timeout=REQUEST_TIMEOUT)


class Failures(RuntimeTestCase):
    def start_writers(self, dc):
        """Starts the writers on the instance in `dc`, and leaves the unit's home there."""
        application, writers = shop().via(dc), []
        self.addCleanup(cluster.move, "shop", HOME)
        cluster.move("shop", dc)
        for writer_type in WRITERS:
            writers.append(writer_type(application))
            self.addCleanup(writers[-1].close)
        self.addCleanup(cluster.move, "shop", dc)
        print(f"[{', '.join(writer.name.split('-')[0] for writer in writers)}]", end=" ", flush=True)
        wait_for_commits(writers)
        return writers

    def test_ten_moves_without_error_or_reconnect(self):
        writers = self.start_writers(HOME)
        for dc in [NEAR, FAR, HOME, FAR, NEAR, HOME, NEAR, FAR, NEAR, HOME]:
            cluster.move("shop", dc)
            wait_for_commits(writers)
        for writer in writers:
            with self.subTest(writer.name):
                self.assertEqual(writer.stop(), ([], 0))

    def test_data_center_loss_loses_no_acknowledged_commit(self):
        application, greeting = shop(), unique("greeting")
        for unit, dc in cluster.homes().items():
            self.addCleanup(cluster.in_scope(cluster.PLATFORM)(cluster.move), unit, dc)
        writers = self.start_writers(NEAR)
        cluster.move("shop", HOME)
        cluster.wait_replicated()
        wait_for_commits(writers)
        with cluster.powered_off(HOME):
            wait_for("the failovers", cluster.homes, lambda homes: HOME not in homes.values())
            wait_for_commits([writer for writer in writers if not isinstance(writer, PgbenchWriter)])
            dujiang("config", "set", "shop", f"greeting={greeting}")
        cluster.move("shop", NEAR)
        for writer in writers:
            with self.subTest(writer.name):
                errors, lost = writer.stop()
                self.assertEqual(lost, 0, errors)
        with self.subTest("a data center that was cut off receives the current configuration"):
            cluster.move("shop", HOME)
            application.wait_for_setting("config", "greeting", greeting)

    def test_everything_serves_without_control_server(self):
        application, callee = shop(), stock()

        def use_bindings(dc):
            client = application.via(dc)
            client.sql(["INSERT INTO commits VALUES (%s, 0)", unique("load")])
            client.cache("INCR requests")
            client.call(service="stock", path="/").json()
            client.invoke("settings")

        def change_configuration():
            greeting = unique("greeting")
            for target in [application, callee]:
                wait_for("the control server", lambda: dujiang("config", "set", target.name, f"greeting={greeting}"))
            for target in [application, callee]:
                target.wait_for_setting("config", "greeting", greeting)

        self.addCleanup(cluster.wait_control)
        pid, tag = cluster.control_pid(), unique("order")
        with Load(use_bindings):
            with cluster.frozen(pid):
                # Ten runs of the job outlast the timeouts of all connections to the control server.
                job_runs(10)
                application.sql(outbox_insert(json.dumps({"tag": tag})))
                wait_for("the delivery", lambda: receipts(tag))
            change_configuration()
            # The supervisor starts another control server, which at first has no reports of any instance.
            pid = cluster.control_pid()
            os.kill(pid, signal.SIGKILL)
            wait_for("another control server", cluster.control_pid, lambda other: other != pid)
            cluster.wait_control()
            change_configuration()
            change_configuration()

    def test_replaced_subscriber_completes_its_message(self):
        sender, subscriber, tag, keys = shop(), stock(), unique("order"), []

        def refill():
            for _ in range(3 - len(pending_messages())):
                keys.extend(sender.sql(outbox_insert(json.dumps({"tag": tag, "seconds": 2})))[0])
            return {instance for _, _, instance in receipts(tag)}

        self.addCleanup(subscriber.deploy)
        self.addCleanup(sender.sql, "DELETE FROM outbox.messages WHERE destination = 'stock'")
        old = wait_for("the first delivery", refill)
        with ThreadPoolExecutor(1) as executor:
            rollout = executor.submit(subscriber.deploy, env={"RELEASE": tag})
            wait_for("deliveries to the new instance", refill, lambda seen: rollout.done() and (rollout.exception() or seen - old))
            rollout.result()
        # A message that was rejected for good would remain in the outbox, and one that was not acknowledged would be repeated.
        wait_for("an empty outbox", pending_messages, lambda rows: not rows)
        self.assertCountEqual([key for key, _, _ in receipts(tag)], keys)

    def test_hung_instance_is_bypassed_and_restarted(self):
        routes = [{"prefix": "/", "limits": {"timeout_s": 30}}]
        application = applications.Application("orders", data_centers=DATA_CENTERS, database=True, probe=None, routes=routes).start()
        self.addCleanup(dujiang, "delete", "application", "orders", "--yes")

        def instances():
            return [application.via(dc).invoke("describe")["instance"] for dc in DATA_CENTERS]

        def is_ready():
            reports = json.loads(dujiang("status", "-A", "-o", "json"))["agents"][HOME]["instances"]
            return all(report["ready"] for name, report in reports.items() if name.startswith(application.id))

        before = wait_for("each data center to serve", instances, lambda seen: len(set(seen)) == len(DATA_CENTERS))
        application.invoke("hang")
        wait_for("the status to show it", is_ready, lambda ready: not ready)
        with Load(lambda dc: application.via(dc).sql("SELECT 1")):
            wait_for("the restart of only that instance", instances, lambda seen: seen[0] not in before and seen[1:] == before[1:])

    def test_long_requests_outlast_a_rollout_with_a_failed_probe(self):
        """The parts run concurrently, because each of them waits for up to a minute."""
        publisher, application = shop(), stock()
        with ThreadPoolExecutor() as executor:
            streams = executor.map(lambda dc: publisher.via(dc).request("/events/25"), [HOME, FAR])
            slow = executor.submit(application.request, "/lenient/sleep", b'{"seconds": 62}')

            with self.subTest("the rollout shows the cause and the log"):
                output = self.failed_rollout(probe="/unhealthy")
                self.assertIn("is not ready", output)
                self.assertIn("the index is not loaded", output)
            with self.subTest("an event stream survives an idle period"):
                for response in streams:
                    self.assertEqual(response[:2], (200, "data: first\n\ndata: second\n\n"))
            with self.subTest("a route can exceed the default timeout"):
                self.assertEqual(slow.result().status, 200)

    def test_route_can_exceed_default_body_limit(self):
        size = applications.LARGE_BODY_BYTES
        self.assertEqual(stock().request("/lenient/upload", b"x" * size).json()["body_bytes"], size)

    def test_autoscaling_stops_at_quota(self):
        application, limit = rates(), applications.DMZ_INSTANCES_MAX

        def refusals():
            return sum(log.read_text().count("the quota does not allow more instances") for log in DATA.glob("log/control*.log"))

        def instances():
            return cluster.get("application", f"{cluster.DMZ}/rates")["spec"]["instances"]

        self.addCleanup(application.deploy)
        before = refusals()
        application.deploy(autoscale={"min": 1, "max": 2 * limit, "requests_per_second": 1})
        with Load(lambda dc: application.via(dc).invoke("describe")):
            wait_for("more instances", instances, lambda count: count > 1)
            wait_for("the autoscaler to reach the quota", refusals, lambda count: count > before)
            self.assertEqual(instances(), limit)
            wait_for(f"{limit} serving instances", application.instances, lambda seen: len(seen) == limit)

    def test_app_run_has_bindings_of_deployed_application(self):
        deployed, _, value = shop(), stock(), unique("local")
        dujiang("config", "set", "shop", f"greeting={value}")
        child = Subprocess(DUJIANG, "app", "run", deployed.directory, "--data", DATA)
        self.addCleanup(child.close)
        pattern = re.compile(r"listening on http://127\.0\.0\.1:(\d+)")
        local = LocalClient(int(pattern.search(wait_for("the local program", child.output, pattern.search))[1]))
        self.assertNotEqual(wait_for("a response", local.describe)["instance"], deployed.describe()["instance"])
        local.sql(["INSERT INTO commits VALUES (%s, 1)", value])
        self.assertEqual(deployed.sql(["SELECT number FROM commits WHERE client = %s", value]), [[1]])
        local.cache(f"SET {value} shared")
        self.assertEqual(deployed.cache(f"GET {value}"), "shared")
        self.assertEqual(local.call(service="stock", path="/").json()["headers"]["dujiang-caller"], shop().id)
        self.assertEqual(local.invoke("settings")["config"]["greeting"], value)

    def test_java_template_deploys_and_responds(self):
        name, directory = "visits", self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(cluster.in_scope(cluster.PLATFORM))
        dujiang("app", "new", name, "--template", "java", cwd=directory)
        dujiang("app", "deploy", name, "--timeout", f"{2 * TIMEOUT}s", cwd=directory)
        client = Client(f"{name}.localhost")
        for dc in DATA_CENTERS:
            before = wait_for(f"a response via {dc}", client.via(dc).describe)["visits"]
            client.via(dc).request("/", b"").json()
            self.assertEqual(client.via(dc).describe()["visits"], before + 1)

    # The template names no image, so the test exists only for the process runtime. A skipped test would count as not run.
    if IMAGE:
        del test_java_template_deploys_and_responds
