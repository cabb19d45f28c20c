"""Reads verify/parts.toml. The comments in that file describe its format."""

import re
import tomllib
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from . import Error

PATH = "verify/parts.toml"
# A part that runs longer fails, and has to be split.
MINUTES_MAX = 10
# An entry with one of these keys stands for one part per item. The values are the default prefixes of the parts' names.
LISTS = {"guides": "guide", "phases": "package", "rows": "matrix"}
KINDS = ["tests", "command", *LISTS]
OPTIONS = ["name", "minutes", "needs", "inputs", "env", "optimized", "tiers", "except", "arguments", "part_per_cell", "setup"]
MATRIX_COLUMNS = ["idle", "under load", "mid-move", "mid-failover", "mid-rebuild"]


@dataclass(frozen=True)
class Need:
    """Something that a machine must provide, such as root or an engine."""

    # A shell command that succeeds if the machine can provide it.
    probe: str = "true"
    # A shell command that installs it.
    install: str = "true"
    # The word that stands for it in the reason of a test's `#[ignore]`.
    keyword: str = ""
    inputs: list = field(default_factory=list)

    def is_named_in(self, reason):
        return bool(self.keyword) and self.keyword in reason


@dataclass(frozen=True)
class Part:
    """The unit that runs, and that has one result in the record."""

    name: str
    kind: str
    # The guide, phase or row; the command; or the selectors of the tests.
    subject: str | list
    minutes: float
    needs: list
    inputs: list
    env: dict
    # Whether the part runs the programs of the release build, which DUJIANG_BUILT then names.
    is_optimized: bool
    tiers: list
    excepted: list
    arguments: list
    # For a phase, the earlier phases of its entry, and those among them that it needs.
    earlier: list
    setup: list

    def selects(self, test):
        if self.kind != "tests" or test.tier not in self.tiers:
            return False
        is_listed = any(matches(selector, test) for selector in self.subject)
        return is_listed and not any(matches(selector, test) for selector in self.excepted)


def matches(selector, test):
    """Whether a selector such as `apps/bank/* restores::*` matches a test's package directory and its full name."""
    directory, _, name = selector.partition(" ")
    return fnmatchcase(test.binary.directory, directory) and fnmatchcase(test.name, name or "*")


class Catalog:
    def __init__(self, root, text=None):
        """`text` replaces the file, for the catalog of another commit."""
        try:
            document = tomllib.loads((root / PATH).read_text() if text is None else text)
        except tomllib.TOMLDecodeError as error:
            raise Error(f"{PATH}: {error}") from None

        self.outside_product = document.get("outside_product", [])
        self.inside_product = document.get("inside_product", [])
        self.scenario_directories = document.get("scenario_directories", {})
        self.outside_packages = document.get("outside_packages", [])
        self.inputs_by_kind = document.get("inputs", {})
        self.needs = {name: Need(**need) for name, need in document.get("needs", {}).items()}
        self.parts = {}

        for entry in document.get("part", []):
            for part in self._expand(entry):
                if part.name in self.parts:
                    raise Error(f"{PATH}: two parts are named {part.name}")
                self.parts[part.name] = part

    def _expand(self, entry):
        kinds = [kind for kind in KINDS if kind in entry]
        if len(kinds) != 1:
            raise Error(f"{PATH}: a part must have exactly one of {', '.join(KINDS)}: {entry}")
        if unknown := set(entry) - {*KINDS, *OPTIONS}:
            raise Error(f"{PATH}: unknown key {', '.join(unknown)} in {entry}")
        if unknown := set(entry.get("needs", [])) - set(self.needs):
            raise Error(f"{PATH}: unknown need {', '.join(unknown)} in {entry}")
        if not 0 < entry.get("minutes", 0) <= MINUTES_MAX:
            raise Error(f"{PATH}: minutes must be above 0 and at most {MINUTES_MAX}; split a longer part: {entry}")

        kind = kinds[0]
        if kind in LISTS:
            subjects = [(f"{entry.get('name', LISTS[kind])}/{slug(item)}", item) for item in entry[kind]]
        elif "name" in entry:
            subjects = [(entry["name"], entry[kind])]
        else:
            raise Error(f"{PATH}: this part needs a name: {entry}")

        for index, (name, subject) in enumerate(subjects):
            earlier = entry[kind][:index] if kind == "phases" else []
            part = Part(
                name=name,
                kind=kind,
                subject=subject,
                minutes=entry["minutes"],
                needs=entry.get("needs", []),
                inputs=entry.get("inputs", []),
                env=entry.get("env", {}),
                is_optimized=entry.get("optimized", kind in LISTS),
                tiers=entry.get("tiers", []),
                excepted=entry.get("except", []),
                arguments=entry.get("arguments", []),
                earlier=earlier,
                setup=[phase for phase in earlier if phase in entry.get("setup", [])],
            )
            yield from cell_parts(part) if entry.get("part_per_cell") else [part]

    def of_kind(self, kind):
        return [part for part in self.parts.values() if part.kind == kind]

    def select(self, patterns):
        """The parts that match a pattern, such as `guide/backup`, `guide` or `matrix/*disk*`. Without patterns, all parts."""

        def is_match(part, pattern):
            return fnmatchcase(part.name, pattern) or part.name.startswith(f"{pattern}/")

        parts = self.parts.values()
        for pattern in patterns:
            if not any(is_match(part, pattern) for part in parts):
                raise Error(f"no part matches {pattern}; `scripts/verify status` lists the parts")
        return [part for part in parts if not patterns or any(is_match(part, pattern) for pattern in patterns)]


def cell_parts(row):
    """Splits a row of the fault matrix into one part for each cell, such as `matrix/hostile-tenant/mid-move`."""
    if row.kind != "rows":
        raise Error(f"{PATH}: part_per_cell applies only to rows, not to {row.name}")

    for column in MATRIX_COLUMNS:
        yield replace(row, name=f"{row.name}/{slug(column)}", arguments=[*row.arguments, "--phase", column])


def slug(title):
    return re.sub(r"[^a-z0-9]+", "-", title.lower().replace("'", "")).strip("-")
