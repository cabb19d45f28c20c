"""A Git project with a pipeline, and customers of its application."""

import atexit
import collections
import functools
import json
import os
import socket
import subprocess
import threading
from pathlib import Path

import applications
import cluster
from applications import PROGRAMS, WORKSPACE
from clients import Client
from cluster import HOME, PREFIX, dujiang, run, wait_for

STAFF = {"X-Channel": "staff"}
STAFF_STEP = {"cohorts": ["staff"], "pause": True}
# The tests run on busy machines, and are not about latency.
ANALYSIS = {"min_requests": 10, "max_latency_ratio": 100}


@functools.cache
def git_server():
    """Serves the workspace, which the sandbox of a build cannot read."""
    address = f"{PREFIX}.1.1"
    daemon = Path(run("git", "--exec-path").strip(), "git-daemon")
    atexit.register(subprocess.Popen([daemon, f"--listen={address}", "--reuseaddr", "--export-all", f"--base-path={WORKSPACE.name}"]).kill)
    wait_for("the Git server", lambda: socket.create_connection((address, 9418)).close(), lambda _: True)
    return address


class Project(Client):
    """Its pipeline has the one stage `dev`, which `stage` configures."""

    def __init__(self, name, fields=None, source=None, **stage):
        super().__init__(f"{name}.localhost")
        applications.create_environments()
        self.name, self.directory = name, Path(WORKSPACE.name, name)
        self.fields = {
            "name": name,
            "owner": "suite",
            "command": ["/usr/bin/python3", "-u", "app.py"],
            "files": ["app.py", "version"],
            "probe": "/health",
            "singleton": False,
            "cpu_millis": 50,
            "memory_mib": 128,
            "data_centers": [HOME],
            "hostnames": [self.hostname],
            "routes": [{"prefix": "/"}],
            **(fields or {}),
        }
        (self.directory / "migrations").mkdir(parents=True)
        (self.directory / "app.py").write_text((PROGRAMS / "release_fixture.py").read_text())
        self.git("init", "-qb", "main")
        self.source = {"url": f"git://{git_server()}/{name}", **(source or {})}
        self.configure(**stage)

    def configure(self, **stage):
        stage = {"name": "dev", "application": self.name, "environment": "dev", "verify": ["/"], "analysis": ANALYSIS, **stage}
        stage.setdefault("hostnames", [self.hostname])
        cohorts = {"staff": {"header": "x-channel", "values": ["staff"]}}
        cluster.apply("Pipeline", self.name, source=self.source, stages=[stage], cohorts=cohorts, allow_uploads=True, allow_unisolated=os.geteuid() != 0)

    def git(self, *args):
        return run("git", "-c", "user.name=li", "-c", "user.email=li@bank.example", *args, cwd=self.directory).strip()

    def commit(self, version, **fields):
        (self.directory / "version").write_text(version)
        (self.directory / "dujiang.yaml").write_text(json.dumps({**self.fields, **fields}, indent=1))
        self.git("add", "-A")
        self.git("commit", "-qm", version, "--allow-empty")

    def release(self, version):
        self.commit(version)
        return json.loads(dujiang("release", "create", self.directory, "-o", "json"))["metadata"]["name"]

    def promote(self, release, *options, status=0):
        """Returns when the rollout has finished or paused."""
        return dujiang("release", "promote", release, "--to", "dev", *options, status=status)

    def start(self, version="v1"):
        self.promote(self.release(version))
        wait_for(f"{self.name} to respond", lambda: self.request("/").body == version)
        return self

    def rollout(self):
        return json.loads(dujiang("rollout", "status", self.name, "-o", "json"))["status"]

    def wait_failed(self):
        return wait_for("the rollout to fail", self.rollout, lambda it: it["state"] == "failed")["events"][-1]["reason"]

    def outcome(self, release):
        return cluster.get("release", release)["status"]["stages"].get("dev", {}).get("outcome")


class Customers:
    """Sends POST requests, which gateways never retry, as the staff and as 40 other customers."""

    def __init__(self, client):
        self.client, self.breaks, self.stop = client, "", threading.Event()
        self.staff, self.others = collections.Counter(), collections.Counter()
        self.thread = threading.Thread(target=self.send)

    def send(self):
        number = 0
        while not self.stop.wait(0.03):
            number += 1
            for seen, headers in (self.staff, STAFF), (self.others, {"X-Customer-Id": str(number % 40)}):
                try:
                    seen[self.client.request("/", b"", {"X-Break": self.breaks, **headers})[:2]] += 1
                except OSError as error:
                    seen[0, repr(error)] += 1

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()
