"""Keeps the published numbers equal to the record.

A page marks a number with its part and the name of the part's measurement:

    <!-- measurement bench/failover ours -->3.0<!-- end --> s

The unit stays outside the marks, so that the Chinese edition has the same marks.
"""

import re

from . import files
from .record import PASSED

PAGES = ["README.md", "README.zh.md", "bench/README.md"]
MARK = re.compile(r"(<!-- measurement (\S+) (\S+) -->)(.*?)(<!-- end -->)")


def marks(root):
    """Yields the page, part, measurement name and published text of each mark."""
    for page in PAGES:
        if (root / page).exists():
            for _, part, measurement, text, _ in MARK.findall((root / page).read_text()):
                yield page, part, measurement, text


def without_values(text):
    """The text of a page with empty marks. `publish` never changes the result."""
    return MARK.sub(r"\1\5", text)


def by_part(found):
    """Maps each pair of a page and a part to the names of its measurements. `found` has the items of `marks`."""
    groups = {}
    for page, part, measurement, _ in found:
        groups.setdefault((page, part), []).append(measurement)
    return groups


def recorded(record, part, measurement):
    """The measurement from the part's latest pass on a release build, or None. A debug build's numbers are never published."""
    result = record.latest(part)
    return result.measurements.get(measurement) if result and result.outcome == PASSED else None


def publish(root, record):
    def replace(mark):
        return mark[1] + (recorded(record, mark[2], mark[3]) or mark[4]) + mark[5]

    for page in {page for page, *_ in marks(root)}:
        files.replace(root / page, MARK.sub(replace, (root / page).read_text()))


def unverified(root, record):
    """Describes each published number that does not come from a pass on a commit. A release must have none."""

    def is_unverified(mark):
        _, part, measurement, text = mark
        return record.outcome(part) != PASSED or recorded(record, part, measurement) != text

    problems = [
        f"{page}: {part} has not recorded the published {', '.join(names)}"
        for (page, part), names in by_part(filter(is_unverified, marks(root))).items()
    ]

    section = (root / PAGES[0]).read_text().partition("\n## Benchmarks\n")[2].partition("\n## ")[0]
    # The first line that starts with a bar and a space is the table's header.
    for row in re.findall(r"^\| .*", section, re.M)[1:]:
        if not MARK.search(row):
            title = re.sub(r"\[(.*)\]\(.*\)", r"\1", row.split("|")[1].strip())
            problems.append(f'{PAGES[0]}: the benchmark "{title}" names no part')
    return problems
