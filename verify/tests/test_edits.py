"""Edits of the sources while a part runs, or while a release is built."""

import os

from verify.edits import CONSOLE_STAMP

from .repository import ROOT, RepositoryTest, command_part


def undone_edit(path):
    # File times advance in ticks of the kernel's clock, so the command repeats the edit until the time has changed.
    return f"cp {path} target/old; until [ {path} -nt target/old ]; do echo edit >> {path}; cat target/old > {path}; done"


# Commands that leave the sources as they were, by the path that they edit.
UNDONE_EDITS = {
    "src/main.rs": undone_edit("src/main.rs"),
    "scripts/flags": undone_edit("scripts/flags"),
    "src/created.sql": "touch src/created.sql; rm src/created.sql",
    "src/moved.sql": "touch target/file; mv target/file src/moved.sql; mv src/moved.sql target/file",
    "scripts/input.py": "touch scripts/input.py; rm scripts/input.py",
    "src/renamed.sql": "touch src/renamed.sql; mv src/renamed.sql src/renamed.sql~",
    "empty/file": "touch empty/file; rm empty/file",
    "src/": "mv src target/src; mkdir src; rmdir src; mv target/src src",
    ".cargo/": "mkdir .cargo; touch .cargo/config.toml; rm -r .cargo",
}

# A program that causes more events than inotify can queue. Each rename causes two events.
FLOOD = """
import os, pathlib
pathlib.Path("a~").touch()
for _ in range(int(pathlib.Path("/proc/sys/fs/inotify/max_queued_events").read_text()) // 4 + 1):
    os.rename("a~", "b~")
    os.rename("b~", "a~")
"""


class Parts(RepositoryTest):
    def test_edit_voids_the_result(self):
        self.declare(command_part("a", "echo edit >> src/main.rs"))
        self.assertIn("src/main.rs changed during the session", self.verify(3, "run"))
        self.assertEqual(self.result("a")["outcome"], "not run")

    def test_undone_edit_voids_only_the_running_part(self):
        editors = [command_part(f"edit-{index}", command, inputs=["*.py"]) for index, command in enumerate(UNDONE_EDITS.values())]
        self.declare(*editors, command_part("later", "true"))
        self.write(".gitignore", "/target\n*~\n")
        (self.root / "empty").mkdir()

        self.assertIn(f"1 passed, 0 failed, {len(editors)} not run", self.verify(3, "run"))
        for index, path in enumerate(UNDONE_EDITS):
            self.assertEqual(self.result(f"edit-{index}")["reason"], f"{path} changed during the session")

    def test_edit_hides_no_failure(self):
        self.declare(command_part("a", "touch src/seed.txt; false"))
        self.verify(1, "run")

        (self.root / "src/seed.txt").unlink()
        self.verify(1, "status")

    def test_lost_events_void_a_pass_and_hide_no_failure(self):
        # Git ignores the two files, so only the overflow of the kernel's queue can void a part.
        self.write(".gitignore", "/target\n*~\n")
        self.write("scripts/flood.py", FLOOD)
        self.declare(command_part("a", "python3 scripts/flood.py"), command_part("b", "python3 scripts/flood.py; false"))
        self.assertIn("0 passed, 1 failed, 1 not run", self.verify(1, "run"))

    def test_files_that_the_part_does_not_read_may_change(self):
        self.write(".gitignore", "/target\n__pycache__\n")
        self.declare(command_part("a", "mkdir src/__pycache__; touch NEW.md; sed -i s/Example/Other/ README.md NEW.md; rm NEW.md"))
        self.verify(0, "run")


class Releases(RepositoryTest):
    def test_needs_a_complete_record_and_unedited_sources(self):
        self.declare(command_part("a", "true"))
        self.verify(3, "release", "touch", "target/package")
        self.assertFalse((self.root / "target/package").exists())

        self.verify(0, "run")
        self.verify(0, "release", "touch", "target/package")
        self.assertTrue((self.root / "target/package").exists())
        self.verify(2, "release", "false")

        # No part reads the README, but a package may contain it.
        self.assertIn("README.md changed during the build", self.verify(2, "release", "--", "sh", "-c", undone_edit("README.md")))

    def test_next_build_does_not_reuse_what_was_compiled_during_an_edit(self):
        self.write(".gitignore", "/target\nnode_modules\n")
        self.write("console/main.ts", "")
        self.write(CONSOLE_STAMP, "")
        os.utime(self.root / "src/main.rs", (0, 0))
        self.declare(command_part("a", "true"))
        self.verify(0, "run")

        self.verify(2, "release", "--", "sh", "-c", f"{undone_edit('console/main.ts')}; {UNDONE_EDITS['src/']}; rm scripts/flags; false")
        self.assertFalse((self.root / CONSOLE_STAMP).exists())
        self.assertIn(CONSOLE_STAMP.removeprefix("console/"), (ROOT / "scripts/build-console").read_text())
        self.assertGreater((self.root / "src/main.rs").stat().st_mtime, 0)
