"""Builds the bundles "old" and "new" while a mirror is reachable, and runs their `setup` on the laptop."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from commands import COMMAND_TIMEOUT_S, ROOT, run

# Six servers unpack their packages on one machine.
SETUP_TIMEOUT_S = 1800
# The containers' host keys are those of their image.
SSH = ["--private-key", "ssh.key", "--ssh-common-args=-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null"]


def build(programs, work, is_from_previous):
    """Writes the directories `old` and `new` in `work`. The new bundle has the next version of Dujiang, and etcd 3.5."""
    key = work / "release.key"
    run("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", key)
    run("openssl", "pkey", "-in", key, "-pubout", "-out", work / "release.pub")

    with tempfile.TemporaryDirectory(dir=work) as temporary:
        own = run(ROOT / "scripts/package", programs, temporary).split()
        old = run(ROOT / "scripts/previous-package", timeout=3600).split() if is_from_previous else own
        new = own if is_from_previous else run(ROOT / "scripts/package", "--next", programs, temporary).split()

        for name, arguments in [("old", old), ("new", [*new, "--repack", "etcd-server"])]:
            archive = run(ROOT / "scripts/bundle", "--key", key, "--out", temporary, *arguments, timeout=3600).strip()
            shutil.rmtree(work / name, ignore_errors=True)
            (work / name).mkdir()
            run("tar", "--extract", "--file", archive, "--directory", work / name, "--strip-components", "1")
            os.remove(archive)


def version(bundle):
    return json.loads(Path(bundle, "sbom.cdx.json").read_text())["metadata"]["component"]["version"]


def command(bundle, *arguments):
    return [f"{bundle}/setup", *arguments, "--key", "release.pub", "--", *SSH]


def setup(bundle, *arguments, ansible=()):
    """Runs `setup` with further options for Ansible, and returns the number of tasks that have changed something."""
    print(f"laptop$ {bundle}/setup {' '.join(arguments)}", flush=True)
    output = run(*command(bundle, *arguments), *ansible, timeout=SETUP_TIMEOUT_S)
    recap = output.partition("PLAY RECAP")[2]
    print(recap.strip("* \n"), flush=True)
    return sum(map(int, re.findall(r"changed=(\d+)", recap)))


def check_refusals(bundle, *arguments):
    """Damages copies of the bundle in several ways, and runs `setup` on each copy."""
    def replace(name, content):
        Path("damaged", name).unlink(missing_ok=True)
        Path("damaged", name).write_bytes(content)

    def sign_with_another_key():
        run("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", "other.key")
        replace("SHA256SUMS.sig", b"")
        run("openssl", "dgst", "-sha256", "-sign", "other.key", "-out", "damaged/SHA256SUMS.sig", "damaged/SHA256SUMS")

    [etcd] = Path(bundle).glob("packages/etcd-server_*")
    package = f"packages/{etcd.name}"
    for damage, reason in [
        (lambda: replace(package, etcd.read_bytes()[:-1]), f"{package} differs"),
        (lambda: Path("damaged", package).unlink(), f"lacks {package}"),
        (lambda: replace("playbooks/install.yaml", b"[]"), "install.yaml differs"),
        (lambda: replace("playbooks/added.yaml", b"[]"), "not signed: playbooks/added.yaml"),
        (lambda: replace("SHA256SUMS", b""), "not signed by"),
        (sign_with_another_key, "not signed by"),
    ]:
        shutil.copytree(bundle, "damaged", copy_function=os.link)
        damage()
        result = subprocess.run(command("damaged", *arguments), capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
        shutil.rmtree("damaged")
        assert result.returncode == 1 and reason in result.stderr, (reason, result)
