"""Workers, release and scheduled commands, `app exec` and `app restart`, in an application without a web process."""

import functools
import unittest

from applications import Application, create_environments
from cluster import EXIT_FAILED, HOME, NEAR, dujiang, psql, unique, wait_for

PROGRAM = "/usr/bin/python3 -u process_fixture.py"
PROCESSES = {name: {"command": f"{PROGRAM} {name}"} for name in ["release", "worker"]}
SECRET = "s3 $(PORT) '$$"
EXIT_TIMED_OUT = 124


def variables(version):
    return {"VERSION": version, "MAPPED": "$(PGHOST) $(secret.key)"}


@functools.cache
def batch():
    create_environments()
    dujiang("secret", "set", "batch", "key", stdin=SECRET)
    no_web = dict.fromkeys(["command", "probe", "hostnames", "routes"])
    fields = {"database": True, "data_centers": [HOME, NEAR], "memory_mib": 96, "processes": PROCESSES, "env": variables("first")}
    application = Application("batch", program="process_fixture.py", **no_web, **fields)
    application.deploy()
    return application


def events(version):
    return psql("batch", f"SELECT split_part(event, ' ', 1) FROM events WHERE event LIKE '% {version}' ORDER BY id").split()


class Processes(unittest.TestCase):
    def test_release_command_runs_once_before_the_workers(self):
        version = unique("version")
        self.assertIn("the schema is current", batch().deploy(env=variables(version)))
        self.assertIn("the migration is broken", batch().deploy(EXIT_FAILED, env=variables("broken")))

        self.assertEqual(events("first")[:3], ["release", "start", "start"])
        self.assertEqual(events(version), ["release", "start", "start"])
        self.assertEqual(events("broken"), [])

    def test_restarted_worker_finishes_its_job(self):
        version = unique("version")
        batch().deploy(env=variables(version))
        wait_for("both workers", lambda: events(version).count("start") == 2)
        dujiang("app", "restart", "batch")

        expected = 2 * ["finish"] + ["release"] + 4 * ["start"]
        wait_for("the old workers to finish", lambda: sorted(events(version)), lambda seen: seen == expected)

    def test_exec_returns_output_and_status(self):
        name = batch().name
        self.assertEqual(dujiang("app", "exec", name, "--", "sh", "-c", 'echo "$MAPPED"'), f"127.0.0.1 {SECRET}\n")
        self.assertEqual(dujiang("app", "exec", name, "--", "sh", "-c", "echo 都江 >&2; exit 7", status=7), "都江\n")

        endless = ["/usr/bin/python3", "-c", "import signal; signal.pause()"]
        self.assertIn("timed out", dujiang("app", "exec", name, "--timeout", "2s", "--", *endless, status=EXIT_TIMED_OUT))

    def test_scheduled_command_runs_and_logs(self):
        version = unique("version")
        scheduled = {"command": f"{PROGRAM} tick && echo {version}", "schedule": "*/5 * * * * *"}
        self.addCleanup(batch().deploy, env=variables(unique("version")))
        batch().deploy(env=variables(version), processes={**PROCESSES, "tick": scheduled})

        wait_for("two runs", lambda: events(version).count("tick") >= 2)
        wait_for("their output", lambda: version in dujiang("app", "logs", "batch", "-n", "100"))
