"""The application contract, which both runtimes must fulfill."""

import json
import os
import queue
import socket
import unittest
import zipfile
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import urlsplit

import grpc

import applications
import cluster
import otlp
from applications import echo, intruder, job_runs, outbox_insert, pending_messages, rates, receipts, shop, site, stock
from clients import REQUEST_TIMEOUT, Client, Load
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, EXIT_INVALID, EXIT_REJECTED, FAR, HOME, IMAGE, NEAR
from cluster import dujiang, host_address, unique, wait_for
from writers import PsycopgWriter, wait_for_commits

# Only root can give a process another user.
IS_ISOLATED = bool(IMAGE) or os.geteuid() == 0
FIRST_APPLICATION_UID = 500_000
AMBIGUOUS_SEGMENTS = ["../admin", "..%2Fadmin", "%2e%2e/admin", "a%23b", "a%"]
FORBIDDEN = 403, "identity.forbidden"


def token_of(application):
    return urlsplit(application.describe()["env"]["DATABASE_URL"]).password


class RuntimeTestCase(unittest.TestCase):
    maxDiff = None

    def failed_rollout(self, status=EXIT_FAILED, **changes):
        """Deploys a defective version of `stock`, checks that the old one serves throughout, and returns the CLI's output."""
        application = stock()
        instances = wait_for("one instance", application.instances, lambda seen: len(seen) == 1)
        with Load(lambda dc: self.assertIn(application.via(dc).invoke("describe")["instance"], instances)):
            return application.deploy(status, **changes)


