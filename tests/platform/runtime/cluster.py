"""Operates the platform under test: its CLI, its units and its faults."""

import contextlib
import json
import os
import signal
import subprocess
import time
import uuid
from pathlib import Path
from unittest import mock

DUJIANG = os.path.abspath(os.environ["DUJIANG"])
DATA = Path(os.environ["DUJIANG_DATA"]).resolve()
PREFIX = os.environ["DUJIANG_PREFIX"]
IMAGE = os.environ.get("IMAGE") or None

DATA_CENTERS = HOME, NEAR, FAR = "chengdu-1", "chengdu-2", "guiyang-1"
EXIT_FAILED, EXIT_INVALID, EXIT_REJECTED = 1, 2, 3
TIMEOUT = 120
POLL_INTERVAL = 0.2

PLATFORM, DEV, DMZ = "", "suite/runtime/dev", "suite/runtime/edge"
os.environ["DUJIANG_SCOPE"] = DEV


def in_scope(scope):
    """Selects another scope than `DEV`, as a context manager or a decorator. In `PLATFORM`, names refer to the bank's environment."""
    return mock.patch.dict(os.environ, DUJIANG_SCOPE=scope)


def host_address(dc):
    return f"{PREFIX}.{11 + DATA_CENTERS.index(dc)}.1"


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:12]}"


def wait_for(description, observe, accept=bool, timeout=TIMEOUT):
    """Returns the first observation that is accepted. A failed observation is repeated, and a timeout reports the last one."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if accept(last := observe()):
                return last
        except (AssertionError, OSError) as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {description}; last observation: {last!r}")
        time.sleep(POLL_INTERVAL)


def run(*command, stdin="", status=0, cwd=None):
    """Checks the exit status and returns standard output, preceded by standard error if a failure is expected."""
    command = [str(word) for word in command]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, cwd=cwd, timeout=3 * TIMEOUT)
    if result.returncode != status:
        raise AssertionError(f"{' '.join(command)} exited with {result.returncode}, not {status}:\n{result.stderr}{result.stdout}")
    return result.stderr + result.stdout if status else result.stdout


def dujiang(*args, **options):
    return run(DUJIANG, *args, "--data", DATA, **options)


def rotate_keys(*arguments):
    """Shows its progress as it appears, which names what a rotation that hangs is waiting for."""
    with in_scope(PLATFORM):
        subprocess.run([DUJIANG, "keys", "rotate", *arguments, "--data", DATA], check=True, timeout=5 * TIMEOUT)


def get(kind, name):
    return json.loads(dujiang("get", kind, name, "-o", "json"))


def id_of(kind, name):
    return get(kind, name)["metadata"]["id"]


def apply(kind, name, **spec):
    dujiang("apply", "-f", "-", stdin=json.dumps({"apiVersion": "dujiang/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))


def purge(kind: str, name: str) -> str:
    """Deletes a resource of the dev/test zone without a retention period. Returns the name of its final backup."""

    def names(kind: str) -> set[str]:
        return {item["metadata"]["name"] for item in json.loads(dujiang("get", kind, "-o", "json"))}

    apply("Zone", "dev-test", approval=False, retention_hours=0)
    earlier = names("finalbackups")
    wait_for(f"{name} to be unused", lambda: dujiang("delete", kind, name, "--yes"))
    wait_for(f"the purge of {name}", lambda: name not in names(kind), timeout=2 * TIMEOUT)
    [backup] = names("finalbackups") - earlier
    return backup


def psql(unit, query):
    return run(DUJIANG, "db", "psql", unit, "--data", DATA, "--", "-Atc", query)


def homes():
    """The home of every unit, by id."""
    return {name: view["unit"]["status"]["home"] for name, view in json.loads(dujiang("status", "-A", "-o", "json"))["units"].items()}


def wait_replicated():
    # Without any unit, `dujiang wait` would wait for the first unit to appear.
    if homes():
        dujiang("wait", "units", "-A", "--for", "condition=FullyReplicated", "--timeout", f"{TIMEOUT}s")


def move(unit, dc):
    """Makes `dc` the unit's home, unless it already is."""
    if get("unit", unit)["status"]["home"] != dc:
        wait_for(f"{unit} to be movable to {dc}", lambda: dujiang("move", unit, "--to", dc, "--dry-run"), lambda _: True)
        dujiang("move", unit, "--to", dc, "--timeout", f"{TIMEOUT}s")


def find_processes(accept):
    """The /proc directories of the processes for which `accept(directory, arguments)` is true."""
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if accept(directory, (directory / "cmdline").read_text(errors="replace").split("\0")):
                found.append(directory)
    return found


def control_pid():
    def is_control(directory, arguments):
        if arguments[1:2] != ["control"]:
            return False
        variables = (directory / "environ").read_text(errors="replace").split("\0")
        return any(name == "DUJIANG_DATA" and Path(value).resolve() == DATA for name, _, value in (it.partition("=") for it in variables))

    return int(wait_for("one control server", lambda: find_processes(is_control), lambda found: len(found) == 1)[0].name)


def wait_control():
    """Waits until the control server has current reports from all agents and gateways."""

    def is_complete(status):
        return all(status[kind].get(dc, {}).get("reporting") for kind in ["agents", "gateways"] for dc in DATA_CENTERS)

    wait_for("all data centers to report", lambda: json.loads(dujiang("status", "-A", "-o", "json")), is_complete)


@contextlib.contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def processes_of(dc, accept=lambda _: True):
    """The platform's processes in a data center. Sandboxed programs have no such variable."""
    marker = f"DUJIANG_DC={dc}"
    return find_processes(
        lambda directory, arguments: accept(arguments)
        and marker in (text := (directory / "environ").read_text(errors="replace")).split("\0")
        and str(DATA) in text
    )


@contextlib.contextmanager
def frozen_all(processes):
    assert processes
    with contextlib.ExitStack() as stack:
        for directory in processes:
            with contextlib.suppress(ProcessLookupError):
                stack.enter_context(frozen(int(directory.name)))
        yield


@contextlib.contextmanager
def powered_off(*data_centers):
    """The supervisor kills the processes of a data center while its marker exists. Pods are not among them."""
    markers = [DATA / "run/power-off" / dc for dc in data_centers]
    for marker in markers:
        marker.touch()
    try:
        yield
    finally:
        for marker in markers:
            marker.unlink()
        wait_control()
        wait_replicated()
