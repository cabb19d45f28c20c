"""Gives each host an ext4 disk for its encrypted data, and runs the Tang server that unlocks the disks.

The laptop mounts the disks, because a container cannot. The kernel keeps a disk's keys while the disk is mounted, so a
power loss includes a remount.
"""

import contextlib
import json
import mmap
import os
import subprocess
from pathlib import Path

from commands import run, wait_for

BACKING = "/var/lib/dujiang.encrypted"
SIZE = "6G"
TANG_PORT = 7500
# The laptop's address in the first data center.
TANG_URL = f"http://10.1.0.1:{TANG_PORT}"


def _image(host):
    return Path(f"disks/{host}.img").resolve()


def _mount_point(host):
    return Path(f"disks/{host}").resolve()


def create(host):
    """Returns the Incus device of a new, empty disk."""
    unmount(host)
    _mount_point(host).mkdir(parents=True, exist_ok=True)
    _image(host).unlink(missing_ok=True)
    # Root in a container is the first subordinate user of the laptop's root.
    [owner] = [line.split(":")[1] for line in Path("/etc/subuid").read_text().splitlines() if line.startswith("root:")][:1]
    run("mkfs.ext4", "-q", "-O", "encrypt", "-E", f"root_owner={owner}:{owner}", _image(host), SIZE)
    return {"data": {"type": "disk", "source": str(_mount_point(host)), "path": BACKING}}


def _is_mounted(host):
    return bool(run("losetup", "--associated", _image(host)))


def _beside_incus(*command):
    # umount reads /proc/self, which exists only for a process in the private host's PID namespace.
    namespaces = f"/proc/{Path('incus/pid').read_text().strip()}/ns"
    run("nsenter", f"--mount={namespaces}/mnt", f"--pid={namespaces}/pid_for_children", *command)


def mount(host):
    if _image(host).exists() and not _is_mounted(host):
        _beside_incus("mount", "-o", "loop", _image(host), _mount_point(host))


def unmount(host):
    if _is_mounted(host):
        _beside_incus("umount", _mount_point(host))
        wait_for("the end of the file system", lambda: not _is_mounted(host))


def contains(host, text):
    """Whether a thief would find the text on the host's disk."""
    with _image(host).open("rb") as image, mmap.mmap(image.fileno(), 0, prot=mmap.PROT_READ) as content:
        offset = 0
        # The image is sparse.
        while (start := _seek(image, offset, os.SEEK_DATA)) is not None:
            offset = _seek(image, start, os.SEEK_HOLE)
            if content.find(text.encode(), start, offset) >= 0:
                return True
    return False


def _seek(file, offset, kind):
    try:
        return os.lseek(file.fileno(), offset, kind)
    except OSError:
        return None


def start_tang():
    """Starts the server for the life of this process."""
    keys = Path("tang").resolve()
    if not keys.exists():
        keys.mkdir()
        run("/usr/libexec/tangd-keygen", keys)

    listener = ["socat", f"TCP-LISTEN:{TANG_PORT},reuseaddr,fork", f"EXEC:/usr/libexec/tangd {keys}"]
    subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *listener], stderr=subprocess.DEVNULL)


def tang_pin():
    """The arguments of `dujiang disk encrypt`."""
    [signing_key] = [path for path in Path("tang").glob("*.jwk") if "verify" in json.loads(path.read_text())["key_ops"]]
    return ["tang", json.dumps({"url": TANG_URL, "thp": signing_key.stem})]


@contextlib.contextmanager
def tang_unreachable():
    run("nft", f"table ip tang {{ chain input {{ type filter hook input priority -1; tcp dport {TANG_PORT} reject; }}; }}")
    try:
        yield
    finally:
        run("nft", "delete", "table", "ip", "tang")
