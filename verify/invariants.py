"""Finds the tests that docs/reference/invariants.md cites for each invariant, and the parts that run these tests."""

import re
from pathlib import PurePath

PATH = "docs/reference/invariants.md"


def cited_tests(root, tests):
    """Maps the text of each invariant to its tests. A table cell cites tests as "`first`, `second` in `PATH`"."""
    by_function = {}
    for test in tests:
        by_function.setdefault(test.name.rpartition("::")[2], []).append(test)

    invariants = {}
    for text, cell in re.findall(r"^\| (.*) \| (.*) \|$", (root / PATH).read_text(), re.M):
        if text == "Property":
            continue

        invariants[text] = []
        names = []
        for span in re.findall(r"`([^`]+)`", cell):
            if "/" in span:
                invariants[text] += [test for name in names for test in defined_in(span, by_function.get(name, []))]
                names = []
            else:
                names.append(span)
    return invariants


def defined_in(path, candidates):
    """Among tests of the same function name, those of the file at `path`."""
    in_package = [test for test in candidates if path.startswith(f"{test.binary.directory}/")]
    file = PurePath(path)
    module = file.parent.name if file.stem == "mod" else file.stem
    # The tests in the root file of a binary have no module in their name.
    return [test for test in in_package if module in test.name.split("::")[:-1]] or in_package


def parts_by_invariant(root, catalog, tests):
    return {
        text: [part.name for part in catalog.parts.values() if any(map(part.selects, cited))]
        for text, cited in cited_tests(root, tests).items()
    }
