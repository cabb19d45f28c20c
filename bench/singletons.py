"""Takes a singleton with a database through deployments, moves, an outage of the control plane and the loss of its host."""

import argparse
import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import ssl
import statistics
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import ROOT
from .systems import wait_until
from .systems.dujiang import DATA_CENTERS, NET, Dujiang

NAME = "teller"
HOSTNAME = f"{NAME}.localhost"
GATEWAYS = dict(zip(DATA_CENTERS, [f"{NET}.11.1", f"{NET}.12.1", f"{NET}.21.1"], strict=True))
GATEWAY_PORT = 8080
THINK_S = 0.05
REQUEST_TIMEOUT_S = 120
PHASES = ["deploy", "move", "outage", "loss"]


@dataclass
class Tally:
    """What the clients have seen."""

    acknowledged: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    latencies_s: list[float] = field(default_factory=list)
    # The start time of each instance that has answered.
    starts: set[float] = field(default_factory=set)

    def __str__(self) -> str:
        total = len(self.acknowledged) + len(self.failures)
        causes = "".join(f"\n  {cause}" for cause in sorted(set(self.failures)))
        return f"{len(self.failures)} of {total} requests failed; the slowest took {max(self.latencies_s):.1f} s{causes}"


class Singleton:
    """The application under test."""

    def __init__(self, platform: Dujiang, has_volume: bool) -> None:
        self.platform = platform
        self.tls = ssl.create_default_context(cafile=platform.data / "ca.pem")
        self.acknowledged: list[str] = []
        self.project = {
            "name": NAME,
            "owner": "bench",
            "command": ["/usr/bin/python3", "teller.py"],
            "processes": {"release": {"command": ["psql", "-c", "CREATE TABLE IF NOT EXISTS requests (id text)"]}},
            "database": True,
            "volume": {"quota_mib": 32} if has_volume else None,
            "hostnames": [HOSTNAME],
            "routes": [{"prefix": "/"}],
        }

    def deploy(self) -> None:
        directory = self.platform.directory / NAME
        directory.mkdir(exist_ok=True)
        shutil.copy(ROOT / "bench/systems/teller.py", directory)
        (directory / "dujiang.yaml").write_text(json.dumps(self.project | {"env": {"VERSION": str(uuid.uuid4())}}))
        self.platform.run("app", "deploy", directory)

    def ready_host(self) -> str | None:
        status = json.loads(self.platform.run("get", "application", NAME, "-o", "json"))["status"]["singleton"]
        return status["host"] if status["ready"] else None

    def settle(self) -> str:
        """Waits until the singleton is ready beside its primary, and returns its host."""
        self.platform.wait_healthy()
        wait_until("the singleton runs beside its primary", lambda: self.ready_host() == self.platform.home(NAME))
        return str(self.platform.home(NAME))

    def request(self, gateway: str, tally: Tally) -> None:
        """Sends a write that no gateway may repeat."""
        key = str(uuid.uuid4())
        began = time.monotonic()
        connection = http.client.HTTPConnection(HOSTNAME, GATEWAY_PORT)
        try:
            plain = socket.create_connection((gateway, GATEWAY_PORT), REQUEST_TIMEOUT_S)
            connection.sock = self.tls.wrap_socket(plain, server_hostname=HOSTNAME)
            connection.request("POST", "/", key)
            response = connection.getresponse()
            body = response.read().decode()
            if response.status == http.HTTPStatus.OK:
                tally.acknowledged.append(key)
                tally.starts.add(float(body))
            else:
                tally.failures.append(f"{response.status} {body[:200]}")
        except (OSError, http.client.HTTPException) as error:
            tally.failures.append(repr(error))
        finally:
            connection.close()
            tally.latencies_s.append(time.monotonic() - began)

    @contextlib.contextmanager
    def in_use(self, without: str | None = None) -> Iterator[Tally]:
        """Runs one client on the gateway of each data center but `without`."""
        tally = Tally()
        stopping = threading.Event()

        def client(gateway: str) -> None:
            while not stopping.wait(THINK_S):
                self.request(gateway, tally)

        clients = [threading.Thread(target=client, args=[address]) for dc, address in GATEWAYS.items() if dc != without]
        for thread in clients:
            thread.start()
        try:
            wait_until("the singleton answers", lambda: tally.starts)
            yield tally
        finally:
            stopping.set()
            for thread in clients:
                thread.join()
            self.acknowledged += tally.acknowledged

    def wait_for_copies(self, is_complete: bool) -> None:
        """Waits until the volume's condition `Replicated` has this value, if the singleton has a volume."""

        def is_reached() -> bool:
            conditions = json.loads(self.platform.run("get", "replicatedvolume", NAME, "-o", "json"))["status"]["conditions"]
            return any(each["type"] == "Replicated" and each["status"] == "True" for each in conditions) == is_complete

        if self.project["volume"]:
            wait_until("the object store has noticed", is_reached)

    def lose_host(self) -> tuple[float, Tally]:
        """Returns the seconds from the loss of the singleton's data center until its successor starts."""
        host = self.settle()
        with self.in_use(without=host) as tally:
            killed_at = time.time()
            self.platform.kill(host)
            wait_until("a successor answers", lambda: max(tally.starts) > killed_at)
        # The next loss must not hit an object store that is still recovering from this loss.
        self.wait_for_copies(is_complete=False)
        self.platform.revive(host)
        self.wait_for_copies(is_complete=True)
        return min(start for start in tally.starts if start > killed_at) - killed_at, tally

    def check_rows(self) -> None:
        rows = self.platform.run("db", "psql", NAME, passed_on=["-Atc", "TABLE requests"]).split()
        if len(rows) != len(set(rows)) or not set(self.acknowledged) <= set(rows):
            raise RuntimeError("an acknowledged request is missing or repeated")
        print(f"all {len(self.acknowledged)} acknowledged requests are stored once")


