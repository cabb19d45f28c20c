"""Pipelines, rollouts and the enforcement of standards, with their known pitfalls."""

import json
import os
import signal
import unittest
import urllib.error
import urllib.request
from pathlib import Path

import cluster
from applications import WORKSPACE, Application
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, EXIT_REJECTED, HOME, NEAR, dujiang, wait_for
from pipelines import ANALYSIS, STAFF, STAFF_STEP, Customers, Project


def steps(*all_steps):
    return {"steps": list(all_steps)}


class Pipelines(unittest.TestCase):
    def test_failed_run_creates_no_release(self):
        project = Project("broken")
        dujiang("pipeline", "secret", "broken", "KEY", stdin="s3cret-value")
        failing = "echo '<testsuite><testcase name=\"a\"><failure/></testcase></testsuite>' > r.xml"
        for step, cause in [
            ({"run": "echo $KEY; env; exit 3"}, "exit status: 3"),
            ({"run": "sleep 600 & sleep 600", "timeout_s": 1}, "1 s"),
            ({"run": failing, "junit": "r.xml"}, "failed"),
            ({"run": "true", "junit": "r.xml"}, "r.xml"),
            ({"run": "echo 'ALTER TABEL a' > migrations/1_a.sql"}, "invalid SQL"),
            ({"run": "mkfifo r.xml", "junit": "r.xml"}, "not a regular file"),
            ({"run": "ln -sf /etc/passwd version"}, "outside the project"),
            ({"runs": "true"}, "unknown field"),
        ]:
            (project.directory / "migrations/.keep").touch()
            project.commit("v1", pipeline=steps({"name": "test", **step}))
            output = dujiang("pipeline", "run", "broken", status=EXIT_FAILED)
            self.assertIn(cause, output)
            self.assertNotIn("s3cret-value", output)
            self.assertNotIn(str(DATA / "keys"), output)
        self.assertEqual(json.loads(dujiang("release", "list", "broken", "-o", "json")), [])

    def test_tenant_rule_cannot_exhaust_the_control_server(self):
        Project("tenant")
        standard = {**cluster.get("standard", "app-owner")["spec"], "enforcement": "audit"}
        cluster.apply("TenantStandard", "owner", **standard)
        nested = 'f(x) := concat("", [x, x, x, x, x, x, x, x])\nviolations contains {"message": ' + 12 * "f(" + '"a"' + 12 * ")" + "}"
        with self.assertRaisesRegex(AssertionError, "exceeds its limit|time limit"):
            cluster.apply("TenantStandard", "large", **{**standard, "rule": f"package standard\n{nested}"})

    def test_team_cannot_delete_a_production_pipeline(self):
        self.enterContext(cluster.in_scope(cluster.PLATFORM))
        cluster.apply("Pipeline", "core", stages=[{"name": "production", "application": "bank"}])
        dujiang("user", "create", "team", "--service", "--role", "application-team")
        token = json.loads(dujiang("user", "token", "create", "team", "-o", "json"))["secret"]
        request = urllib.request.Request(f"http://{cluster.PREFIX}.1.1:7080/v1/pipelines/core?cascade=true", None, {"Authorization": f"Bearer {token}"}, method="DELETE")
        with self.assertRaises(urllib.error.HTTPError) as denied:
            urllib.request.urlopen(request)
        self.assertIn("approval", denied.exception.read().decode())
        cluster.get("pipeline", "core")

    def test_commit_inherits_nothing_from_the_operator(self):
        project = Project("hostile", hostnames=None)
        attacks = [
            ({"sdk": True, "hostnames": []}, "privileges.sdk"),
            ({"hostnames": ["*"], "routes": [{"prefix": "/v1/accounts/0"}]}, "cannot claim the hostname *"),
        ]
        for number, (fields, cause) in enumerate(attacks, 1):
            project.commit("v1", **fields)
            dujiang("pipeline", "run", "hostile")
            self.assertIn(cause, project.promote(f"hostile-{number}", status=EXIT_REJECTED))
        self.assertNotIn("hostile", dujiang("get", "applications"))

    def test_failed_first_rollout_leaves_nothing_running(self):
        # The gateway refuses this path, so the verification fails once the instance runs.
        project = Project("unverified", {"metrics": "/metrics"}, verify=["/metrics"])
        release = project.release("v1")
        self.assertIn("verification failed", project.promote(release, status=EXIT_FAILED))
        self.assertNotIn("unverified", dujiang("get", "applications"))

        project.fields.update(database=True, data_centers=[HOME, NEAR])
        self.assertIn("verification failed", project.promote(project.release("v2"), status=EXIT_FAILED))
        self.assertTrue(cluster.get("application", "unverified")["spec"]["suspended"], "its database is kept")
        self.assertNotIn(cluster.id_of("application", "unverified") + "-0", json.loads(dujiang("status", "-A", "-o", "json"))["agents"][HOME]["instances"])

        project.configure()
        project.start("v3")

    def test_tampered_release_does_not_run(self):
        project = Project("tampered")
        release = project.release("v1")
        [package] = DATA.glob(f"**/blobs/sha256/{cluster.get('release', release)['spec']['package_sha256']}")
        package.write_bytes(package.read_bytes().replace(b"X-Break", b"X-Brake"))
        self.assertIn("was altered", project.promote(release, status=EXIT_REJECTED))


