"""Asks the compiled test binaries which tests they contain, and to which tier each test belongs."""

import json
import os
import re
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path

from . import Error

# Selects the whole workspace, so that features are the same as in `make build`, and nothing is compiled twice.
SELECTION = ["--workspace", "--locked", "--tests"]
BUILD_COMMANDS = [["scripts/build-console"], ["scripts/with-progress", "cargo", "test", *SELECTION, "--no-run"]]

DEFAULT = "default"
TIERS = [DEFAULT, "extended", "engines", "full"]
# This mark is not a tier: it marks the child process of another test.
OTHER_MARKS = ["subprocess"]


@dataclass(frozen=True)
class Binary:
    # The name that nextest uses, such as `dujiang-bank::it`.
    id: str
    # The directory of the package, relative to the repository.
    directory: str
    path: Path


@dataclass(frozen=True)
class Test:
    binary: Binary
    name: str
    # From `#[ignore = "TIER: reason"]`.
    tier: str = DEFAULT
    reason: str = ""

    def __str__(self):
        return f"{self.binary.directory} {self.name}"


class Inventory:
    """The tests and programs of the debug build. `BUILD_COMMANDS` must have run."""

    def __init__(self, root):
        self.tests = []
        # The path and the package directory of each program, by name.
        self.programs = {}

        messages = output_of(["cargo", "test", *SELECTION, "--no-run", "--message-format", "json"], root)
        for artifact in map(json.loads, messages.splitlines()):
            if not artifact.get("executable"):
                continue

            path = Path(artifact["executable"])
            manifest = Path(artifact["manifest_path"])
            directory = str(manifest.parent.relative_to(root))
            if artifact["profile"]["test"]:
                self.tests += list_tests(Binary(binary_id(manifest, artifact["target"]), directory, path))
            else:
                self.programs[path.name] = (path, directory)

        self.tests.sort(key=str)


def target_dir(root):
    return root / os.environ.get("CARGO_TARGET_DIR", "target")


def binary_id(manifest, target):
    package = tomllib.loads(manifest.read_text())["package"]["name"]
    kind = target["kind"][0]
    if kind == "test":
        return f"{package}::{target['name']}"
    if kind in ("bin", "example", "bench"):
        return f"{package}::{kind}/{target['name']}"
    return package


def list_tests(binary):
    def names(*options):
        return re.findall(r"^(\S+): test$", output_of([binary.path, "--list", *options]), re.M)

    # A listing omits the reasons. A run that selects only ignored tests executes nothing, and prints their reasons.
    ignored = names("--ignored")
    report = output_of([binary.path, "--color", "never", "--exact", *ignored]) if ignored else ""
    marks = dict(re.findall(r"^test (\S+)(?: - should panic)? \.\.\. ignored, (.*)$", report, re.M))

    tests = []
    for name in names():
        tier, _, reason = marks.get(name, "").partition(": ") if name in ignored else (DEFAULT, "", "")
        tests.append(Test(binary, name, tier, reason))
    return tests


def output_of(command, directory=None, env=None):
    result = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
    if result.returncode:
        raise Error(f"{command[0]} failed:\n{result.stderr}")
    return result.stdout
