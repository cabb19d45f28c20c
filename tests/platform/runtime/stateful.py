"""Takes Gitea, Synapse and a server for uploads, which must run only once, through deployments, moves, faults and a restore.

It needs root, a running platform, and the variables that suite.py describes. After `deploy`, any phase can run by itself.
"""

import argparse
import base64
import contextlib
import functools
import itertools
import json
import os
import re
import shutil
import sys
import threading
import time
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from clients import CA, PORT, Client
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, dujiang, frozen_all, processes_of, run, unique, wait_for
from deployments import ROOT, member, report
from existing import REQUEST_ERRORS, print_diagnostics

PASSWORD = "a-long-password"
RECOVERY_TIMEOUT = 300
THINK_TIME = 0.5
CENSUS_INTERVAL = 0.1


class Program:
    """An example, and the writes that it has acknowledged."""

    projects = ROOT / "examples"
    has_volume = True

    def __init__(self):
        self.client = Client(f"{self.name}.localhost")
        self.acknowledged = []
        self.gateways = DATA_CENTERS

    def deploy(self, files=None, status=0):
        project = shutil.copytree(self.projects / self.name, Path(WORKSPACE.name, unique(self.name)))
        for name, text in {"version": unique("version"), **(files or {})}.items():
            (project / name).write_text(text)
        self.prepare(project)
        member().run("app", "deploy", project, status=status)

    def singleton(self):
        return cluster.get("application", self.name)["status"]["singleton"]

    def wait_for_writes(self):
        target = len(self.acknowledged) + 3
        wait_for(f"{self.name} to accept writes", lambda: len(self.acknowledged) >= target, timeout=RECOVERY_TIMEOUT)

    def wait_for_successor(self, old):
        self.gateways = [dc for dc in DATA_CENTERS if dc != old]
        wait_for("another host", self.singleton, lambda status: status["ready"] and status["host"] != old, RECOVERY_TIMEOUT)
        self.wait_for_writes()
        self.gateways = DATA_CENTERS

    def processes(self):
        """The program's main processes, including stopped ones. A forked child has another ID in its namespace."""
        return cluster.find_processes(
            lambda directory, arguments: self.is_server(arguments) and f"NSpid:\t{directory.name}\t2\n" in (directory / "status").read_text()
        )

    @contextlib.contextmanager
    def in_use(self):
        """Writes through all gateways, and counts the program's processes. Afterwards checks every acknowledged write."""
        stopping = threading.Event()
        times, counts, failures = [], set(), []

        def write():
            for turn in itertools.takewhile(lambda _: not stopping.wait(THINK_TIME), itertools.count()):
                try:
                    self.acknowledged.append(self.write(self.gateways[turn % len(self.gateways)]))
                    times.append(time.monotonic())
                except REQUEST_ERRORS as error:
                    failures.append(error)
                    report(f"a write failed: {str(error)[-200:]!r}")

        def count():
            while not stopping.wait(CENSUS_INTERVAL):
                counts.add(len(self.processes()))

        threads = [threading.Thread(target=target, daemon=True) for target in [write, count]]
        for thread in threads:
            thread.start()
        self.wait_for_writes()
        yield
        self.wait_for_writes()

        stopping.set()
        for thread in threads:
            thread.join()
        assert max(counts) == 1, f"{max(counts)} processes ran at once"

        self.verify()
        gap = max(after - before for before, after in itertools.pairwise(times))
        report(f"{len(self.acknowledged)} acknowledged writes are intact; {len(failures)} failed; the longest gap was {gap:.0f} s")


