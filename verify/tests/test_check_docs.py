"""scripts/check-docs, on a small manual."""

import runpy
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from .repository import ROOT

SCRIPT = "scripts/check-docs"
ENGLISH = "# Backup\n\nKeep `full` backups for 7 days; see [more](other.md).\n\n```sh\nbackup  # now\nlist\n```\n\n* Done\n"
CHINESE = "# 备份\n\n见[更多](other.zh.md)：保留 7 天的 `full` 备份。\n\n```sh\nbackup  # 立即\nlist\n```\n\n* 完成\n"


class CheckDocs(unittest.TestCase):
    def check(self, status, chinese=CHINESE, listed=("backup.md", "backup.zh.md")):
        links = [*listed, *(f"../{page}" for page in runpy.run_path(ROOT / SCRIPT)["OTHER_PAGES"])]
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory)
            (root / "docs").mkdir()
            (root / "scripts").mkdir()
            (root / "docs/SUMMARY.md").write_text("".join(f"* [Page]({link})\n" for link in links))
            (root / "docs/backup.md").write_text(ENGLISH)
            (root / "docs/backup.zh.md").write_text(chinese)
            result = subprocess.run([shutil.copy(ROOT / SCRIPT, root / SCRIPT)], capture_output=True, text=True)

        self.assertEqual(result.returncode, status, result)
        return result.stdout

    def test_translation_may_reorder_words_and_translate_comments(self):
        self.assertIn("1 Chinese editions match", self.check(0))

    def test_finds_what_a_translation_has_changed(self):
        for old, new, problem in [
            ("7", "8", "docs/backup.zh.md:3: differs from docs/backup.md:3: lacks ['7'], and adds ['8']"),
            ("`full`", "完整", "lacks ['full']"),
            ("other.zh", "else.zh", "lacks ['other.md']"),
            ("list\n", "ls\n", "docs/backup.zh.md:5: differs from docs/backup.md:5: lacks ['list']"),
            ("* 完成", "完成", "lacks ['*']"),
            ("\n\n* 完成\n", "", "has fewer paragraphs"),
        ]:
            self.assertIn(problem, self.check(1, CHINESE.replace(old, new)))

    def test_summary_lists_every_page_once(self):
        output = self.check(1, listed=["backup.md", "backup.md"])
        self.assertIn("lists docs/backup.md 2 times", output)
        self.assertIn("lists docs/backup.zh.md 0 times", output)
