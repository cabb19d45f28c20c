"""Finds what no part would verify: tests, guides, phases, rows of the fault matrix, invariants and published numbers."""

import fnmatch
import re
import tomllib

from . import invariants, measurements
from .catalog import PATH, matches
from .execution import PACKAGE_PROOF
from .guides import find as find_guides
from .inventory import DEFAULT, OTHER_MARKS, TIERS, output_of


def problems(root, catalog, record, changes, inventory):
    """Returns one sentence for each problem."""
    tests = inventory.tests
    guides = find_guides(root)
    chaos, _ = inventory.programs["chaos"]

    return [
        *check_tests(catalog, tests),
        *check_disabled_tests(root, package_directories(root)),
        *check_list(catalog, "guides", guides),
        *check_guide_needs(catalog, guides),
        *check_list(catalog, "phases", output_of([root / PACKAGE_PROOF, "--list"]).splitlines()),
        *check_list(catalog, "rows", output_of([chaos, "--list"]).splitlines()),
        *check_invariants(catalog, invariants.cited_tests(root, tests)),
        *check_measurements(root, catalog, record),
        *(check_inputs(catalog, changes.files("--cached")) if changes else []),
    ]


def check_tests(catalog, tests):
    parts = catalog.of_kind("tests")
    for test in tests:
        if test.tier not in TIERS + OTHER_MARKS or (test.tier != DEFAULT and not test.reason):
            yield f'{test}: write #[ignore = "TIER: reason"], with one of {", ".join(TIERS[1:] + OTHER_MARKS)}'
        elif test.tier in TIERS:
            owners = [part for part in parts if part.selects(test)]
            if not owners:
                yield f"{test} ({test.tier}) belongs to no part; add it to one in {PATH}"

            for name, need in catalog.needs.items():
                lacking = [part.name for part in owners if need.is_named_in(test.reason) and name not in part.needs]
                if lacking:
                    yield f"{test} needs {name}, but {', '.join(lacking)} does not"

    for part in parts:
        candidates = [test for test in tests if test.tier in part.tiers]
        if not any(map(part.selects, candidates)):
            yield f"{part.name} selects no test"
        for selector in part.subject + part.excepted:
            if not any(matches(selector, test) for test in candidates):
                yield f'{part.name}: "{selector}" matches no test in the tiers {", ".join(part.tiers)}'


def package_directories(root):
    members = tomllib.loads((root / "Cargo.toml").read_text())["workspace"]["members"]
    return {str(path.parent.relative_to(root)) for member in members for path in root.glob(f"{member}/Cargo.toml")}


def check_disabled_tests(root, directories):
    """Cargo does not compile the tests of a library with `test = false`, so no binary would list them."""
    for directory in sorted(directories):
        manifest = tomllib.loads((root / directory / "Cargo.toml").read_text())
        if not manifest.get("lib", {}).get("test", True):
            for file in (root / directory).glob("src/**/*.rs"):
                if re.search(r"^\s*#\[(tokio::)?test\b", file.read_text(), re.M):
                    yield f"{file.relative_to(root)} has tests that never run; remove `test = false` from its Cargo.toml"


def check_list(catalog, kind, existing):
    listed = [part.subject for part in catalog.of_kind(kind)]
    for item in sorted(set(existing) - set(listed)):
        yield f'"{item}" belongs to no part; add it to the {kind} in {PATH}'
    for item in sorted(set(listed) - set(existing)):
        yield f'"{item}" does not exist; remove it from the {kind} in {PATH}'


def check_guide_needs(catalog, guides):
    for part in catalog.of_kind("guides"):
        if part.subject in guides:
            for name in guides[part.subject].needs:
                if name in catalog.needs and name not in part.needs:
                    yield f"the guide {part.subject} needs {name}, but {part.name} does not"


def check_invariants(catalog, cited_tests):
    """Each invariant needs a test in `make test`. One that needs root has a test in `make test-engines` instead."""
    for text, tests in cited_tests.items():
        if not any(part.selects(test) for test in tests for part in catalog.parts.values()):
            yield f'the invariant "{text}" belongs to no part; cite a test that exists'
        elif not any(test.tier in (DEFAULT, "engines") for test in tests):
            yield f'the invariant "{text}" has no test in `make test`; write a quick one, and cite it'


def check_measurements(root, catalog, record):
    for page, part, measurement, text in measurements.marks(root):
        if part not in catalog.parts:
            yield f"{page}: the number {text} names the part {part}, which does not exist"
        elif measurements.recorded(record, part, measurement) not in (None, text):
            yield f"{page}: the number {text} differs from the record of {part}; run `scripts/verify report`"


def check_inputs(catalog, files):
    """After a file has moved, its old pattern would no longer make the parts that read the file run again."""
    patterns = [pattern for owner in [*catalog.parts.values(), *catalog.needs.values()] for pattern in owner.inputs]
    patterns += [pattern for inputs in [catalog.inside_product, *catalog.inputs_by_kind.values()] for pattern in inputs]
    for pattern in sorted(set(patterns)):
        if not fnmatch.filter(files, pattern):
            yield f"the input {pattern} in {PATH} matches no file"