class Gitea(Program):
    name = "gitea"
    start_file = "run.sh"

    def is_server(self, arguments):
        return arguments[0] == "/app/gitea" and "web" in arguments

    def prepare(self, project):
        shutil.copy(ROOT / "target/tools/delivery/bin/gitea", project)

    def sign_up(self):
        user = unique("li")
        account = ["--username", user, "--email", f"{user}@example.com", "--must-change-password=false"]
        member().run("secret", "set", self.name, "password", stdin=PASSWORD)
        script = 'sh run.sh admin user create --password "$(jq -r .password "$SECRETS_FILE")" "$@"'
        member().run("app", "exec", self.name, "--", "sh", "-c", script, "sh", *account)

        headers = {"Authorization": "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode(), "Content-Type": "application/json"}
        response = self.client.request("/api/v1/user/repos", json.dumps({"name": "notes"}), headers)
        assert response.status == 201, response

        self.url = f"https://{user}:{PASSWORD}@gitea.localhost:{PORT}/{user}/notes.git"
        self.clone = Path(WORKSPACE.name, user)
        run("git", "init", self.clone)

    def git(self, dc, *arguments):
        settings = [f"http.curloptResolve=gitea.localhost:{PORT}:{cluster.host_address(dc)}", "http.proxy=", "user.name=li", "user.email=li@example.com"]
        timeouts = ["GIT_HTTP_LOW_SPEED_LIMIT=1", "GIT_HTTP_LOW_SPEED_TIME=40"]
        options = [word for setting in settings for word in ["-c", setting]]
        return run("env", f"GIT_SSL_CAINFO={CA}", *timeouts, "git", *options, *arguments, cwd=self.clone)

    def write(self, dc):
        """Each push also creates a branch of its own, so that a later push cannot replace a lost one."""
        branch = unique("push")
        (self.clone / "file").write_bytes(os.urandom(20_000))
        self.git(dc, "add", "file")
        self.git(dc, "commit", "-m", branch)
        self.git(dc, "push", self.url, "HEAD:refs/heads/main", f"HEAD:refs/heads/{branch}")
        return branch

    def verify(self):
        copy = Path(WORKSPACE.name, unique("copy"))
        self.git(DATA_CENTERS[-1], "clone", "--mirror", self.url, copy)
        run("git", "fsck", "--strict", cwd=copy)

        branches = set(run("git", "branch", "--merged=main", "--format=%(refname:short)", cwd=copy).split())
        assert branches >= set(self.acknowledged), f"lost: {set(self.acknowledged) - branches}"
        return branches


class Synapse(Program):
    name = "synapse"
    start_file = "start.py"
    has_volume = False

    def is_server(self, arguments):
        return "synapse.app.homeserver" in arguments

    def prepare(self, _):
        member().run("secret", "set", self.name, "key", stdin=base64.b64encode(bytes(range(32))).decode())

    def call(self, dc, token, path, body=None):
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return self.client.via(dc).request(f"/_matrix/client/v3/{path}", None if body is None else json.dumps(body), headers)

    def register(self):
        account = {"username": unique("li"), "password": PASSWORD, "auth": {"type": "m.login.dummy"}}
        return self.call(DATA_CENTERS[0], None, "register", account).json()["access_token"]

    def sign_up(self):
        self.token = self.register()
        self.room = self.call(DATA_CENTERS[0], self.token, "createRoom", {}).json()["room_id"]

    def write(self, dc):
        return self.call(dc, self.token, f"rooms/{self.room}/send/m.room.message", {"msgtype": "m.text", "body": "hello"}).json()["event_id"]

    def verify(self):
        for dc in DATA_CENTERS:
            events = self.call(dc, self.token, f"rooms/{self.room}/messages?dir=b&limit=1000").json()["chunk"]
            assert {event["event_id"] for event in events} >= set(self.acknowledged), dc

        # A second process would keep accepting a token from its cache.
        token = self.register()
        assert {self.call(dc, token, "account/whoami").status for dc in DATA_CENTERS} == {200}
        self.call(DATA_CENTERS[0], token, "logout", {}).json()
        assert {self.call(dc, token, "account/whoami").status for dc in DATA_CENTERS} == {401}


class Inbox(Program):
    name = "inbox"
    projects = Path(__file__).parent / "programs"

    def is_server(self, arguments):
        return "inbox.py" in arguments

    def prepare(self, _):
        """Needs nothing but its own files."""

    def sign_up(self):
        """Has no accounts."""

    def write(self, dc):
        name = unique("upload")
        response = self.client.via(dc).request(f"/uploads/{name}", name * 1_000)
        assert response.status == 201, response
        return name

    def verify(self):
        for name in self.acknowledged:
            assert self.client.request(f"/uploads/{name}").body == name * 1_000, f"lost: {name}"


def wait_recovered(program):
    cluster.wait_control()
    cluster.wait_replicated()
    if program.has_volume:
        dujiang("wait", "replicatedvolume", program.name, "--for", "condition=Replicated", "--timeout", f"{RECOVERY_TIMEOUT}s")


def redeploy(program):
    with program.in_use():
        program.deploy()
    with program.in_use():
        program.deploy({program.start_file: "broken"}, status=EXIT_FAILED)


def move(program):
    host = program.singleton()["host"]
    with program.in_use():
        target = next(dc for dc in DATA_CENTERS if dc != host)
        cluster.move(program.name, target)
        program.wait_for_successor(host)
        assert program.singleton()["host"] == target

    host = target
    with program.in_use():
        dujiang("datacenter", "drain", host)
        program.wait_for_successor(host)
        dujiang("datacenter", "undrain", host)


def freeze(program):
    with program.in_use(), frozen_all(program.processes()):
        program.wait_for_writes()


def cut_off(program):
    """Without its agent, the host gets no lease, but its program could still reach clients, the database and the files."""
    host = program.singleton()["host"]
    with program.in_use():
        with frozen_all(processes_of(host, lambda arguments: arguments[1:2] == ["agent"])):
            program.wait_for_successor(host)
        wait_recovered(program)


def stall(program):
    """The host's processes stop, and continue after the successor has accepted writes.

    PostgreSQL and its guard keep running. If only the guard stopped, the old primary would stay up, although unable to commit.
    """
    host = program.singleton()["host"]
    with program.in_use():
        with frozen_all(processes_of(host, lambda arguments: arguments[1:2] != ["guard"]) + program.processes()):
            program.wait_for_successor(host)
        wait_recovered(program)


def loss(program):
    host = program.singleton()["host"]
    with program.in_use():
        with cluster.powered_off(host):
            program.wait_for_successor(host)
        wait_recovered(program)

    # A filer that follows another filer replays old metadata over new metadata.
    logs = list(DATA.glob("dc/*/log/dujiang-storage-filer.log"))
    assert logs or not program.has_volume
    for log in logs:
        assert "create filer.store.id" not in log.read_text() and "follow peer" not in log.read_text(), log


@functools.cache
def approver():
    path = Path(WORKSPACE.name, "approver.pem")
    dujiang("operator", "create", unique("approver"), "--out", path)
    return path


def restore_to(program, moment, status=0):
    operation = json.loads(dujiang("app", "restore", program.name, "--to", moment, "--restore-volume", "-o", "json"))["metadata"]["name"]
    dujiang("approve", operation, "--yes", "--identity", approver())
    return member().run("operation", "watch", operation, status=status)


def restore(program):
    """A damaged backup changes nothing. An intact backup has the earlier pushes, and not the later push. A second restore undoes the first."""
    dujiang("db", "backup", program.name)
    program.acknowledged.append(program.write(DATA_CENTERS[0]))
    member().run("app", "backup", program.name)
    moment = run("date", "--utc", "+%FT%T.%NZ").strip()
    later = program.write(DATA_CENTERS[0])

    pack = max(DATA.glob("*/_volumes/*/*/data/*/*"), key=lambda path: path.stat().st_size)
    intact = pack.read_bytes()
    pack.write_bytes(bytes(len(intact)))
    assert "restic dump failed" in restore_to(program, moment, EXIT_FAILED)
    assert later in program.verify()

    # The runbook sets a damaged repository aside. Its intact backups must stay restorable.
    pack.write_bytes(intact)
    repository = pack.parents[3]
    repository.rename(repository.with_suffix(".damaged"))
    undo_moment = re.search(r"to undo this restore, restore to (\S+)", restore_to(program, moment))[1]
    assert later not in wait_for("the restored repository", program.verify)

    restore_to(program, undo_moment)
    assert later in wait_for("the replaced repository", program.verify)
    wait_for("the other copies to be erased", lambda: "inactive_copies" not in cluster.get("replicatedvolume", program.name)["status"])
    with program.in_use():
        pass


PROGRAMS = {program.name: program for program in [Gitea, Synapse, Inbox]}
PHASES = {phase.__name__: phase for phase in [redeploy, move, freeze, cut_off, stall, loss, restore]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("example", choices=PROGRAMS)
    parser.add_argument("phases", nargs="+", choices=["deploy", *PHASES])
    arguments = parser.parse_args()

    program = PROGRAMS[arguments.example]()
    try:
        if "deploy" in arguments.phases:
            if program.has_volume:
                with cluster.in_scope(cluster.PLATFORM):
                    dujiang("apply", "-f", ROOT / "examples/storage.yaml")
            program.deploy()

        program.sign_up()
        for phase in filter(PHASES.__contains__, arguments.phases):
            report(f"== {phase}")
            PHASES[phase](program)
    except Exception:
        print_diagnostics([program])
        raise

    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
