"""Restores a durable cache, damages the files of its primary, and powers off its data center. No acknowledged write may be lost.

It needs a running platform, and the variables that suite.py describes.
"""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from clients import Client
from cluster import DATA_CENTERS, frozen_all, unique, wait_for
from deployments import member, report
from existing import REQUEST_ERRORS

NAME = unique("counter")
MANIFEST = f"""
name: {NAME}
owner: records
command: /usr/bin/python3 counter.py
singleton: false
cpu_millis: 500
memory_mib: 128
cache: {{ memory_mib: 16, durable: true }}
hostnames: [{NAME}.localhost]
routes: [{{ prefix: / }}]
"""
PROGRAM = """
import http.server, os, redis

cache = redis.Redis.from_url(os.environ["REDIS_URL"])

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(0)

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.answer(cache.incr("count"))

    def answer(self, count):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % count)

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


def status() -> dict:
    return cluster.get("cache", NAME)["status"]


def wait_until_all_are_proven() -> dict:
    def is_replicated(cache: dict) -> bool:
        return len(cache["sync"]["proven"]) == 2 and all(condition["status"] == "True" for condition in cache["conditions"])

    return wait_for("two proven replicas", status, is_replicated)


def server_of(host: str) -> Path:
    """The /proc directory of the cache server on a host."""

    def is_server(directory: Path, arguments: list[str]) -> bool:
        is_engine = arguments[0].endswith(("redis-server", "valkey-server"))
        return is_engine and f"bind {cluster.host_address(host)}\n" in (directory / "cwd/../server.conf").read_text()

    [server] = cluster.find_processes(is_server)
    return server


@contextlib.contextmanager
def counting(gateway: str) -> Iterator[Callable[[], None]]:
    """Increments the counter in a loop, and checks that it never goes back. Yields a function that waits for more replies."""
    client = Client(f"{NAME}.localhost").via(gateway)
    stopping = threading.Event()
    counts = []

    def count() -> None:
        while not stopping.wait(0.01):
            with contextlib.suppress(*REQUEST_ERRORS):
                counts.append(client.request("/", b"+").json())

    def wait_for_replies() -> None:
        target = len(counts) + 50
        wait_for("more acknowledged writes", lambda: len(counts) >= target)

    thread = threading.Thread(target=count, daemon=True)
    thread.start()
    wait_for_replies()
    yield wait_for_replies
    wait_for_replies()
    stopping.set()
    thread.join()
    assert counts == sorted(set(counts)), counts


def damage_primary(damage: Callable[[bytes], bytes]) -> None:
    primary = wait_until_all_are_proven()["primary"]
    with counting(primary):
        server = server_of(primary)
        with frozen_all([server]):
            log = max((server / "cwd/appendonlydir").glob("*.incr.aof"))
            log.write_bytes(damage(log.read_bytes()))
            os.kill(int(server.name), signal.SIGKILL)

        notice = f"the damaged data on {primary} was replaced"
        wait_for("the repair", status, lambda cache: notice in str(cache["conditions"]))


def shorten() -> None:
    damage_primary(lambda content: content[:-2048])


def corrupt() -> None:
    """The server cannot start on this file."""
    damage_primary(lambda content: content[:-2048] + bytes(1024) + content[-1024:])


def restore() -> None:
    """A restore returns the counter to its backup, and a second restore undoes the first."""
    client = Client(f"{NAME}.localhost").via(wait_until_all_are_proven()["primary"])

    def count() -> int:
        return wait_for("a write", lambda: client.request("/", b"+").json())

    saved = count()
    member().run("app", "cache", "backup", NAME)
    [backup] = status()["backups"]
    assert backup["id"] in member().run("app", "cache", "backups", NAME)
    latest = [count() for _ in range(5)][-1]

    member().run("app", "cache", "restore", NAME, "--backup", backup["id"])
    assert count() == saved + 1
    member().run("app", "cache", "restore", NAME, "--backup", status()["backups"][-1]["id"])
    assert count() == latest + 1


def loss() -> None:
    """Replication stalls for a moment, and the primary's data center is lost meanwhile."""
    primary = wait_until_all_are_proven()["primary"]
    others = [dc for dc in DATA_CENTERS if dc != primary]

    with counting(others[0]) as wait_for_replies, contextlib.ExitStack() as outage:
        with frozen_all([server_of(dc) for dc in others]):
            server = server_of(primary)
            outage.enter_context(cluster.powered_off(primary))
            wait_for("the primary to die", lambda: not server.exists())
        wait_for_replies()
        assert status()["primary"] in others
    wait_until_all_are_proven()


def purge() -> None:
    """A new application gets the keys of a purged application's last backup."""
    client = Client(f"{NAME}.localhost")
    saved = wait_for("a write", lambda: client.request("/", b"+").json())
    member().run("app", "cache", "backup", NAME)
    backup = cluster.purge("application", NAME)

    member().run("app", "deploy", Path(WORKSPACE.name, NAME))
    member().run("app", "cache", "restore", NAME, "--backup", backup)
    assert wait_for("a write", lambda: client.request("/", b"+").json()) == saved + 1


def main() -> None:
    project = Path(WORKSPACE.name, NAME)
    project.mkdir()
    (project / "dujiang.yaml").write_text(MANIFEST)
    (project / "counter.py").write_text(PROGRAM)
    member().run("app", "deploy", project)

    for phase in [restore, shorten, corrupt, loss, purge]:
        report(f"== {phase.__name__}")
        phase()
    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
