"""Measures an upgrade of Dujiang, a rotation of all keys and the recovery of a region, on the installed topology (`up --ha`)."""

import json
import shutil
import subprocess
import sys
import time

from dujiang import RELEASE, Dujiang
from probe import Probe

UNIT = "unit-1"
LOST = ["chengdu-1", "chengdu-2"]
SURVIVOR = "guiyang-1"
RECOVERY_TIMEOUT_S = 300
EVENTS = [
    *[("move", ["move", UNIT, "--to", dc]) for dc in 2 * ["chengdu-2", "chengdu-1"]],
    ("upgrade", ["platform", "upgrade", "--yes"]),
    ("finalization", ["platform", "finalize", "--yes"]),
    ("rotation", ["keys", "rotate", "--all"]),
]


def measure(probe):
    """The longest write gap, the failed writes and the duration of each event, and the seconds of a region's recovery.

    `probe(writer, event)` returns the longest gap between writes and the failed writes during `event`.
    """
    events = {}
    with Dujiang() as platform:
        platform.program = install(platform, "dujiang")
        upgraded = install(platform, "examples/dujiang-next")
        platform.up("--ha")
        platform.wait_healthy()
        accounts = {unit: platform.account(unit) for unit in platform.units()}

        for name, command in EVENTS:
            started_at = time.monotonic()
            gap_ms, failed = probe(lambda: platform.writer(accounts[UNIT], exclude=None), lambda: platform.run(*command))
            events.setdefault(name, []).append({"gap_ms": round(gap_ms), "failed": failed, "seconds": round(time.monotonic() - started_at)})
            print(f"  {name}: {events[name][-1]}", file=sys.stderr)
            platform.wait_healthy()

        platform.program = upgraded
        return {"events": events, "recovery_s": recover_region(platform, accounts.values())}


def install(platform, program):
    """Lays out one version as the package does, and returns its `dujiang`."""
    version = subprocess.check_output([RELEASE / program, "--version"], text=True).split()[1]
    directory = platform.data.with_name("versions") / version
    directory.mkdir(parents=True)

    for name in ["dujiang-bank", "dujiang-bank-tools", "prometheus"]:
        if (RELEASE / name).exists():
            shutil.copy(RELEASE / name, directory, follow_symlinks=name != "prometheus")
    return shutil.copy(RELEASE / program, directory / "dujiang")


def recover_region(platform, accounts):
    """Seconds from the second operator's command until every unit is reconciled and has acknowledged a write. Includes the ledger check and the dismissal of the gaps."""
    def on_survivor(*arguments):
        return subprocess.check_output([platform.program, *arguments, "--data", platform.data / "dc" / SURVIVOR], text=True, cwd=platform.data.parent)

    for operator in ["li", "wang"]:
        on_survivor("operator", "create", operator, "--out", f"{operator}.pem")
    for dc in LOST:
        platform.kill(dc)
    request = json.loads(on_survivor("store", "recover", "--reason", "benchmark", "--request", "--identity", "li.pem", "-o", "json"))

    approved_at = time.monotonic()
    on_survivor("store", "recover", "--approve", request["id"], "--confirm-fenced", "--identity", "wang.pem")
    subprocess.check_output([RELEASE / "dujiang-bank-tools", "discrepancies", "rehearse", "--data", platform.data])
    for account in accounts:
        with Probe(platform.writer(account, exclude=None)) as clients:
            clients.wait_for_writes(1, RECOVERY_TIMEOUT_S)
    return round(time.monotonic() - approved_at, 1)