class Contract(RuntimeTestCase):
    def assert_unprivileged(self, uid):
        if IMAGE:
            self.assertNotEqual(uid, 0)
        elif IS_ISOLATED:
            self.assertGreater(uid, FIRST_APPLICATION_UID)
        else:
            self.assertEqual(uid, os.geteuid())

    def assert_job_runs_at_home(self):
        instance = shop().describe()["instance"]
        # A run can have begun on an instance that has since been replaced.
        wait_for("a job run at the home", lambda: job_runs(1)[-1][0], lambda seen: seen == instance)
        runs = job_runs(2)
        self.assertEqual({run[0] for run in runs}, {instance})
        self.assertEqual(len({run[1] for run in runs}), len(runs), "each run has its own idempotency key")

    # Programs and rollouts

    def test_http_server_runs_unmodified(self):
        self.assertEqual(site().request("/index.html")[:2], (200, applications.INDEX_PAGE))
        if not IMAGE:

            def is_site(directory, arguments):
                return arguments[1:3] == ["-m", "http.server"] and f"CONFIG_FILE={DATA}/" in (directory / "environ").read_text()

            [process] = cluster.find_processes(is_site)
            self.assert_unprivileged(int((process / "status").read_text().split("Uid:")[1].split()[0]))

    def test_program_is_unprivileged_and_has_only_its_bindings(self):
        description = shop().describe()
        env = description["env"]
        self.assert_unprivileged(description["uid"])
        self.assertEqual([name for name in env if name.startswith("DUJIANG_")], [])
        services = [name for name in env if name.startswith("SERVICE_")]
        self.assertCountEqual(services, ["SERVICE_STOCK_URL", "SERVICE_STOCK_ADDRESS", "SERVICE_STOCK_AUTHORITY"])
        self.assertEqual(env["OTEL_SERVICE_NAME"], shop().id)
        self.assertEqual(shop().sql("SELECT rolname, rolsuper FROM pg_roles WHERE rolname = current_user"), [[shop().id, False]])

    def test_standard_output_is_logged(self):
        line = unique("line")
        stock().invoke("log", line=line)
        wait_for("the log line", lambda: dujiang("app", "logs", "stock", "-n", 50), lambda output: line in output)

    def test_crash_loop_shows_cause_and_log(self):
        output = self.failed_rollout(command=["sh", "-c", 'echo "cannot open ledger $((6 * 7))" >&2; exit 3'])
        self.assertRegex(output, r"(status|code):? 3\b")
        self.assertIn("cannot open ledger 42", output)

    def test_mistyped_program_shows_cause(self):
        output = self.failed_rollout(command=["pyhton3", "http_fixture.py"])
        self.assertIn("pyhton3", output)
        self.assertRegex(output, "(?i)no such file|not found")

    def test_failed_readiness_check_shows_cause(self):
        server = ["/usr/bin/python3", "-m", "http.server", "--bind", "127.0.0.1"]
        for port, cause in [("0", "nothing listens on 127.0.0.1:"), ("$(PORT)", "the probe /health returned 404")]:
            self.assertIn(cause, self.failed_rollout(command=[*server, port], start_timeout_s=30 if IMAGE else 15))

    def test_missing_image_shows_cause(self):
        output = self.failed_rollout(EXIT_FAILED if IMAGE else EXIT_INVALID, image="registry.invalid/missing:1", snowflake_workers=1024)
        self.assertRegex(output, "(?i)ErrImage|ImagePull|pull.*image" if IMAGE else "has no Kubernetes cluster")

    def test_environment_change_fails_no_request(self):
        application, release = shop(), unique("release")
        # The change has no other effect, so it is kept instead of being rolled back.
        application.project["env"] = {"RELEASE": release}
        with Load(lambda dc: application.via(dc).sql("SELECT 1")):
            self.assertIn("runs in its data centers", application.deploy())
        self.assertEqual(application.describe()["env"]["RELEASE"], release)

    def test_each_instance_has_its_own_number(self):
        application = stock()
        self.addCleanup(application.deploy)

        def numbers():
            envs = [application.describe()["env"] for _ in range(12)]
            for env in envs:
                self.assertEqual(env["CLIENT"], f"stock-{env['INSTANCE_NUMBER']}")
                self.assertEqual(int(env["SNOWFLAKE_DATACENTER_ID"]), int(env["INSTANCE_NUMBER"]) % 32)
            return {env["INSTANCE_NUMBER"] for env in envs}

        seen = []
        for release in ["first", "second"]:
            application.deploy(instances=2, env={"CLIENT": "stock-$(INSTANCE_NUMBER)", "RELEASE": release})
            seen += wait_for("two numbers", numbers, lambda found: len(found) == 2)
        seen.append(dujiang("app", "exec", "stock", "--", "sh", "-c", "echo $INSTANCE_NUMBER").strip())
        self.assertEqual(len({int(number) for number in seen}), 5, seen)

        with Load(lambda dc: application.via(dc).invoke("describe")):
            dujiang("app", "scale", "stock", "--instances", 1)
            wait_for("one number", numbers, lambda found: len(found) == 1)

    def test_refused_write_is_named(self):
        script = "import os; open('/var/log/a.log', 'w'); os.makedirs('/uploads'); open('/uploads/a', 'wb', 0).write(b'a')"
        output = self.failed_rollout(command=["/usr/bin/python3", "-c", script])
        if IS_ISOLATED:
            self.assertIn("`paths: { /uploads: scratch }`", output)

    def test_scale_within_quota(self):
        application = stock()
        self.addCleanup(application.deploy)
        with Load(lambda dc: application.via(dc).invoke("describe")):
            for count in [2, 1]:
                dujiang("app", "scale", "stock", "--instances", count)
                wait_for(f"{count} instances", application.instances, lambda seen: len(seen) == count)
        self.assertIn("over quota", dujiang("app", "scale", "stock", "--instances", 32, status=EXIT_REJECTED))

    # Isolation

    def test_hostname_has_one_owner(self):
        victim, attacker = shop(), intruder()
        self.assertIn("is reserved", attacker.deploy(EXIT_INVALID, name="guard-unit", hostnames=[]), "guard-unit-1 is a process")
        self.assertIn("belongs to shop", attacker.deploy(EXIT_INVALID, hostnames=[attacker.hostname, victim.hostname]))
        for application in [victim, attacker]:
            self.assertEqual(application.describe()["env"]["OTEL_SERVICE_NAME"], application.id)
        for host in ["unowned.localhost", host_address(HOME)]:
            self.assertNotIn("OTEL_SERVICE_NAME", attacker.request("/", headers={"Host": host}).body, host)

    def test_spans_and_metrics_belong_to_their_sender(self):
        application = intruder()
        trace = os.urandom(16).hex()
        response = application.request("/", headers={"traceparent": f"00-{trace}-00f067aa0ba902b7-01"})
        traceparent = json.loads(response.body)["headers"]["traceparent"]

        span = otlp.span(traceparent, "SELECT orders", {"db.query.text": "SELECT ?", "process": "gateway"})
        application.invoke("export", signal_name="traces", request=otlp.request("gateway", span).hex())
        gateway, query = wait_for("both spans", lambda: json.loads(dujiang("trace", trace, "-o", "json")), lambda spans: len(spans) == 2)
        self.assertEqual((query["process"], query["parent"]), (application.id, gateway["id"]))
        self.assertEqual(query["attributes"]["db.query.text"], "SELECT ?")
        self.assertNotIn("SELECT orders", dujiang("app", "logs", application.name))

        labels = {"process": "gateway", "dujiang_owner": "forged", "run": trace}
        gauges = [otlp.gauge(name, 7, labels) for name in ["queue.length", "up", "dujiang.gateway.calls"]]
        exported = application.invoke("export", signal_name="metrics", request=otlp.request("gateway", *gauges).hex())
        self.assertIn("reserved_name", exported["body"])
        [series] = wait_for("the series", lambda: json.loads(dujiang("query", f'{{run="{trace}"}}', "-o", "json"))["data"]["result"])
        self.assertEqual((series["metric"]["__name__"], series["metric"]["process"]), ("queue_length", application.id))
        self.assertNotEqual(series["metric"]["dujiang_owner"], "forged")

    def test_hostile_application_and_files(self):
        victim, attacker, secret = shop(), intruder(), unique("secret")
        dujiang("secret", "set", "shop", "signing-key", stdin=secret)
        victim.wait_for_setting("secrets", "signing-key", secret)
        cache = DATA / "dc" / HOME / "resource-cache.json"
        wait_for("the cached secret", lambda: "signing-key" in cache.read_text())
        description = victim.describe()
        targets = {
            description["env"]["SECRETS_FILE"]: secret,
            f"/proc/{description['pid']}/environ": token_of(victim),
            str(DATA / "operator.pem"): "PRIVATE KEY",
            str(cache): "signing-key",
        }
        for path, content in targets.items():
            with self.subTest(path):
                # Without isolation all programs run as the platform's user, and only an operator may deploy one.
                self.assertEqual(content in attacker.invoke("read", path=path).get("text", ""), not IS_ISOLATED)
        if IS_ISOLATED:
            bindings = Path(attacker.describe()["env"]["CONFIG_FILE"]).with_name("bindings.json")
            self.assertIn("error", attacker.invoke("read", path=str(bindings)))

    def test_hostile_application_cannot_use_database(self):
        url, attacker = shop().describe()["env"]["DATABASE_URL"], intruder()
        own_url = attacker.describe()["env"]["DATABASE_URL"]
        # In a Pod or a sandbox, the victim's loopback address leads to the attacker's own sidecar.
        for target, message in [
            (url.replace(token_of(shop()), "guess"), "password authentication failed"),
            (url.replace(token_of(shop()), token_of(attacker)), "does not exist" if urlsplit(url).port == urlsplit(own_url).port else "password authentication failed"),
            (own_url.removesuffix(attacker.id) + shop().id, "does not exist"),
        ]:
            with self.subTest(target):
                self.assertIn(message, attacker.invoke("sql", statements=["SELECT 1"], url=target).get("error", ""))

    def test_flow_verdicts_match_connections(self):
        attacker, address = intruder(), f"{cluster.PREFIX}.1.9"
        listener = self.enterContext(socket.create_server((address, 0)))
        port = listener.getsockname()[1]
        instances = json.loads(dujiang("status", "-A", "-o", "json"))["agents"][HOME]["instances"]
        states = {report["isolation"]["state"] for name, report in instances.items() if name.startswith(attacker.id)}
        is_enforced = states == {"enforced"}

        def apply(kind, **spec):
            document = {"kind": kind, "metadata": {"name": "partner"}, "spec": spec}
            dujiang("apply", "-f", "-", "--scope", partners, stdin=json.dumps(document))

        def expect(is_allowed):
            def check():
                return dujiang("flow", "check", "intruder", f"{partners}/partner", str(port), status=0 if is_allowed else EXIT_FAILED)

            wait_for("the rules to apply", check, lambda output: ("not enforced" not in output) == is_enforced)
            if is_enforced:
                self.assertEqual(attacker.invoke("dial", host=address, port=port)["connected"], is_allowed)
                self.assertFalse(attacker.invoke("dial", host=host_address(HOME), port=8080)["connected"])

        partners = "suite/runtime/partners"
        cluster.apply("Environment", "partners", zone="dev-test")
        apply("ExternalSystem", address=address, health_port=port)
        expect(False)
        apply("FlowRule", to="partner", ports=[port], reason="test", **{"from": f"{cluster.DEV}/intruder"})
        expect(True)
        dujiang("delete", "flowrule", "partner", "--scope", partners, "--yes")
        expect(False)

    def test_hostile_application_cannot_use_cache(self):
        victim, attacker, key = shop(), intruder(), unique("key")
        victim.cache(f"SET {key} private")
        endpoint = urlsplit(victim.describe()["env"]["REDIS_URL"]).netloc.rpartition("@")[2]
        placement = cluster.get("application", "shop")["status"]["placement"][HOME]
        server = f"{host_address(HOME)}:{placement['cache_port']}"
        for url in [f"redis://{password}{address}" for address in [endpoint, server] for password in ["", f":{token_of(attacker)}@"]]:
            with self.subTest(url):
                self.assertIn("error", attacker.invoke("cache", commands=[["GET", key]], url=url))
        self.assertEqual(victim.cache(f"GET {key}"), "private")

    def test_hostile_application_cannot_call_undeclared_service(self):
        attacker, _, _, _ = intruder(), shop(), stock(), rates()
        wait_for("the declared service", lambda: attacker.call(service="stock", path="/").json())

        # Only the port selects the callee.
        for callee in ["shop", "rates", rates().id, "bank"]:
            with self.subTest(callee):
                seen = attacker.call(service="stock", path=f"/{callee}/", headers={"x-call-as": callee}).json()
                self.assertEqual(seen["env"]["OTEL_SERVICE_NAME"], stock().id)

        # Declaring an application of another environment grants nothing.
        self.assertEqual(attacker.call(service="rates", path="/").problem(), (404, "route.unknown"))

    def test_service_variables_contain_no_secret(self):
        self.assertRegex(shop().describe()["env"]["SERVICE_STOCK_URL"], r"^http://127\.0\.0\.1:\d+$")

    @unittest.skipUnless(IS_ISOLATED, "Nacos needs a network namespace")
    def test_nacos_client_sees_only_its_callees_and_documents(self):
        caller, _, _, _ = intruder(), shop(), stock(), rates()

        def addresses(service):
            response = caller.invoke("nacos", kind="ServiceQueryRequest", fields={"serviceName": service, "groupName": "DEFAULT_GROUP"})
            return [f"{host['ip']}:{host['port']}" for host in response["serviceInfo"]["hosts"]]

        def document(application):
            return application.invoke("nacos", kind="ConfigQueryRequest", fields={"dataId": "own.yaml", "group": "DEFAULT_GROUP"})

        self.assertEqual(wait_for("stock", lambda: addresses("stock")), [caller.describe()["env"]["SERVICE_STOCK_ADDRESS"]])
        self.assertEqual([addresses(service) for service in ["shop", "rates", "bank"]], [[], [], []])
        self.assertEqual(caller.invoke("nacos", kind="LockOperationRequest", fields={})["errorCode"], 302)

        file = stock().directory / "own.yaml"
        file.write_text(f"greeting: {unique('hello')}\n")
        dujiang("config", "document", "set", "stock", file)
        wait_for("the document", lambda: document(stock()).get("content"), lambda seen: seen == file.read_text())
        self.assertEqual(document(caller)["errorCode"], 300)

    @unittest.skipUnless(IS_ISOLATED, "Nacos needs a network namespace")
    def test_imported_documents_arrive_unchanged_and_hide_their_secrets(self):
        application, password = stock(), unique("hidden")
        texts = {"stock-prod.yml": f"# 库存\r\npassword: '{password}'\r\n", "common.properties": f"cache=redis://:{password}@localhost"}
        export = application.directory / "export.zip"
        self.addCleanup(export.unlink)
        with zipfile.ZipFile(export, "w", zipfile.ZIP_DEFLATED) as archive:
            for data_id, text in texts.items():
                archive.writestr(f"SHOP/{data_id}", text)

        plan = json.loads(dujiang("config", "import", export, "--shared", "common.properties", "-o", "json"))["documents"]
        self.assertEqual([document["owner"] for document in plan], ["shared-config", "stock"])
        for data_id, text in texts.items():
            fields = {"dataId": data_id, "group": "SHOP"}
            wait_for(data_id, lambda: application.invoke("nacos", kind="ConfigQueryRequest", fields=fields).get("content"), lambda seen: seen == text)
        for command in [("get", "configs"), ("get", "secrets"), ("audit", "list")]:
            self.assertNotIn(password, dujiang(*command, "-o", "json"))

    # Services, settings, outbox and jobs

    def test_service_call_carries_caller_and_trace(self):
        caller, callee, trace = shop(), stock(), os.urandom(16).hex()
        headers = {"traceparent": f"00-{trace}-{os.urandom(8).hex()}-01"}
        seen = caller.call(service="stock", path="/items/7?fields=a%2Fb", headers=headers).json()
        self.assertEqual((seen["env"]["OTEL_SERVICE_NAME"], seen["path"]), (callee.id, "/items/7?fields=a%2Fb"))
        self.assertEqual(seen["headers"]["dujiang-caller"], caller.id)
        self.assertEqual(seen["headers"]["traceparent"].split("-")[1], trace)
        forged = callee.request("/", headers={"dujiang-caller": caller.id}).json()
        self.assertNotEqual(forged["headers"].get("dujiang-caller"), caller.id)

    def test_service_call_with_ambiguous_path_is_rejected(self):
        caller, _ = shop(), stock()
        for segment in AMBIGUOUS_SEGMENTS:
            with self.subTest(segment):
                self.assertEqual(caller.call(service="stock", path=f"/items/{segment}").problem(), (400, "request.invalid"))

    def test_configuration_reloads_and_rolls_back(self):
        application, first, second = stock(), unique("first"), unique("second")
        instances = application.instances()
        for value in [first, second]:
            dujiang("config", "set", "stock", f"greeting={value}")
            application.wait_for_setting("config", "greeting", value)
        previous = cluster.get("config", "stock")["status"]["history"][1]["version"]
        self.assertIn(first, dujiang("config", "history", "stock", "-o", "json"))
        dujiang("config", "rollback", "stock", previous)
        application.wait_for_setting("config", "greeting", first)
        self.assertLessEqual(application.instances(), instances, "a reload restarts no instance")

    def test_implicit_pipeline_is_found_by_name(self):
        stock()
        self.assertIn("== package", dujiang("pipeline", "logs", "stock-deploy"))
        for command in ("pipeline", "status"), ("release", "list"), ("rollout", "status"):
            self.assertRegex(dujiang(*command, "stock-deploy"), r"stock-deploy-\d")

    def test_secret_is_never_in_plain_text(self):
        application, key, secret = stock(), unique("key"), unique("secret")
        dujiang("secret", "set", "stock", key, stdin=secret)
        application.wait_for_setting("secrets", key, secret)
        files = [path for pattern in ["control/**/*", "dc/*/etcd/**/*"] for path in DATA.glob(pattern) if path.is_file()]
        # Each source must contain a witness, so that the absence of the secret is significant.
        for source, text, witness in [
            ("get secret", dujiang("get", "secret", "stock", "-o", "json"), key),
            ("audit log", dujiang("audit", "export"), "secrets"),
            ("control store", b"".join(path.read_bytes() for path in files).decode("latin-1"), key),
        ]:
            with self.subTest(source):
                self.assertEqual((witness in text, secret in text), (True, False))
        dujiang("secret", "unset", "stock", key)
        application.wait_for_setting("secrets", key, None)

    def test_outbox_delivers_committed_messages_verbatim(self):
        sender, _, tag = shop(), stock(), unique("order")
        body = f'{{"tag": "{tag}", "id": 9007199254740993, "amount": 12345678901.123456780}}'
        sender.sql("BEGIN", outbox_insert(json.dumps({"tag": tag, "rolled_back": True})), session=tag)
        [[key]] = sender.sql(outbox_insert(body))
        wait_for("the delivery", lambda: receipts(tag))
        sender.sql("ROLLBACK", session=tag)
        wait_for("an empty outbox", pending_messages, lambda rows: not rows)
        self.assertEqual({(row[0], row[1]) for row in receipts(tag)}, {(key, body)})

    def test_outbox_refuses_a_route_that_does_not_deduplicate(self):
        sender, _, tag = shop(), stock(), unique("order")
        self.addCleanup(sender.sql, "DELETE FROM outbox.messages WHERE destination = 'stock'")
        sender.sql(outbox_insert(json.dumps({"tag": tag}), "/lenient/message"))
        wait_for("the refusal", pending_messages, lambda rows: "deduplicates: true" in str(rows))
        self.assertEqual(receipts(tag), [])

    def test_job_runs_only_at_home(self):
        self.assert_job_runs_at_home()

    def test_api_lifecycle(self):
        api, client, _ = "rates-v1", Client("api.rates.localhost"), rates()
        self.enterContext(cluster.in_scope(cluster.DMZ))
        dujiang("api", "create", api, "--application", "rates", "--version", "v1", "--owner", "treasury", "--prefix", "/v1/rates")
        self.addCleanup(dujiang, "delete", "api", api, "--yes")
        dujiang("api", "publish", api, "--zone", "dmz", "--hostname", client.hostname)

        def subscribe(name, rate):
            key = json.loads(dujiang("api", "subscribe", api, "--external", name, "--rate", rate, "-o", "json"))["api_key"]
            self.addCleanup(dujiang, "delete", "subscription", name, "--yes")
            self.assertNotIn(key, dujiang("get", "subscription", name, "-o", "json"))
            return key

        def request(key, path="/v1/rates/cny"):
            return client.request(path, headers={"X-Api-Key": key})

        partner, trial = subscribe("partner", 1000), subscribe("trial", 1)
        wait_for("the API keys", lambda: request(trial).json())
        self.assertEqual(request(partner).json()["headers"]["dujiang-caller"], cluster.id_of("subscription", "partner"))
        self.assertEqual(client.request("/v1/rates/cny").problem(), (401, "api.key_invalid"))
        self.assertEqual(request("guess").problem(), (401, "api.key_invalid"))
        self.assertEqual(request(partner, "/v1/rates-admin").problem(), FORBIDDEN)
        for path in [f"/v1/rates/{segment}" for segment in AMBIGUOUS_SEGMENTS]:
            self.assertEqual(request(partner, path).status, 400, path)
            self.assertEqual(client.curl_http2(path, "-H", f"X-Api-Key: {partner}")[1].status, 400, path)
        wait_for("the rate limit", lambda: [request(trial).problem() for _ in range(5)], lambda seen: (429, "api.rate_limited") in seen)
        self.assertEqual(request(partner).status, 200, "each subscription has its own limit")

        sunset = datetime(datetime.now().year + 1, 6, 30, tzinfo=timezone.utc)
        dujiang("api", "deprecate", api, "--sunset", sunset.strftime("%Y-%m-%dT%H:%M:%SZ"))
        self.assertEqual(parsedate_to_datetime(wait_for("the Sunset header", lambda: request(partner).headers["Sunset"])), sunset)
        self.assertIn("deprecated", dujiang("api", "subscribe", api, "--external", "latecomer", status=EXIT_INVALID))
        wait_for("the consumer", lambda: request(partner) and dujiang("api", "consumers", api), lambda output: "partner" in output)

    # Protocols

    def test_http2(self):
        for dc in [HOME, FAR]:
            version, response = shop().via(dc).curl_http2("/upload", "--data-binary", "x" * 100_000)
            self.assertEqual((version, response.json()["body_bytes"]), ("2", 100_000), dc)

    def test_grpc(self):
        for dc in [HOME, FAR]:
            with self.subTest(dc), echo().via(dc).grpc_channel() as channel:
                response, call = channel.unary_unary("/suite.Echo/Unary").with_call(b"a" * 100_000, timeout=REQUEST_TIMEOUT)
                self.assertTrue(response == b"A" * 100_000)
                self.assertIn(("request-bytes", "100000"), call.trailing_metadata())

                requests = queue.SimpleQueue()
                self.addCleanup(requests.put, None)
                responses = channel.stream_stream("/suite.Echo/Stream")(iter(requests.get, None), timeout=REQUEST_TIMEOUT)
                # Each request follows the previous response, so buffering either direction would block the call.
                for message in [b"one", b"two", b"three"]:
                    requests.put(message)
                    self.assertEqual(next(responses), message.upper())
                requests.put(None)
                self.assertEqual((list(responses), responses.code()), ([], grpc.StatusCode.OK))

                failure = channel.unary_unary("/suite.Echo/Fail").future(b"", timeout=REQUEST_TIMEOUT)
                self.assertEqual((failure.code(), failure.details()), (grpc.StatusCode.FAILED_PRECONDITION, "the account is closed"))

    def test_grpc_service_call(self):
        caller, _ = intruder(), echo()

        def call(**metadata):
            return caller.invoke("grpc", service="echo", message="order", metadata=metadata)

        # Only a gateway starts a trace, and a call with an idempotency key always takes one.
        direct = wait_for("a direct call", call, lambda seen: seen.get("is-traced") == "False")
        self.assertEqual(direct, {"response": "ORDER", "request-bytes": "5", "caller": caller.id, "is-traced": "False"})
        self.assertEqual(call(**{"idempotency-key": "1"}), direct | {"is-traced": "True"})

    def test_websocket(self):
        messages = ["都江堰", os.urandom(200), os.urandom(100_000)]
        for dc in DATA_CENTERS:
            with self.subTest(dc):
                responses, close_code = shop().via(dc).websocket_echo(messages)
                self.assertEqual((responses == messages, close_code), (True, 1000))

    def test_event_stream_is_not_buffered(self):
        for dc in [HOME, FAR]:
            with shop().via(dc).open("/events/3600") as response:
                self.assertEqual((response.status, response.readline()), (200, b"data: first\n"), dc)

    def test_route_has_its_own_limits(self):
        application, limit = stock(), applications.LIMITED_BODY_BYTES
        self.assertEqual(application.request("/strict/upload", b"x" * limit).json()["body_bytes"], limit)
        self.assertEqual(application.request("/strict/upload", b"x" * (limit + 1)).problem(), (413, "request.too_large"))
        self.assertEqual(application.request("/upload", b"x" * (limit + 1)).status, 200)
        self.assertEqual(application.request("/strict/sleep", b'{"seconds": 10}').status, 504)
        self.assertEqual(application.request("/sleep", b'{"seconds": 2}').status, 200)

    # Cache and moves

    def test_invalidation_aborts_slow_cache_load(self):
        application, key = shop(), unique("price")
        fill = ["MULTI", f"SET {key} old", "EXEC"]
        self.assertIsNone(application.cache(f"WATCH {key}:version", f"GET {key}", session=key))
        # Deleting an absent key does not abort a transaction that watches it, so an invalidation also increments a version.
        application.cache("MULTI", f"INCR {key}:version", f"DEL {key}", "EXEC")
        self.assertIsNone(application.cache(*fill, session=key))
        self.assertIsNone(application.cache(f"GET {key}"))
        self.assertEqual(application.cache(f"WATCH {key}:version", *fill, session=key), ["OK"])

    def assert_cancellable(self, session):
        for method in ["protocol", "parameter", "literal"]:
            self.assertEqual(shop().invoke("cancel", session=session, method=method), "57014", method)
        self.assertEqual(shop().sql(["SELECT count(*) FROM commits WHERE client = %s", session]), [[0]])

    def test_cancelled_statement_does_not_commit(self):
        session = unique("cancelled")
        shop().sql("SELECT 1", session=session)
        self.assert_cancellable(session)

    def test_move_away_and_back(self):
        application, key, kept, temporary = shop(), unique("price"), unique("kept"), unique("temporary")
        home, doubled = application.describe(), ["SELECT 2 * %s", 21]
        writer = PsycopgWriter(application)
        self.addCleanup(writer.close)
        self.addCleanup(cluster.move, "shop", HOME)
        settings = ["SET work_mem = '5MB'", "SET app.tenant = 'emei'"]
        application.sql(*settings, "PREPARE tripled (integer) AS SELECT 3 * $1", doubled, session=kept)
        application.sql("CREATE TEMPORARY TABLE scratch (id integer)", session=temporary)
        application.cache(f"SET {key} old")
        application.cache(f"WATCH {key}:version", session=key)

        def cached():
            # Connections fail while the cache restarts. The first reply must already be a miss.
            return wait_for("the cache", lambda: application.cache(f"GET {key}"), lambda _: True)

        wait_for_commits([writer])
        cluster.move("shop", NEAR)
        away = application.describe()
        self.assertNotEqual(away["instance"], home["instance"])
        self.assertEqual(away["headers"]["dujiang-unit"], cluster.id_of("unit", "shop"))
        self.assertGreater(int(away["headers"]["dujiang-epoch"]), int(home["headers"]["dujiang-epoch"]))
        self.assertIsNone(cached())
        with self.subTest("the job follows the home"):
            self.assert_job_runs_at_home()
        wait_for_commits([writer])
        cluster.move("shop", HOME)

        with self.subTest("no value of an older epoch is served"):
            self.assertIsNone(cached())
        with self.subTest("a load that began in an older epoch cannot fill the cache"):
            application.invoke("cache", commands=[["MULTI"], ["SET", key, "old"], ["EXEC"]], session=key)
            self.assertIsNone(cached())
        with self.subTest("an active session has no error"):
            wait_for_commits([writer])
            self.assertEqual(writer.stop(), ([], 0))
        with self.subTest("an idle session keeps its statements and settings"):
            self.assertEqual(application.sql(doubled, session=kept), [[42]])
            self.assertEqual(application.sql("EXECUTE tripled (5)", session=kept), [[15]])
            query = "SELECT current_setting('work_mem'), current_setting('app.tenant')"
            self.assertEqual(application.sql(query, session=kept), [["5MB", "emei"]])
        with self.subTest("its statements can still be cancelled"):
            self.assert_cancellable(kept)
        with self.subTest("a session with a temporary table gets a retryable error"):
            result = application.invoke("sqlstate", query="SELECT * FROM scratch", session=temporary)
            self.assertEqual(result["sqlstate"], "57P01", result)

    def test_settings_that_a_host_cannot_write_are_reported(self):
        file = next(DATA.glob(f"dc/*/apps/{stock().id}/config.json"))

        def block_file():
            file.unlink()
            file.mkdir()
            return True

        def condition():
            return cluster.get("application", "stock")["status"]["conditions"][0]

        wait_for("a directory in place of the file", block_file)
        try:
            dujiang("config", "set", "stock", f"greeting={unique('hello')}")
            failed = wait_for("the failure", condition, lambda seen: seen["status"] == "False")
            self.assertIn("outdated settings", failed["reason"])
        finally:
            file.rmdir()
        wait_for("the recovery", condition, lambda seen: seen["status"] == "True")

    # In a Pod, the kubelet writes the files of the settings. A skipped test would count as not run.
    if IMAGE:
        del test_settings_that_a_host_cannot_write_are_reported
