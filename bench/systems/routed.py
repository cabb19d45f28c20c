"""Hosts whose traffic the kernel routes, as network namespaces on one bridge. WireGuard encrypts the traffic."""

import contextlib
import os
import pathlib
import subprocess
from collections.abc import Iterator

from . import wait_until

# Host N has this prefix and N as its address.
NETWORK = "10.93.0."
UNDERLAY = "10.94.0."
# Jumbo frames spare routing the cost of small packets, which the relays on the loopback interface do not pay either.
MTU = 9000
WIREGUARD_OVERHEAD = 80
WIREGUARD_PORT = 51820

Launcher = list[str]


def _ip(launcher: Launcher, *commands: str) -> None:
    subprocess.run([*launcher, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextlib.contextmanager
def _namespace(name: str) -> Iterator[Launcher]:
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        yield ["nsenter", f"--net=/run/netns/{name}"]
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


@contextlib.contextmanager
def _tunnel(launcher: Launcher, device: str, number: int, keys: dict[int, str]) -> Iterator[None]:
    """Joins host `number` to all other hosts. Some kernels lack WireGuard, so this is its makers' implementation in Go."""
    config = f"[Interface]\nPrivateKey = {keys[number]}\nListenPort = {WIREGUARD_PORT}\n"
    for other in keys.keys() - {number}:
        public = subprocess.check_output(["wg", "pubkey"], input=keys[other], text=True).strip()
        config += f"[Peer]\nPublicKey = {public}\nAllowedIPs = {NETWORK}{other}/32\nEndpoint = {UNDERLAY}{other}:{WIREGUARD_PORT}\n"

    with subprocess.Popen([*launcher, "wireguard-go", "--foreground", device], env=os.environ | {"LOG_LEVEL": "silent"}) as process:
        try:
            wait_until(f"the device {device} exists", pathlib.Path(f"/run/wireguard/{device}.sock").exists)
            subprocess.run([*launcher, "wg", "setconf", device, "/dev/stdin"], input=config, text=True, check=True)
            _ip(launcher, f"address add {NETWORK}{number}/24 dev {device}", f"link set {device} mtu {MTU - WIREGUARD_OVERHEAD} up")
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def hosts(count: int) -> Iterator[list[Launcher]]:
    """Yields the prefix of a command on each host, from host 1 on."""
    prefix = f"dj{os.urandom(3).hex()}"
    keys = {number: subprocess.check_output(["wg", "genkey"], text=True).strip() for number in range(1, count + 1)}

    with contextlib.ExitStack() as stack:
        switch = stack.enter_context(_namespace(prefix))
        _ip(switch, f"link add bridge0 mtu {MTU} up type bridge")

        launchers = []
        for number in keys:
            name = f"{prefix}-{number}"
            host = stack.enter_context(_namespace(name))
            _ip(switch, f"link add port{number} mtu {MTU} master bridge0 up type veth peer name eth0 mtu {MTU} netns {name}")
            _ip(host, f"address add {UNDERLAY}{number}/24 dev eth0", "link set eth0 up", "link set lo up")
            stack.enter_context(_tunnel(host, name, number, keys))
            launchers.append(host)
        yield launchers