class Rollouts(unittest.TestCase):
    def test_regression_during_a_pause_rolls_back(self):
        project = Project("paused", steps=[STAFF_STEP]).start()
        with Customers(project) as customers:
            project.promote(project.release("v2"))
            self.assertTrue(project.rollout()["paused"])
            customers.breaks = "v2"
            self.assertIn("rolled back at step 1", project.wait_failed())
            wait_for("the staff to return", lambda: project.request("/", headers=STAFF).body == "v1")
        self.assertEqual(set(customers.others), {(200, "v1")})

    def test_missing_data_never_passes(self):
        project = Project("silent", steps=[{"percent": 50}], analysis={**ANALYSIS, "timeout_s": 2}).start()
        release = project.release("v2")
        self.assertIn("missing data", project.promote(release, status=EXIT_FAILED))
        for query in "no_such_metric{$instances}", "vector(0) / 0":
            project.configure(steps=[{"percent": 50}], analysis={**ANALYSIS, "timeout_s": 5, "checks": [{"name": "own", "query": query, "max": 1}]})
            with Customers(project):
                self.assertRegex(project.promote(release, status=EXIT_FAILED), "missing data.*own")

    def test_replacement_starts_again_and_fails_no_request(self):
        project = Project("replaced", steps=[{"percent": 50, "pause": True}]).start()
        with Customers(project) as customers:
            project.promote(second := project.release("v2"))
            project.configure(steps=[STAFF_STEP, {"percent": 100}])
            project.promote(project.release("v3"))
            self.assertEqual([step["description"] for step in project.rollout()["result"]["steps"]], ["staff"])
            self.assertNotIn((200, "v3"), customers.others)
            wait_for("the second release to be marked", lambda: project.outcome(second) == "superseded")
            dujiang("rollout", "promote", "replaced")
            self.assertIn("cannot start", project.promote(project.release("crash"), status=EXIT_FAILED))
            self.assertEqual(project.request("/").body, "v3")
        self.assertEqual({status for status, _ in customers.staff + customers.others}, {200}, customers.staff + customers.others)

    def test_customer_keeps_its_version_across_calls(self):
        back = Project("back", steps=[{"percent": 50, "pause": True}]).start()
        front = Project("front", {"services": ["back"]}).start()
        with Customers(back):
            back.promote(back.release("v2"))
        versions = []
        for client, path in (back, "/"), (front, "/call"), (front.via(NEAR), "/call"):
            versions.append([client.request(path, headers={"X-Customer-Id": str(number)}).body for number in range(20)])
        self.assertEqual((set(versions[0]), versions), ({"v1", "v2"}, 3 * versions[:1]))
        dujiang("rollout", "undo", "back")

    def test_automatic_stage_marks_skipped_releases_and_holds_a_rollback(self):
        project = Project("automatic", automatic=True)
        first = project.release("v1")
        wait_for("the first rollout", lambda: project.outcome(first) == "verified")
        queued = [project.release(f"v{number}") for number in (2, 3, 4)]
        outcomes = wait_for("all outcomes", lambda: [project.outcome(it) for it in queued], all)
        self.assertEqual((outcomes[-1], set(outcomes) - {"verified", "superseded"}), ("verified", set()))
        dujiang("rollout", "undo", "automatic", "--stage", "dev")
        held, last = project.request("/").body, project.release("v5")
        # Another pipeline's rollout shows that the controller has seen the release.
        other = Project("witness", automatic=True)
        wait_for("the witness", lambda release=other.release("v1"): other.outcome(release) == "verified")
        self.assertEqual((project.request("/").body, project.outcome(last)), (held, None))
        dujiang("rollout", "resume", "automatic", "--stage", "dev")
        wait_for("the held release", lambda: project.request("/").body == "v5")

    def test_step_runs_once_when_the_controller_is_killed(self):
        project = Project("once")
        step = {"name": "build", "run": "echo started-$((6 * 7)); until [ -e proceed ]; do sleep 0.1; done"}
        project.commit("v1", pipeline=steps(step))
        cluster.apply("Pipeline", "once", **{**cluster.get("pipeline", "once")["spec"], "source": {**project.source, "poll_s": 1}})
        [shell, *_] = wait_for("the step", lambda: cluster.find_processes(lambda _, arguments: any("6 * 7" in it for it in arguments)))
        os.kill(cluster.control_pid(), signal.SIGKILL)
        cluster.wait_control()
        (shell / "cwd/proceed").touch()
        self.assertEqual(dujiang("pipeline", "logs", "once").count("started-42"), 1)
        self.assertEqual(len(json.loads(dujiang("release", "list", "once", "-o", "json"))), 1)

    def test_rollout_survives_a_failover_and_contracts_last(self):
        project = Project("orders", {"database": True, "data_centers": DATA_CENTERS}, steps=[STAFF_STEP, {"percent": 50}])
        migrations = project.directory / "migrations"
        (migrations / "1_orders.sql").write_text("CREATE TABLE orders (id int PRIMARY KEY, old text);")
        project.start()
        cluster.wait_replicated()
        cluster.move("orders", NEAR)
        (migrations / "2_expand.sql").write_text("SET lock_timeout = '2s'; ALTER TABLE orders ADD new text;")
        (migrations / "3_contract.sql").write_text("-- dujiang: contract\nSET lock_timeout = '2s'; ALTER TABLE orders DROP old;")
        query = "SELECT attname FROM pg_attribute WHERE attrelid = 'orders'::regclass AND attnum > 1 AND NOT attisdropped ORDER BY 1"
        columns = lambda: cluster.psql("orders", query).split()
        with Customers(project):
            project.promote(project.release("v2"))
            self.assertEqual(columns(), ["new", "old"])
            with cluster.powered_off(NEAR):
                wait_for("the failover", lambda: cluster.homes()[cluster.id_of("unit", "orders")] != NEAR)
                wait_for("the step to pass again", lambda: project.rollout()["result"]["steps"][-1]["is_passed"])
                dujiang("rollout", "promote", "orders")
                self.assertEqual((columns(), project.request("/").body), (["new"], "v2"))
        wait_for("the data center to run the release", lambda: project.via(NEAR).request("/").body == "v2")
        name = json.loads(dujiang("rollout", "status", "orders", "-o", "json"))["metadata"]["name"]
        wait_for("the evidence", lambda: "failover" in dujiang("evidence", "list") and dujiang("evidence", "show", name))
        dujiang("evidence", "verify")


