"""Starts and controls a Dujiang platform of release binaries, with a temporary directory and private loopback networks."""

import datetime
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

ROOT = pathlib.Path(__file__).resolve().parent.parent
# The built source tree that is measured; see `build-commit`.
TREE = pathlib.Path(os.environ.get("DUJIANG_BENCH_TREE", ROOT)).resolve()
TARGET = os.environ.get("TARGET") or os.environ.get("CARGO_TARGET_DIR") or "target"
RELEASE = TREE / (TARGET if TREE == ROOT else "target") / "release"
EXAMPLE = TREE / "examples" / "two-regions.yaml"
# Distinct from the example's 127.0.x, so that a running platform does not interfere.
NET = "127.92"
READY_S = 120
# Name prefixes of third-party processes, which the memory benchmark excludes.
POSTGRES = ("postgres", "initdb", "pg_", "pgbackrest")
PROMETHEUS = "prometheus"


class Dujiang:
    """A platform that is stopped and removed when the context exits."""

    def __init__(self):
        self.program = RELEASE / "dujiang"
        self._directory = pathlib.Path(tempfile.mkdtemp(prefix="dujiang-bench-"))
        self._directory.chmod(0o755)
        self.data = self._directory / "data"
        # The JSON output of `up`.
        self.summary = {}
        self._manifest = self._directory / "manifest.yaml"
        # Published times are those of the default timing profile.
        example = EXAMPLE.read_text().replace("timing: patient", "timing: fast")
        self._manifest.write_text(re.sub(r"\b127\.0\.", f"{NET}.", example))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.data.exists():
            self.run("down", check=False)
        shutil.rmtree(self._directory, ignore_errors=True)

    def run(self, *args, check=True, reports=False, stdin=None):
        """Runs `dujiang` and returns its stdout. With `reports`, a failure that printed a report is not an error."""
        command = [str(self.program), *args, "--data", str(self.data)]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=1800)
        if check and done.returncode != 0 and not (reports and done.stdout):
            raise RuntimeError(f"{' '.join(args)} ended with {done.returncode}: {done.stderr}{done.stdout}")
        return done.stdout

    def remove_bank(self):
        """Removes the bank and its units from the manifest."""
        documents = self._manifest.read_text().split("\n---\n")
        kept = "\n---\n".join(document for document in documents if not re.search(r"^kind: (Application|Unit)$", document, re.M))
        self._manifest.write_text(re.sub(r"^  shares: .*", "", kept, flags=re.M))

    def up(self, *options):
        """Starts everything; returns the seconds until the first payment has succeeded."""
        started_at = time.monotonic()
        self.summary = json.loads(self.run("up", *options, "--filename", str(self._manifest), "--detach", "-o", "json"))
        return time.monotonic() - started_at

    def down(self):
        """Stops everything and removes the data."""
        self.run("down", "--purge", "--yes")

    def directories(self):
        """The data center of each directory, for `Network.place_all`. The control server is in the first."""
        hosts = sorted(self.data.glob("dc/*"))
        return {**{host: host.name for host in hosts}, self.data: hosts[0].name}

    def drill(self, *args):
        """Runs a drill at 300 operations per second and returns its report, even if the drill failed."""
        return json.loads(self.run("drill", *args, "--rate", "300", "--keys", "300", "-o", "json", reports=True))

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

    def move(self, unit, to):
        """A planned move."""
        self.run("move", unit, "--to", to)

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
    def _tls(self):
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
        with urllib.request.urlopen(request, timeout=30, context=self._tls) as response:
            return json.load(response)

    def writer(self, account, exclude):
        """A factory of probe clients that avoid the gateway of the data center that will fail."""
        from probe import BankWriter  # Imported here because it needs psycopg2.

        gateways = self.gateways(exclude)
        return lambda number: BankWriter(gateways[number % len(gateways):] + gateways[:number % len(gateways)], account,
                                         self._tls, self._authorization)

    def processes(self):
        """All processes but PostgreSQL's: pairs of kind and process id."""
        found = []
        wanted = {f"DUJIANG_DATA={data}".encode() for data in [self.data, *self.data.glob("dc/*")]}
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            try:
                words = (process / "cmdline").read_bytes().split(b"\0")
                ours = wanted.intersection((process / "environ").read_bytes().split(b"\0")) or str(self.data).encode() in words
                # A sandboxed program has neither.
                ours = ours or (process / "cwd").readlink().is_relative_to(self.data)
                name = (process / "comm").read_text().strip()
            except OSError:
                continue  # the process exited
            if ours and not name.startswith(POSTGRES):
                found.append((words[1].decode() if name == "dujiang" else name, int(process.name)))
        return found

    def memory(self):
        """Process count and proportional set size in KiB, by kind of process."""
        kinds = {}
        for kind, pid in self.processes():
            if kind.startswith(PROMETHEUS):
                continue
            try:
                rollup = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text()
            except OSError:
                continue  # the process exited
            kib = int(re.search(r"^Pss:\s+(\d+)", rollup, re.MULTILINE).group(1))
            count, sum_kib = kinds.get(kind, (0, 0))
            kinds[kind] = (count + 1, sum_kib + kib)
        return kinds


def timeline(operation, origin):
    """The seconds from an operation's event `origin` to the last event of each name."""
    times = {event["name"]: datetime.datetime.fromisoformat(event["at"]) for event in operation["status"]["events"] if event["name"] != "waiting"}
    return {name: round((at - times[origin]).total_seconds(), 1) for name, at in times.items()}


def _is_healthy(view):
    spec, status = view["unit"]["spec"], view["unit"]["status"]
    report = view["replicas"][status["home"]]["report"] or {}
    state = report.get("state", {})
    if status["phase"]["name"] != "serving" or state.get("name") != "primary" or not state.get("open"):
        return False
    members = (state.get("confirmed") or {}).get("members", [])
    others = [dc for dc in spec["replicas"] if dc != status["home"]]
    return all(dc in members and state["standbys"].get(dc, {}).get("streaming") for dc in others)

