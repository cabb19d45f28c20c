#!/usr/bin/env python3
"""Installs the offline bundle on six Incus containers with systemd and no route out, and operates them while payments run. Needs root.

The test plays the operator's laptop, and the router between the data centers. With --from-previous it upgrades from
the previous release to this build. Otherwise it encrypts the hosts' disks, and upgrades from this build to the stand-in for the next release.

`make verify PARTS=package` runs each phase as a part. To debug, keep the containers, and repeat single phases:

    run.py target/debug --keep /var/tmp/lab prepare packages install connect upgrade
    run.py target/debug --keep /var/tmp/lab push upgrade     # after a rebuild
    INCUS_DIR=/var/tmp/lab/incus/node1 incus shell chengdu-1a
    run.py target/debug --keep /var/tmp/lab destroy
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True

import bundles
import disks
import phases
import servers
from commands import ROOT, run, wait_for

SCENARIO = ["prepare", "packages", "install", "connect",
            "outages", "rollback", "upgrade", "maintenance", "rotation", "theft", "blackout", "repair", "restore", "region", "support", "pools", "removal"]
ENV_INSIDE = "DUJIANG_TEST_NETWORK"


def start_incus(work, is_kept):
    """Starts a private Incus unless it runs. Returns the PID of a process in its network namespace."""
    if not (work / "incus/pid").exists():
        run(ROOT / "scripts/incus", "host", os.devnull, timeout=3600)
        (work / "ready").unlink(missing_ok=True)

        lifetime = [] if is_kept else ["setpriv", "--pdeathsig", "TERM"]
        command = [*lifetime, ROOT / "scripts/incus", "isolated", work / "incus", "sh", "-c", "touch ready; exec sleep infinity"]
        with open(work / "incus.log", "w") as log:
            daemon = subprocess.Popen(command, cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        (work / "incus.pid").write_text(str(daemon.pid))
        wait_for("Incus", (work / "ready").exists)

    return (work / "incus/pid").read_text().strip()


def destroy(work):
    if (work / "incus/pid").exists():
        os.kill(int((work / "incus.pid").read_text()), signal.SIGTERM)
        wait_for("the end of Incus", lambda: not (work / "incus/node1").exists())
    if (work / "incus.pid").exists():
        shutil.rmtree(work)


def run_phases(names):
    disks.start_tang()
    for name in names:
        print(f"\n== {name}", flush=True)
        started_at = time.monotonic()
        try:
            getattr(phases, name)()
        except Exception:
            servers.print_diagnostics()
            raise
        print(f"== {name} passed in {time.monotonic() - started_at:.0f} s", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("bin", type=Path, help="the directory with the binaries")
    parser.add_argument("--list", action="version", version="\n".join(SCENARIO), help="print the phases")
    parser.add_argument("phases", nargs="*", default=SCENARIO, help=f"by default {', '.join(SCENARIO)}; also push or destroy")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="leave the containers running, with their files in DIR")
    parser.add_argument("--from-previous", action="store_true", help="let the phase prepare build the old bundle from the previous release")
    arguments = parser.parse_intermixed_args()

    if arguments.keep and arguments.phases == ["destroy"]:
        return destroy(arguments.keep)
    if unknown := set(arguments.phases) - {*SCENARIO, "push"}:
        parser.error(f"there is no phase {', '.join(unknown)}")
    if ENV_INSIDE in os.environ:
        return run_phases(arguments.phases)

    # Not TMPDIR, which may be a tmpfs: the storage pool is a sparse file of 20 GiB.
    work = Path(arguments.keep or tempfile.mkdtemp(dir="/var/tmp")).resolve()
    work.mkdir(exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DUJIANG_")} | {
        ENV_INSIDE: "1",
        "PATH": f"{arguments.bin.resolve()}:{os.environ['PATH']}:/usr/sbin",
        "INCUS_DIR": work / "incus/node1",
        "XDG_CONFIG_HOME": work / "config",
        "XDG_STATE_HOME": work / "state",
        "DUJIANG_DATA": work / "no-data",
        "DUJIANG_IDENTITY": work / "li.pem",
        "DUJIANG_CONTROL": servers.CONTROL_URLS,
        "no_proxy": "*",
    }

    try:
        if {"prepare", "push"} & set(arguments.phases):
            bundles.build(arguments.bin, work, arguments.from_previous)
        enter = ["nsenter", "--net", "--target", start_incus(work, is_kept=bool(arguments.keep))]
        return subprocess.run([*enter, Path(__file__).resolve(), arguments.bin, *arguments.phases], cwd=work, env=environment).returncode
    finally:
        if not arguments.keep:
            destroy(work)


if __name__ == "__main__":
    sys.exit(main())
