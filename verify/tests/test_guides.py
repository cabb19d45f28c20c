"""Tests how guides are found in the manual."""

import pathlib
import tempfile
import unittest

from verify import Error, guides


def find(**pages):
    with tempfile.TemporaryDirectory() as root:
        pathlib.Path(root, "docs").mkdir()
        for name, text in pages.items():
            pathlib.Path(root, f"docs/{name.replace('_', '.')}.md").write_text(text)
        return guides.find(pathlib.Path(root))


class Guides(unittest.TestCase):
    def test_a_page_holds_several_guides(self):
        page = "a <!-- guide: one --> <!-- needs: root --> b <!-- end of guide --> c <!-- guide: two --> d <!-- end of guide --> e"
        found = find(page=page, page_zh=page)
        self.assertEqual(found["two"], guides.Guide("docs/page.md", " d "))
        self.assertEqual({name: guide.needs for name, guide in found.items()}, {"one": ["root"], "two": []})

    def test_a_guide_must_end_before_the_next(self):
        with self.assertRaisesRegex(Error, "the guide one has no end"):
            find(page="<!-- guide: one --> <!-- guide: two --> <!-- end of guide -->")

    def test_a_name_is_unique(self):
        page = "<!-- guide: one --> <!-- end of guide -->"
        with self.assertRaisesRegex(Error, "docs/a.md has a guide one too"):
            find(a=page, b=page)
