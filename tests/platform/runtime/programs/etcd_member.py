"""Runs an unmodified etcd as a member: `start` is the member's command, and `status` its status script."""

import base64
import contextlib
import json
import os
import sys
import urllib.request
from pathlib import Path

NAME = os.environ["MEMBER_NAME"]
ADDRESS = os.environ["MEMBER_ADDRESS"]
ADDRESSES = os.environ["MEMBER_ADDRESSES"].split(",")
DATA = Path("/volume/etcd")


def call(address, method, **request):
    with urllib.request.urlopen(f"http://{address}:2379/v3/{method}", json.dumps(request).encode(), timeout=3) as response:
        return json.load(response)


def rejoin():
    """etcd refuses a member that has lost its data, so a replaced member leaves the cluster and joins again."""
    peer_url = f"http://{ADDRESS}:2380"
    sponsor = next(address for address in ADDRESSES if address != ADDRESS)

    for member in call(sponsor, "cluster/member/list")["members"]:
        if member["peerURLs"] == [peer_url]:
            call(sponsor, "cluster/member/remove", ID=member["ID"])
    call(sponsor, "cluster/member/add", peerURLs=[peer_url])


def start():
    is_initialized = json.loads(Path(os.environ["CLUSTER_FILE"]).read_text())["initialized"]
    if is_initialized and not DATA.exists():
        rejoin()

    cluster = os.environ["CLUSTER_NAME"]
    options = {
        "name": NAME,
        "data-dir": DATA,
        "listen-client-urls": f"http://{ADDRESS}:2379",
        "advertise-client-urls": f"http://{NAME}:2379",
        "listen-peer-urls": f"http://{ADDRESS}:2380",
        "initial-advertise-peer-urls": f"http://{ADDRESS}:2380",
        "initial-cluster": ",".join(f"{cluster}-{index}=http://{address}:2380" for index, address in enumerate(ADDRESSES)),
        "initial-cluster-state": "existing" if is_initialized else "new",
    }
    os.execv("/usr/bin/etcd", ["/usr/bin/etcd", *(f"--{name}={value}" for name, value in options.items())])


def status():
    # The script fails if the server does not respond at all.
    urllib.request.urlopen(f"http://{NAME}:2379/version", timeout=1).close()

    health = {"ready": False, "reason": "A write does not commit."}
    with contextlib.suppress(OSError):
        call(NAME, "kv/put", key=base64.b64encode(b"probe").decode())
        health = {"ready": True}

    print(json.dumps(health))


{"start": start, "status": status}[sys.argv[1]]()
