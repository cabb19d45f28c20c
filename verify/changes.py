"""Asks Git what has changed since a part ran, and decides whether those changes affect the part."""

import dataclasses
import fnmatch
import os
import re
import subprocess
import tomllib
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path

from . import Error, guides, measurements, pages
from .catalog import PATH as CATALOG_PATH
from .catalog import Catalog, Part
from .record import FAILED, NOT_RUN, PASSED, Result
from .record import PATH as RECORD_PATH
from .scenarios import Scenarios, closure

# The standing of a pass after the product has changed, while the part's own inputs have not.
EARLIER = "earlier"
# Every run rewrites these files.
GENERATED = {RECORD_PATH, pages.VERIFICATION, pages.MATRIX}
# A file that the compiler reads besides the modules, as in `include_str!("../schema.sql")` or `#[path = "../model.rs"]`.
INCLUDE = re.compile(r'(?:include_(?:str|bytes)!\(|#\[path =)\s*"([^"]+)"')
# A module of unit tests within a formatted source file.
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\nmod \w+ \{$.*?^\}$", re.M | re.S)


def git(root: Path, *arguments: str) -> str | None:
    """Returns the output, or None if Git fails."""
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=False)
    return None if result.returncode else result.stdout


def matching(names: Iterable[str], patterns: Iterable[str]) -> set[str]:
    expression = re.compile("|".join(map(fnmatch.translate, patterns)) or "(?!)")
    return set(filter(expression.match, names))


def abridged(names: set[str]) -> str:
    return min(names) + (f" and {len(names) - 1} more" if len(names) > 1 else "")


