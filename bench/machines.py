"""Alternates `dujiang machine create` with `incus launch` of the same image and settings, on a private host."""

import json
import os
import subprocess
import sys
import tempfile
import time

from dujiang import RELEASE, ROOT, Dujiang


def measure(runs):
    """Returns the seconds of each creation, for both sides."""
    subprocess.run([ROOT / "scripts/install-deps", "incus"], check=True, stdout=sys.stderr)
    with tempfile.TemporaryDirectory() as host:
        command = [ROOT / "scripts/incus", "isolated", host, sys.executable, "-B", __file__, str(runs)]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def incus(*args, text=None):
    return subprocess.run(["incus", *args], check=True, stdout=subprocess.PIPE, text=True, input=text or "").stdout


def on_private_host(runs):
    seconds = {"ours": [], "peer": []}
    with Dujiang() as ours:
        ours.up()
        ours.wait_healthy()
        environment = {**os.environ, "DUJIANG": str(RELEASE / "dujiang"), "DUJIANG_DATA": str(ours.data)}
        subprocess.run([ROOT / "scripts/cloud", "connect", ROOT / "examples/cloud.yaml"], check=True, env=environment, stdout=sys.stderr)

        def create(name):
            ours.run("machine", "create", f"emei/loans/dev/{name}", "--flavor", "small", "--image", "busybox")

        # The first machine creates the network and unpacks the image.
        create("first")
        machine = json.loads(ours.run("get", "machine", "emei/loans/dev/first", "-o", "json"))
        first = json.loads(incus("query", f"/1.0/instances/{machine['metadata']['id']}"))
        config = {key: value for key, value in first["config"].items() if key.startswith(("limits.", "security."))}
        subnet = first["devices"]["eth0"]["ipv4.address"].rsplit(".", 1)[0]

        def launch(name):
            first["devices"]["eth0"]["ipv4.address"] = f"{subnet}.{200 + len(seconds['peer'])}"
            settings = json.dumps({"config": config, "devices": first["devices"]})
            incus("launch", first["config"]["volatile.base_image"], name, "--no-profiles", "--quiet", text=settings)

        for number in range(runs):
            for side, start in sorted({"ours": create, "peer": launch}.items(), reverse=number % 2 == 0):
                started_at = time.monotonic()
                start(f"m{number}")
                seconds[side].append(time.monotonic() - started_at)
            # Frees the pool's capacity for the next round.
            ours.run("delete", "machine", f"emei/loans/dev/m{number}", "--yes")
            ours.run("wait", "machine", f"emei/loans/dev/m{number}", "--for", "status.state=deleted")
            incus("delete", "--force", f"m{number}")
    return seconds


if __name__ == "__main__":
    print(json.dumps(on_private_host(int(sys.argv[1]))))
