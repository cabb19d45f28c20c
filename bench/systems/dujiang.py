"""Starts and controls the platform of examples/two-regions.yaml, with a temporary directory and private loopback networks."""

import contextlib
import functools
import json
import os
import pathlib
import re
import shutil
import ssl
import subprocess
import tempfile
import time
import urllib.request
import uuid
import zlib

from .. import ROOT
from . import READY_S, processes_in, wait_until
from .bulk_accounts import SLOTS
from .probe import BankWriter

PROGRAMS = pathlib.Path(os.environ.get("DUJIANG_BUILT") or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release").resolve()
EXAMPLE = ROOT / "examples" / "two-regions.yaml"
# Distinct from the example's 127.0.x, so that a running platform does not interfere.
NET = "127.92"
# `chaos --exec` sets this variable to the commands that enter the network of each data center.
LAB = "DUJIANG_LAB_LAUNCHERS"
LAB_NET = "10.77"
DATA_CENTERS = ("chengdu-1", "chengdu-2", "guiyang-1")
# The command that enters the network of each data center. Empty outside the lab.
LAUNCHERS = dict(zip(DATA_CENTERS, json.loads(os.environ.get(LAB, "[]"))))
EXAMPLE_UNITS = 3
FIRST_PORT = 5401
# The arguments with which a command waits for an operation on a large unit, or on many units.
PATIENCE = ("--timeout", "2h")
# The time that each unit adds to the wait for a healthy platform.
READY_S_PER_UNIT = 20
# The settings that a peer copies from a unit's primary.
SETTINGS = ("shared_buffers", "fsync", "full_page_writes", "wal_level", "synchronous_commit", "wal_buffers", "max_wal_size",
            "checkpoint_timeout", "checkpoint_completion_target", "max_connections", "wal_keep_size", "max_wal_senders",
            "max_replication_slots", "hot_standby", "wal_compression", "backend_flush_after", "max_parallel_workers_per_gather")


class Dujiang:
    """A platform that serves within the context, and is removed afterwards. Its processes get the variables of `environment`.

    The bank has `units` units, which run the PostgreSQL release `version`, or else the host's default. `timing` names the timing profile.
    The platform's files are below the directory `parent`. Two platforms at the same time need different values of `net`.
    """

    def __init__(self, environment=None, units=EXAMPLE_UNITS, version=None, timing="fast", parent=None, net=NET):
        self._net = LAB_NET if LAUNCHERS else net
        self._timing = timing
        self._unit_count = units
        self._version = version
        self._ready_s = max(READY_S, READY_S_PER_UNIT * units)
        self.program = PROGRAMS / "dujiang"
        self._environment = os.environ | (environment or {})
        # The working directory of all commands. A benchmark may keep its own files here.
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-", dir=parent))
        self.directory.chmod(0o755)
        self.data = self.directory / "data"
        # The home of each unit at the last `stop`. None while the platform runs.
        self._stopped_homes = None

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(self, *_):
        self.remove()

    def remove(self):
        if self.data.exists():
            self.run("down", check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    def _manifest(self):
        example = without_cut_off(EXAMPLE.read_text()).replace("timing: patient", f"timing: {self._timing}")
        if self._unit_count != EXAMPLE_UNITS or self._version:
            example = with_units(example, self._unit_count, self._version)
        if LAUNCHERS:
            settings = f"  allow_non_loopback: true\n  launchers: {json.dumps(LAUNCHERS)}\n"
            example = example.replace("127.0.21.", "127.0.13.").replace("  time_zone:", settings + "  time_zone:", 1)
        return example

    def up(self, *arguments):
        manifest = self.directory / "manifest.yaml"
        if not manifest.exists():
            manifest.write_text(re.sub(r"\b127\.0\.", f"{self._net}.", self._manifest()))
        self.run("up", "--filename", manifest, "--detach", *arguments)

    def _start(self):
        started_at = time.monotonic()
        try:
            self.up()
        except RuntimeError as failed:
            # Many units may take longer than the command waits. They go on starting.
            if self._unit_count <= EXAMPLE_UNITS or "not ready" not in str(failed):
                raise
        self.wait_healthy()
        print(f"the platform is healthy after {time.monotonic() - started_at:.0f} s", flush=True)
        self._finish_first_backups()

    @contextlib.contextmanager
    def running(self):
        """The context of a turn. Frozen processes would lose their leases, so the platform is shut down between its turns."""
        self.resume()
        yield
        self.stop()

    def stop(self):
        self._stopped_homes = self.homes()
        self.run("down")

    def resume(self):
        """Starts the platform if it is stopped, and waits until every unit is healthy at its last home."""
        if self._stopped_homes is None:
            return

        self.up()
        self.wait_healthy()
        for unit, home in self._stopped_homes.items() - self.homes().items():
            self.wait_until_accepted("move", unit, "--to", home)
            self.run("move", unit, "--to", home)
            self.wait_healthy()
        self._stopped_homes = None

    def run(self, *args, check=True, stdin=None, passed_on=()):
        """Runs `dujiang` and returns its stdout. `passed_on` are the arguments after `--`."""
        command = [self.program, *args, "--data", self.data, *(["--", *passed_on] if passed_on else [])]
        done = subprocess.run(command, input=stdin, env=self._environment, cwd=self.directory, capture_output=True, text=True)
        if check and done.returncode != 0:
            raise RuntimeError(f"dujiang {' '.join(map(str, args))} ended with {done.returncode}: {done.stderr}{done.stdout}")
        return done.stdout

    def _finish_first_backups(self):
        """Otherwise the first scheduled backups, and the test restore that covers all units, would run during a measurement."""
        self.run("db", "backup", "--all", *PATIENCE)
        self.run("db", "verify", "unit-1", *PATIENCE)

    def units(self):
        """Units by name, from `dujiang status`."""
        return json.loads(self.run("status", "-o", "json"))["units"]

    def homes(self):
        """The data center where each unit is at home."""
        return {name: view["unit"]["status"]["home"] for name, view in self.units().items()}

    def home(self, unit):
        return self.homes()[unit]

    def settings(self, unit="unit-1"):
        """The PostgreSQL settings of a unit that affect its speed."""
        text = (self.data / "dc" / self.home(unit) / "units" / unit / "conf/postgresql.conf").read_text()
        found = dict(re.findall(r"^(\w+) = '(.*)'$", text, re.MULTILINE))
        return {name: found[name] for name in SETTINGS}

    def wait_healthy(self):
        """Waits until every unit serves, and is fully replicated."""
        deadline = time.monotonic() + self._ready_s
        while True:
            try:
                missing = [name for name, view in self.units().items() if not _is_healthy(view)]
                if not missing:
                    return
            except RuntimeError as failed:
                missing = failed
            if time.monotonic() > deadline:
                raise TimeoutError(f"not healthy after {self._ready_s} s: {missing}")
            time.sleep(0.2 if self._unit_count <= EXAMPLE_UNITS else 1)

    def wait_until_accepted(self, *request):
        """Waits until the control plane would accept the command. For example, it rejects a move while the target lags."""

        def is_accepted():
            try:
                self.run(*request, "--dry-run")
            except RuntimeError as rejection:
                print(rejection, flush=True)
                return False
            return True

        wait_until(f"dujiang {' '.join(request)} is accepted", is_accepted, interval_s=0.5)

    def kill(self, dc):
        """Powers a data center off: the supervisor kills its processes and does not restart them."""
        marker = self._marker(dc)
        marker.parent.mkdir(parents=True, exist_ok=True)
        marker.touch()

    def processes(self, dc: str) -> list[int]:
        """The IDs of a data center's processes."""
        return processes_in(self.data / "dc" / dc)

    def revive(self, dc):
        """Powers a data center on."""
        self._marker(dc).unlink()

    def _marker(self, dc):
        return self.data / "run" / "power-off" / dc

    def gateways(self, exclude=None):
        """Addresses of the gateways, without that of one data center."""
        found = []
        for path in sorted(self.data.glob("dc/*/units.json")):
            places = json.loads(path.read_text())
            if places["dc"] != exclude:
                host, port = places["gateway"].removeprefix("https://").rsplit(":", 1)
                found.append((host, int(port)))
        return found

    def account(self, unit):
        """Opens an account whose customer belongs to the unit."""
        slots = self.units()[unit]["unit"]["spec"]["slots"]
        ranges = [tuple(map(int, (text.split("-") * 2)[:2])) for text in slots]
        for number in range(1_000_000):
            customer = f"probe-{uuid.uuid4().hex[:8]}-{number}"
            slot = zlib.crc32(customer.encode()) % SLOTS
            if any(first <= slot <= last for first, last in ranges):
                break
        self.request("PUT", f"/v1/customers/{customer}", {"name": "Probe"})
        return self.request("POST", f"/v1/customers/{customer}/accounts", {"currency": "CNY"})["account"]

    @functools.cached_property
    def tls(self):
        return ssl.create_default_context(cafile=self.data / "ca.pem")

    @functools.cached_property
    def _authorization(self):
        command = [self.program, "app-token", "bank", "--data", self.data, "--subject", "probe", "--ttl", "24h",
                   "--claim", "principal_type=channel", "--claim", "member=0000",
                   "--oauth-scope", "customers:write,accounts:open,accounts:read,cash:write,payments:write,business-day:write,ledger:read"]
        return {"Authorization": f"Bearer {subprocess.check_output(command, text=True).strip()}"}

    def request(self, method, path, body=None):
        """Calls the bank, and returns the decoded response."""
        host, port = self.gateways()[0]
        headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4()), **self._authorization}
        url = f"https://{host}:{port}{path}"
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
        with urllib.request.urlopen(request, timeout=30, context=self.tls) as response:
            return json.load(response)

    def writer(self, account, exclude=None):
        """A factory of probe clients. They avoid the gateway of the data center `exclude`."""
        gateways = self.gateways(exclude)
        return lambda number: BankWriter(gateways[number % len(gateways):] + gateways[:number % len(gateways)], account,
                                         self.tls, self._authorization)