class Changes:
    """Compares the work tree with commits. The object keeps each answer of Git, and so never sees a later edit."""

    def __init__(self, root: Path, catalog: Catalog) -> None:
        self._root = root
        self._catalog = catalog
        self._since: dict[str, set[str] | None] = {}
        self._catalogs: dict[str, dict[str, Part]] = {}
        self._includes: dict[tuple[str, bool], set[tuple[str, str]]] = {}

        self.head = (git(root, "rev-parse", "--short=8", "HEAD") or "").strip()
        if not self.head:
            raise Error("the record names commits, so the sources must be a Git clone")
        self.since(self.head)

    def files(self, *options: str) -> set[str]:
        """The files that Git tracks, or would track."""
        return set((git(self._root, "ls-files", "-z", "--others", "--exclude-standard", *options) or "").split("\0")) - {""}

    def since(self, commit: str) -> set[str] | None:
        """The files that differ from the commit, except for what a run writes. None if this clone lacks the commit."""

        def has_only_new_numbers(page: str) -> bool:
            texts = [git(self._root, "show", f"{commit}:{page}") or "", (self._root / page).read_text()]
            return len(set(map(measurements.without_values, texts))) == 1

        if commit not in self._since:
            self._since[commit] = None
            if (output := git(self._root, "diff", "--name-only", "--no-renames", "-z", f"{commit}^{{commit}}", "--")) is not None:
                names = (set(output.split("\0")) | self.files()) - {"", *GENERATED}
                published = [page for page in measurements.PAGES if page in names and (self._root / page).exists()]
                self._since[commit] = names - {page for page in published if has_only_new_numbers(page)}
        return self._since[commit]

    def standing(self, part: Part, result: Result | None) -> tuple[str, str]:
        """What a result says about the work tree, and why. A failure stands until the part passes."""
        if not result:
            return NOT_RUN, ""
        if result.outcome != PASSED:
            return result.outcome, f"at {result.commit}: {result.reason}" if result.outcome == FAILED else result.reason
        if not result.is_of_a_commit():
            return NOT_RUN, f"passed at {result.commit}, with uncommitted changes"
        if (names := self.since(result.commit)) is None:
            return NOT_RUN, f"passed at {result.commit}, which this clone lacks"
        if affecting := self.affecting(part, result.commit):
            return NOT_RUN, f"passed at {result.commit}; changed since: {abridged(affecting)}"
        if product := self.of_product(names):
            return EARLIER, f"passed at {result.commit}; changed since: {abridged(product)}"
        return PASSED, f"at {result.commit}"

    def touching(self, part: Part, commit: str) -> set[str]:
        """The changes since the commit that are in the product, or that affect the part."""
        names = self.since(commit)
        return {"."} if names is None else self.of_product(names) | self.affecting(part, commit)

    def of_product(self, names: set[str]) -> set[str]:
        return names - matching(names, self._catalog.outside_product) | matching(names, self._catalog.inside_product)

    def affecting(self, part: Part, commit: str) -> set[str]:
        """The changes since the commit because of which the part must run again."""
        names = self.since(commit) or set()
        inputs = self._catalog.inputs_by_kind
        patterns = [*part.inputs, *inputs.get("all", []), *inputs.get(part.kind, [])]
        patterns += [pattern for need in part.needs for pattern in self._catalog.needs[need].inputs]
        if part.kind == "guides" and part.subject in self._guides:
            patterns.append(self._guides[str(part.subject)].page)

        found = matching(names, patterns)
        if CATALOG_PATH in names and not self._is_defined_as_in(commit, part):
            found.add(CATALOG_PATH)
        if part.kind == "tests" and names:
            product = self.of_product(names)
            compiled = self._compiled_into(part, names)
            # A whole platform runs all of the product, so the release manager judges these changes. Any other test may read
            # a file of the product that is in no package, such as an example or the console.
            unowned = product - matching(product, (f"{directory}/*" for directory in self._manifests))
            found |= compiled - product if part.is_optimized else compiled | unowned
        return found

    def _is_defined_as_in(self, commit: str, part: Part) -> bool:
        if commit not in self._catalogs:
            try:
                self._catalogs[commit] = Catalog(self._root, git(self._root, "show", f"{commit}:{CATALOG_PATH}") or "").parts
            except Error:
                self._catalogs[commit] = {}

        earlier = self._catalogs[commit].get(part.name)
        return earlier is not None and dataclasses.replace(earlier, minutes=part.minutes, inputs=part.inputs) == part

    def _compiled_into(self, part: Part, names: set[str]) -> set[str]:
        """The named files that belong to the part's packages, or to a package on which these packages depend."""
        directories = {manifest["package"]["name"]: directory for directory, manifest in self._manifests.items()}

        def dependencies(directory: str, tables: Iterable[str] = ("dependencies", "build-dependencies")) -> list[str]:
            return [directories[name] for table in tables for name in self._manifests[directory].get(table, {}) if name in directories]

        selected = matching(self._manifests, (selector.partition(" ")[0] for selector in part.subject))
        for_tests = {other for directory in selected for other in dependencies(directory, ["dev-dependencies"])}
        used = closure(selected | for_tests, dependencies)

        found = matching(names, (f"{directory}/*" for directory in used))
        found -= matching(found, [*(f"{directory}/tests/*" for directory in used - selected), *self._catalog.outside_packages])
        found -= matching(found, ["*.md"])
        unused = {name for scenarios in self._scenarios for name in scenarios.unused_files(part.subject)}
        included = {path for directory in used for source, path in self._included_by(directory, directory in selected) if source not in unused}
        return (found - unused) | (included & names)

    def _included_by(self, directory: str, with_tests: bool) -> set[tuple[str, str]]:
        """Each source of a package, with each file outside the package that the source includes, such as a page of the manual.

        Cargo does not compile the tests of a dependency, so `with_tests` is false for a dependency.
        """
        if (directory, with_tests) not in self._includes:
            sources = {str(path.relative_to(self._root)): path.read_text() for path in (self._root / directory).rglob("*.rs")}
            if not with_tests:
                tests = matching(sources, [f"{directory}/tests/*", "*/tests.rs"])
                sources = {name: TEST_MODULE.sub("", text) for name, text in sources.items() if name not in tests}

            pairs = {(name, os.path.normpath(f"{name}/../{path}")) for name, text in sources.items() for path in INCLUDE.findall(text)}
            self._includes[directory, with_tests] = {(name, path) for name, path in pairs if not path.startswith(f"{directory}/") or path.endswith(".md")}
        return self._includes[directory, with_tests]

    @cached_property
    def _manifests(self) -> dict[str, dict]:
        """The Cargo.toml of each package, by the package's directory."""
        manifests = {}
        for name in matching(self.files("--cached"), ["*/Cargo.toml"]):
            if (self._root / name).exists():
                try:
                    manifests[os.path.dirname(name)] = tomllib.loads((self._root / name).read_text())
                except tomllib.TOMLDecodeError as error:
                    raise Error(f"{name}: {error}; correct the file, and run this again") from None
        return {directory: manifest for directory, manifest in manifests.items() if "package" in manifest}

    @cached_property
    def _guides(self) -> dict[str, guides.Guide]:
        return guides.find(self._root)

    @cached_property
    def _scenarios(self) -> list[Scenarios]:
        return [Scenarios(self._root, directory, scripts) for directory, scripts in self._catalog.scenario_directories.items()]
