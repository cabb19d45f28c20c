"""The servers of examples/hosts.yaml as containers, and their network."""

import contextlib
import json
import platform
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import disks
from commands import ROOT, run, wait_for

DATA_CENTERS = ["chengdu-1", "chengdu-2", "guiyang-1"]
ADDRESSES = {f"{dc}{letter}": f"10.{network}.0.{number}" for network, dc in enumerate(DATA_CENTERS, 1) for letter, number in [("a", 11), ("b", 12)]}
HOSTS = list(ADDRESSES)
CONTROL_HOSTS = [host for host in HOSTS if host.endswith("a")]
CHENGDU = [host for host in HOSTS if host.startswith("chengdu")]
CONTROL_URLS = ",".join(f"https://{ADDRESSES[host]}:7000" for host in CONTROL_HOSTS)
DATA = "/var/lib/dujiang"
# Mounted below /srv on every server. It stands for network storage.
REPOSITORY = Path("repository")

PARTITION = """table ip partition {
  chain forward {
    type filter hook forward priority -1
    ip saddr 10.3.0.0/24 ip daddr != 10.3.0.0/24 drop
    ip daddr 10.3.0.0/24 ip saddr != 10.3.0.0/24 drop
  }
}"""


def incus(*arguments, **options):
    return run("incus", "--quiet", *arguments, **options)


def on(host, line, **options):
    """Runs a line of shell in root's home directory, and returns its output."""
    return incus("exec", host, "--", "sh", "-ec", line, **options)


def on_each(hosts, line):
    """The outputs by host."""
    with ThreadPoolExecutor() as pool:
        return dict(zip(hosts, pool.map(lambda host: on(host, line), hosts)))


def upload(file, host):
    incus("file", "push", file, f"{host}/root/")


def download(host, path):
    incus("file", "pull", f"{host}{path}", ".")


def existing(*filters):
    return incus("list", *filters, "--columns", "n", "--format", "csv").split()


def power_off(hosts):
    print(f"powering off {', '.join(hosts)}", flush=True)
    incus("stop", "--force", *hosts)
    for host in hosts:
        disks.unmount(host)


def power_on(hosts):
    print(f"powering on {', '.join(hosts)}", flush=True)
    for host in hosts:
        disks.mount(host)
    incus("start", *hosts)
    wait_for("the network", lambda: on_each(hosts, "ip route | grep default"))


def power_on_all():
    if stopped := existing("status=stopped"):
        power_on(stopped)


@contextlib.contextmanager
def regions_partitioned():
    """The laptop still reaches both."""
    run("nft", "--file", "-", stdin=PARTITION)
    try:
        yield
    finally:
        run("nft", "delete", "table", "ip", "partition")


def create():
    """Replaces any servers by new ones, which have only Debian, Python and an SSH server."""
    if old := existing():
        incus("delete", "--force", *old)
    shutil.rmtree(REPOSITORY, ignore_errors=True)
    REPOSITORY.mkdir()
    REPOSITORY.chmod(0o777)

    if not Path("ssh.key").exists():
        prepare_incus()
    for host, address in ADDRESSES.items():
        add(host, host[:-1], address, disks.create(host))


def add(host, dc, address, devices=None, config=None):
    """Creates and starts one server, to which the laptop can sign in as root."""
    nic = {"type": "nic", "network": dc, "ipv4.address": address}
    incus("create", "debian", host, stdin=json.dumps({"devices": {"eth0": nic} | (devices or {}), "config": config or {}}))
    power_on([host])
    # All servers share one disk, so dpkg should not flush every file. A container's power loss loses no write.
    on(host, "echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/unsafe-io")
    on(host, "mkdir -p .ssh; cat >.ssh/authorized_keys", stdin=Path("ssh.key.pub").read_text())


def prepare_incus():
    Path("metadata.yaml").write_text(f"architecture: {platform.machine()}\ncreation_date: 1\n")
    run("tar", "--create", "--file", "metadata.tar", "metadata.yaml")
    run(ROOT / "scripts/incus", "host", "rootfs.tar")
    incus("image", "import", "metadata.tar", "rootfs.tar", "--alias", "debian")
    Path("rootfs.tar").unlink()

    incus("profile", "device", "add", "default", "root", "disk", "path=/", "pool=dujiang")
    incus("profile", "device", "add", "default", "repository", "disk", f"source={REPOSITORY.resolve()}", "path=/srv/repository")
    for network, dc in enumerate(DATA_CENTERS, 1):
        incus("network", "create", dc, f"ipv4.address=10.{network}.0.1/24", "ipv6.address=none")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "ssh.key")


def print_diagnostics():
    for command in ["status", "get operations", "controllers"]:
        subprocess.run(f"timeout 30 dujiang {command} | tail -n 50", shell=True)

    for host in existing("status=running"):
        tails = f"journalctl --unit dujiang --lines 3 --output cat; cd {DATA}/log && tail -n 10 agent.log control.log"
        print(f"-- {host}\n" + on(host, f"({tails}) 2>&1 | cut -c 1-400"), flush=True)