@contextlib.contextmanager
def frozen_control_server(platform: Dujiang) -> Iterator[None]:
    pid = json.loads(Path(platform.data, "run/control.json").read_text())["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def measure(singleton: Singleton, phase: str, samples: int, outage_s: int) -> str:
    """Runs one of `PHASES`, and returns its result."""
    platform = singleton.platform
    if phase == "loss":
        losses = []
        for _ in range(samples):
            # Otherwise the flap protection delays the database's second failover.
            platform.run("unit", "allow-failover", NAME, check=False)
            losses.append(singleton.lose_host())
        times = [seconds for seconds, _ in losses]
        failures = [failure for _, tally in losses for failure in tally.failures]
        causes = "".join(f"\n  {cause}" for cause in sorted(set(failures)))
        median = statistics.median(times)
        return f"the successor started after {median:.1f} s ({min(times):.1f} to {max(times):.1f}); {len(failures)} requests failed{causes}"

    singleton.settle()
    with singleton.in_use() as tally:
        if phase == "outage":
            with frozen_control_server(platform):
                time.sleep(outage_s)
        for _ in range(samples if phase != "outage" else 0):
            if phase == "deploy":
                singleton.deploy()
            else:
                target = next(dc for dc in DATA_CENTERS if dc != platform.home(NAME))
                platform.wait_until_accepted("move", NAME, "--to", target)
                platform.run("move", NAME, "--to", target)
            singleton.settle()
    return f"{len(tally.starts)} instances answered; {tally}"


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench/singleton", description=__doc__)
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES)
    parser.add_argument("--samples", type=int, default=5, help="the deployments, moves and losses; 5 by default")
    parser.add_argument("--outage", type=int, default=600, help="the seconds without the control plane; 600 by default")
    parser.add_argument("--volume", action="store_true", help="give the singleton a volume; needs SeaweedFS")
    options = parser.parse_args(arguments)

    with Dujiang() as platform:
        if options.volume:
            platform.run("apply", "-f", ROOT / "examples/storage.yaml")
        singleton = Singleton(platform, options.volume)
        singleton.deploy()

        for phase in options.phases:
            print(f"{phase}: {measure(singleton, phase, options.samples, options.outage)}", flush=True)
        singleton.settle()
        singleton.check_rows()
    return 0
