"""Finds the tested guides in the manual. A guide is the part of a page between `<!-- guide: NAME -->` and `<!-- end of guide -->`."""

import dataclasses
import pathlib
import re

from . import Error

START = re.compile(r"<!-- guide: ([a-z0-9-]+) -->")
END = "<!-- end of guide -->"
NEED = re.compile(r"<!-- needs: (.*?) -->")


@dataclasses.dataclass(frozen=True)
class Guide:
    # The page's path, relative to the repository.
    page: str
    text: str

    @property
    def needs(self) -> list[str]:
        return NEED.findall(self.text)


def find(root: pathlib.Path) -> dict[str, Guide]:
    """Returns the guides of the English pages by name."""
    guides: dict[str, Guide] = {}
    for path in sorted(root.glob("docs/**/*.md")):
        if path.name.endswith(".zh.md"):
            continue

        page = str(path.relative_to(root))
        pieces = START.split(path.read_text())
        for name, rest in zip(pieces[1::2], pieces[2::2], strict=True):
            text, end, _ = rest.partition(END)
            if not end:
                raise Error(f"{page}: the guide {name} has no end; add {END} after its last block")
            if name in guides:
                raise Error(f"{page}: {guides[name].page} has a guide {name} too; rename one")
            guides[name] = Guide(page, text)
    return guides
