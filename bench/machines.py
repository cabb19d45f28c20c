"""Alternates the creation, backup and restore of machines with the same work in bare Incus, on a private host."""

import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time

from dujiang import RELEASE, ROOT, Dujiang

SCOPE = "emei/loans/dev"
SMALL_MIB, LARGE_MIB = 128, 512


def measure(name, runs):
    """Returns the result of `creation` or `backups`."""
    subprocess.run([ROOT / "scripts/install-deps", "incus"], check=True, stdout=sys.stderr)
    with tempfile.TemporaryDirectory() as host:
        command = [ROOT / "scripts/incus", "isolated", host, sys.executable, "-B", __file__, name, str(runs)]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def incus(*args, text=None):
    return subprocess.run(["incus", *args], check=True, stdout=subprocess.PIPE, text=True, input=text or "").stdout


def create(ours, name):
    ours.run("machine", "create", f"{SCOPE}/{name}", "--flavor", "small", "--image", "busybox")


def creation(ours, first, runs):
    """Returns the seconds of each creation, for both sides."""
    seconds = {"ours": [], "peer": []}
    config = {key: value for key, value in first["config"].items() if key.startswith(("limits.", "security."))}
    subnet = first["devices"]["eth0"]["ipv4.address"].rsplit(".", 1)[0]

    def launch(name):
        first["devices"]["eth0"]["ipv4.address"] = f"{subnet}.{200 + len(seconds['peer'])}"
        settings = json.dumps({"config": config, "devices": first["devices"]})
        incus("launch", first["config"]["volatile.base_image"], name, "--no-profiles", "--quiet", text=settings)

    for number in range(runs):
        for side, start in sorted({"ours": lambda name: create(ours, name), "peer": launch}.items(), reverse=number % 2 == 0):
            started_at = time.monotonic()
            start(f"m{number}")
            seconds[side].append(time.monotonic() - started_at)
        # Frees the pool's capacity for the next round.
        ours.run("delete", "machine", f"{SCOPE}/m{number}", "--yes")
        ours.run("wait", "machine", f"{SCOPE}/m{number}", "--for", "status.state=deleted")
        incus("delete", "--force", f"m{number}")
    return seconds


def backups(ours, first, runs):
    """Returns the seconds of each backup and restore for both sides, and the control plane's peak memory by disk size.

    Bare Incus uses the same compressor and HTTPS, and flushes its file, but neither verifies nor encrypts it.
    """
    os.environ["INCUS_CONF"] = str(ours.data.parent / "incus")
    incus("remote", "add", "host", incus("config", "trust", "add", "bench", "--quiet").strip(), "--accept-certificate")
    control = pathlib.Path(f"/proc/{dict(ours.processes())['control']}")

    def fill(mib):
        """Real programs and libraries, so that compression has a realistic cost."""
        source = f"while tar -c /usr/bin /usr/lib 2>/dev/null; do :; done | head -c {mib}M"
        subprocess.run(f"{source} | incus exec {first['name']} -- sh -c 'cat >/content'", shell=True, check=True)

    def export(name):
        incus("export", f"host:{first['name']}", ours.data.parent / name, "--instance-only", "--compression", "zstd -1", "--quiet")
        subprocess.run(["sync", ours.data.parent / name], check=True)

    def peak_mib():
        return int(re.search(r"VmHWM:\s+(\d+)", (control / "status").read_text())[1]) / 1024

    steps = {
        "backup": {
            "ours": lambda name: ours.run("disk-backup", "create", f"{SCOPE}/{name}", "--machine", "first"),
            "peer": export,
        },
        "restore": {
            "ours": lambda name: ours.run("machine", "restore", f"{SCOPE}/{name}", "--from", name, "--flavor", "small", "--stopped"),
            "peer": lambda name: incus("import", "host:", ours.data.parent / name, name, "--quiet"),
        },
    }
    fill(SMALL_MIB)
    (control / "clear_refs").write_text("5")  # resets the peak
    peaks = {"idle": peak_mib()}
    for sides in steps.values():
        sides["ours"]("small")
    peaks["small"] = peak_mib()

    fill(LARGE_MIB)
    seconds = {step: {"ours": [], "peer": []} for step in steps}
    for number in range(runs):
        for step, sides in steps.items():
            for side, work in sorted(sides.items(), reverse=number % 2 == 0):
                os.sync()
                started_at = time.monotonic()
                work(f"b{number}")
                seconds[step][side].append(time.monotonic() - started_at)
    return {**seconds, "peak_mib": {**peaks, "large": peak_mib()}}


def on_private_host(benchmark, runs):
    with Dujiang() as ours:
        ours.remove_bank()
        ours.up()
        environment = {**os.environ, "DUJIANG": str(RELEASE / "dujiang"), "DUJIANG_DATA": str(ours.data)}
        subprocess.run([ROOT / "scripts/cloud", "connect", ROOT / "examples/cloud.yaml"], check=True, env=environment, stdout=sys.stderr)

        # The first machine creates the network and unpacks the image.
        create(ours, "first")
        machine = json.loads(ours.run("get", "machine", f"{SCOPE}/first", "-o", "json"))
        return benchmark(ours, json.loads(incus("query", f"/1.0/instances/{machine['metadata']['id']}")), runs)


if __name__ == "__main__":
    print(json.dumps(on_private_host({"creation": creation, "backups": backups}[sys.argv[1]], int(sys.argv[2]))))
