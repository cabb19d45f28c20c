"""An ext4 file system on a loop device, with or without the fscrypt policy that an encrypted host has."""

import contextlib
import os
import pathlib
import re
import subprocess
import tempfile

SIZE = "12G"
KEY_BYTES = 64


def _run(*command, stdin=b""):
    environment = os.environ | {"PATH": f"{os.environ['PATH']}:/usr/sbin"}
    return subprocess.run(command, input=stdin, env=environment, check=True, stdout=subprocess.PIPE).stdout.decode()


@contextlib.contextmanager
def disk(is_encrypted):
    """Yields an empty directory on the file system."""
    with tempfile.TemporaryDirectory() as temporary:
        root = pathlib.Path(temporary)
        root.chmod(0o755)
        _run("mkfs.ext4", "-q", "-O", "encrypt", "-E", "lazy_itable_init=0", root / "image", SIZE)
        _run("mount", "--mkdir", "-o", "loop", root / "image", root / "fs")

        try:
            directory = root / "fs/d"
            directory.mkdir()
            if is_encrypted:
                added = _run("xfs_io", "-r", "-c", "add_enckey", directory, stdin=os.urandom(KEY_BYTES))
                identifier = re.search(r"[0-9a-f]{32}", added)[0]
                _run("xfs_io", "-r", "-c", f"set_encpolicy -v 2 {identifier}", directory)
            yield directory
        finally:
            _run("umount", "--lazy", root / "fs")