class Standards(unittest.TestCase):
    def test_enforcement_waiver_and_repair(self):
        old, new = Application("unowned"), Application("waived")
        old.deploy()
        dujiang("standards", "set", "app-owner", "enforce", "--scope", cluster.PLATFORM)
        self.assertIn("app-owner", new.deploy(status=EXIT_FAILED))
        # A resource that predates the rule is reported, and can be scaled and deleted.
        self.assertIn("unowned", dujiang("standards", "scorecard"))
        dujiang("app", "scale", "unowned", "--instances", "2")
        dujiang("delete", "application", "unowned", "--yes")

        approver = Path(WORKSPACE.name, "architect.pem")
        dujiang("operator", "create", "architect", "--out", approver)
        request = json.loads(dujiang("standards", "waive", "app-owner", "waived", "--expires-in", "20s", "--reason", "test", "-o", "json"))
        self.assertIn("app-owner", new.deploy(status=EXIT_FAILED))
        dujiang("approve", request["metadata"]["name"], "--yes", "--identity", approver)
        dujiang("operation", "watch", request["metadata"]["name"])
        new.deploy()
        wait_for("the waiver to expire", lambda: dujiang("standards", "check", new.directory, "--published", "--zone", "dev-test", status=EXIT_FAILED))
        self.assertRegex(dujiang("standards", "scorecard"), "must: Application waived")
        self.assertIn("app-owner", new.deploy(status=EXIT_FAILED, env={"A": "b"}))

        # A rule that fails on real input blocks changes, but not its own withdrawal.
        standard = {**cluster.get("standard", "app-owner")["spec"], "examples": {}}
        standard["rule"] = 'package standard\nviolations contains {"message": "odd"} if { input.spec.env.ODD == "yes" }'
        standard["examples"] = {f"{name}.yaml": f"name: a\ncommand: [a]\nenv: {{ODD: '{odd}'}}" for name, odd in [("pass", "no"), ("fail", "yes")]}
        for enforcement in "audit", "warn", "enforce":
            cluster.apply("Standard", "fragile", **{**standard, "enforcement": enforcement})
        self.assertIn("cannot be evaluated", new.deploy(status=EXIT_FAILED, owner="suite", env={"A": "b"}))
        dujiang("standards", "set", "fragile", "audit", "--scope", cluster.PLATFORM)
        new.deploy(owner="suite", env={"A": "b"})
