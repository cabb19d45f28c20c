"""Which files scripts/lint checks. The linters themselves are not installed for `make test`."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from .repository import ROOT

FILES = {
    ".gitignore": "/target\n",
    ".config/lint/exempt.txt": "# A comment.\nold.py\n",
    "old.py": "",
    "target/built.py": "",
    "notes.txt": "python is no shell\n",
    "services/new.py": "",
    "services/test_new.py": "",
    "tests/scenario": "#!/usr/bin/python3 -I\n",
    ".ci/job": "#!/bin/sh -e\n",
    "deploy/setup": "#!/usr/bin/env bash\n",
    "deploy/common.sh": "",
    "console/Page.svelte": "",
    "console/page.test.ts": "",
}


class Lint(unittest.TestCase):
    """The directory is no Git repository, like an unpacked source archive."""

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in (FILES | {"scripts/lint": ""}).items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        shutil.copy(ROOT / "scripts/lint", self.root / "scripts/lint")

    def lint(self, status, *arguments):
        result = subprocess.run([self.root / "scripts/lint", *arguments], capture_output=True, text=True)
        self.assertEqual(result.returncode, status, result)
        return result.stdout + result.stderr

    def test_checks_new_files_by_name_or_first_line_and_types_only_source(self):
        expected = {
            "ruff": ["scripts/lint", "services/new.py", "services/test_new.py", "tests/scenario"],
            "mypy": ["scripts/lint", "services/new.py"],
            "shellcheck": [".ci/job", "deploy/common.sh", "deploy/setup"],
            "eslint": ["console/Page.svelte", "console/page.test.ts"],
        }
        self.assertEqual(self.lint(0, "--list").splitlines(), [f"{linter} {name}" for linter, names in expected.items() for name in names])

    def test_exemption_of_a_deleted_file_fails(self):
        self.lint(0, "exemptions")
        (self.root / "old.py").unlink()
        self.assertIn("old.py is gone; delete its line", self.lint(1, "exemptions"))

    def test_missing_or_unknown_linter_is_an_error(self):
        self.assertIn("run `scripts/install-deps lint`", self.lint(2, "ruff"))
        self.assertIn("there is no linter named rough", self.lint(2, "rough"))
