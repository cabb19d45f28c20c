"""A small Git repository with its own parts, in which the tests start the real runner."""

import json
import os
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAIN = "import pathlib, sys; from verify import cli; sys.exit(cli.main(pathlib.Path.cwd(), sys.argv[1:]))"
HEADER = """
outside_product = ["*.md", "docs/*", "scripts/*", "tests/*", "*/tests/*", "verify/*"]
inside_product = ["docs/runbooks/*.md"]
[inputs]
all = ["Cargo.lock"]
[needs]
absent = { probe = "false" }
uninstallable = { install = "false" }
root = { keyword = "needs root" }
"""
TIMEOUT_S = 120


def command_part(name, command, minutes=1, **options):
    """A part that appends its name to the file target/ran, and then runs the command."""
    entry = {"name": name, "minutes": minutes, "command": f"echo {name} >> target/ran; {command}", **options}
    return "[[part]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in entry.items())


class RepositoryTest(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.write(".gitignore", "/target\n")
        self.write("README.md", "# Example\n")
        self.write("src/main.rs", "fn main() {}\n")
        self.write("docs/reference/invariants.md", "")
        self.write("verify/fault-matrix.template", (ROOT / "verify/fault-matrix.template").read_text())
        self.git("init")
        self.commit()

    def git(self, *arguments):
        options = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *options, *arguments], cwd=self.root, check=True, capture_output=True)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message", "Change")

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def read(self, name):
        return (self.root / name).read_text()

    def declare(self, *parts):
        self.write("verify/parts.toml", HEADER + "".join(parts))
        self.commit()

    def start(self, *arguments, prelude=""):
        env = {name: value for name, value in os.environ.items() if name != "CARGO_TARGET_DIR"} | {"PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-B", "-c", prelude + MAIN, *arguments]
        return subprocess.Popen(command, cwd=self.root, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def verify(self, status, *arguments, prelude=""):
        """Runs the runner, asserts its exit status, and returns its output."""
        runner = self.start(*arguments, prelude=prelude)
        output, _ = runner.communicate(timeout=TIMEOUT_S)
        self.assertEqual(runner.returncode, status, output)
        return output

    def take_ran(self):
        """The names of the parts that have run since the last call, in order."""
        file = self.root / "target/ran"
        names = file.read_text().split() if file.exists() else []
        file.unlink(missing_ok=True)
        return names

    def result(self, name, profile="release"):
        return json.loads(self.read("verify/record.json"))["results"][name][profile]

    def wait_for(self, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)