def without_cut_off(manifest):
    """Makes the bank's cut-offs manual. A bank that starts in the evening would otherwise close its day at once, and refuse a second cut-off."""
    return re.sub(r'--cut-off, "[\d:]+", ', "", manifest)


def with_units(manifest, count, version=None):
    """Replaces the units of the example by `count` copies of its first unit, with equal shares of the slots and alternating homes."""
    documents = manifest.split("\n---\n")
    units = [document for document in documents if re.search("^kind: Unit$", document, re.MULTILINE)]
    documents = [document for document in documents if document not in units]

    for index in range(count):
        fields = {
            "home": DATA_CENTERS[index % len(DATA_CENTERS)],
            "slots": f"[{index * SLOTS // count}-{(index + 1) * SLOTS // count - 1}]",
            "port": FIRST_PORT + index,
        }
        unit = units[0].replace("unit-1", f"unit-{index + 1}")
        for name, value in fields.items():
            unit = re.sub(f"^  {name}: .*", f"  {name}: {value}", unit, flags=re.MULTILINE)
        documents.append(unit + (f'\n  version: "{version}"' if version else ""))

    return "\n---\n".join(documents) + "\n"


def _is_healthy(view):
    spec, status = view["unit"]["spec"], view["unit"]["status"]
    report = view["replicas"].get(status["home"], {}).get("report") or {}
    state = report.get("state", {})
    if status["phase"]["name"] != "serving" or state.get("name") != "primary" or not state.get("open"):
        return False
    others = [dc for dc in spec["replicas"] if dc != status["home"]]
    is_streaming = all(state["standbys"].get(dc, {}).get("streaming") for dc in others)
    return is_streaming and view["rpo"]["durability"]["fully_replicated"] == "True"
