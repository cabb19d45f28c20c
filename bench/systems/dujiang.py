"""Starts and controls the platform of examples/two-regions.yaml, with a temporary directory and private loopback networks."""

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
from . import READY_S, wait_until
from .probe import BankWriter

PROGRAMS = pathlib.Path(os.environ.get("DUJIANG_BUILT") or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release").resolve()
EXAMPLE = ROOT / "examples" / "two-regions.yaml"
# Distinct from the example's 127.0.x, so that a running platform does not interfere.
NET = "127.92"


class Dujiang:
    """A platform that serves within the context, and is removed afterwards. Its processes get the variables of `environment`."""

    def __init__(self, environment=None):
        self.program = PROGRAMS / "dujiang"
        self._environment = os.environ | (environment or {})
        # The working directory of all commands. A benchmark may keep its own files here.
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-"))
        self.directory.chmod(0o755)
        self.data = self.directory / "data"

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        if self.data.exists():
            self.run("down", check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    def _start(self):
        # Published times are those of the default timing profile.
        example = EXAMPLE.read_text().replace("timing: patient", "timing: fast")
        manifest = self.directory / "manifest.yaml"
        manifest.write_text(re.sub(r"\b127\.0\.", f"{NET}.", example))
        self.run("up", "--filename", manifest, "--detach")
        self.wait_healthy()
        self._finish_first_backups()

    def run(self, *args, check=True, stdin=None, passed_on=()):
        """Runs `dujiang` and returns its stdout. `passed_on` are the arguments after `--`."""
        command = [self.program, *args, "--data", self.data, *(["--", *passed_on] if passed_on else [])]
        done = subprocess.run(command, input=stdin, env=self._environment, cwd=self.directory, capture_output=True, text=True)
        if check and done.returncode != 0:
            raise RuntimeError(f"dujiang {' '.join(map(str, args))} ended with {done.returncode}: {done.stderr}{done.stdout}")
        return done.stdout

    def _finish_first_backups(self):
        """Otherwise the first scheduled backups, and the test restore that covers all units, would run during a measurement."""
        self.run("db", "backup", "--all")
        self.run("db", "verify", "unit-1")

    def units(self):
        """Units by name, from `dujiang status`."""
        return json.loads(self.run("status", "-o", "json"))["units"]

    def home(self, unit):
        """Data center where a unit is at home."""
        return self.units()[unit]["unit"]["status"]["home"]

    def wait_healthy(self):
        """Waits until every unit serves with all its replicas in the sync set."""
        deadline = time.monotonic() + READY_S
        while True:
            try:
                missing = [name for name, view in self.units().items() if not _is_healthy(view)]
                if not missing:
                    return
            except RuntimeError as failed:
                missing = failed
            if time.monotonic() > deadline:
                raise TimeoutError(f"not healthy after {READY_S} s: {missing}")
            time.sleep(0.2)

    def wait_until_accepted(self, *request):
        """Waits until the control plane would accept the command. For example, it rejects a move while the target lags."""

        def is_accepted():
            try:
                self.run(*request, "--dry-run")
            except RuntimeError as rejection:
                print(rejection, flush=True)
                return False
            return True

        wait_until(f"dujiang {' '.join(request)} is accepted", is_accepted)

    def kill(self, dc):
        """Powers a data center off: the supervisor kills its processes and does not restart them."""
        marker = self._marker(dc)
        marker.parent.mkdir(parents=True, exist_ok=True)
        marker.touch()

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
            slot = zlib.crc32(customer.encode()) % 16384
            if any(first <= slot <= last for first, last in ranges):
                break
        self._write("PUT", f"/v1/customers/{customer}", {"name": "Probe"})
        return self._write("POST", f"/v1/customers/{customer}/accounts", {"currency": "CNY"})["account"]

    @functools.cached_property
    def tls(self):
        return ssl.create_default_context(cafile=self.data / "ca.pem")

    @functools.cached_property
    def _authorization(self):
        command = [self.program, "app-token", "bank", "--data", self.data, "--subject", "probe", "--ttl", "24h",
                   "--claim", "principal_type=channel", "--claim", "member=0000", "--oauth-scope", "customers:write,accounts:open,cash:write"]
        return {"Authorization": f"Bearer {subprocess.check_output(command, text=True).strip()}"}

    def _write(self, method, path, body):
        host, port = self.gateways()[0]
        headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4()), **self._authorization}
        url = f"https://{host}:{port}{path}"
        request = urllib.request.Request(url, json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=30, context=self.tls) as response:
            return json.load(response)

    def writer(self, account, exclude=None):
        """A factory of probe clients. They avoid the gateway of the data center `exclude`."""
        gateways = self.gateways(exclude)
        return lambda number: BankWriter(gateways[number % len(gateways):] + gateways[:number % len(gateways)], account,
                                         self.tls, self._authorization)


def _is_healthy(view):
    spec, status = view["unit"]["spec"], view["unit"]["status"]
    report = view["replicas"].get(status["home"], {}).get("report") or {}
    state = report.get("state", {})
    if status["phase"]["name"] != "serving" or state.get("name") != "primary" or not state.get("open"):
        return False
    members = (state.get("confirmed") or {}).get("members", [])
    others = [dc for dc in spec["replicas"] if dc != status["home"]]
    return all(dc in members and state["standbys"].get(dc, {}).get("streaming") for dc in others)
