"""The cost of a first build: `make build` in a fresh clone of the current commit."""

import os
import pathlib
import resource
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent
# Each binary of `make up`, and its package.
BINARIES = {"dujiang": "dujiang-cli", "dujiang-bank": "dujiang-bank", "dujiang-bank-tools": "dujiang-bank-tools"}


def measure():
    """Returns elapsed and CPU seconds (console included), the number of packages, and each binary's size in MB."""
    # A shared target directory or a compiler cache would make the build warm.
    environment = {name: value for name, value in os.environ.items() if name not in ("CARGO_TARGET_DIR", "CARGO_INCREMENTAL", "MAKEFLAGS")}
    environment["RUSTC_WRAPPER"] = ""

    with tempfile.TemporaryDirectory(prefix="dujiang-build-") as directory:
        clone = pathlib.Path(directory)

        def run(*command):
            subprocess.run(command, check=True, cwd=clone, env=environment, stdout=sys.stderr)

        run("git", "clone", "--quiet", ROOT, ".")
        run("scripts/install-deps", "up")
        run("cargo", "fetch", "--quiet", "--locked")

        started = time.monotonic()
        cpu_before = children_cpu_s()
        run("make", "build")

        return {
            "elapsed_s": round(time.monotonic() - started),
            "cpu_s": round(children_cpu_s() - cpu_before),
            "packages": count_packages(clone),
            "binary_mb": {name: round((clone / "target/debug" / name).stat().st_size / 1e6) for name in BINARIES},
        }


def children_cpu_s():
    """User and system time of all child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def count_packages(clone):
    """The number of distinct package versions that the binaries need, including build dependencies."""
    selection = [f"--package={package}" for package in BINARIES.values()]
    tree = subprocess.check_output(["cargo", "tree", "--edges=normal,build", "--prefix=none", *selection], cwd=clone, text=True)
    return len({tuple(line.split()[:2]) for line in tree.splitlines() if line})
