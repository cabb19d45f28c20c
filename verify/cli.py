"""Runs the tests and the parts of verify/parts.toml. See docs/testing.md.

exit status: 0 passed, 1 failed, 2 wrong usage or failed build, 3 something has not run, 130 interrupted
"""

import argparse
import re
import subprocess
import sys
import tempfile
from collections import Counter

from . import Error, checks, environment, invariants, measurements, pages, session
from .catalog import Catalog
from .changes import EARLIER, Changes
from .inventory import BUILD_COMMANDS, DEFAULT, TIERS, Inventory
from .processes import Interrupted
from .record import DEBUG, FAILED, NOT_RUN, PASSED, RELEASE, Record
from .tiers import TierRun

EXIT_PASSED = 0
EXIT_FAILED = 1
EXIT_ERROR = 2
EXIT_NOT_RUN = 3
EXIT_INTERRUPTED = 130

# The test suites that `make test` runs besides Cargo's.
OTHER_SUITES = {
    "console": ["npm", "--prefix", "console", "run", "--silent", "test"],
    "services": [sys.executable, "-B", "-m", "unittest", "discover", "services/tests"],
    "verify": [sys.executable, "-B", "-m", "unittest", "discover", "--top-level-directory", ".", "verify/tests"],
}


def duration_s(text):
    match = re.fullmatch(r"(\d+(?:\.\d+)?)([smh])", text)
    if not match:
        raise argparse.ArgumentTypeError(f"{text} is not a duration such as 90s, 60m or 4h")
    return float(match[1]) * {"s": 1, "m": 60, "h": 3600}[match[2]]


def parse(arguments):
    parser = argparse.ArgumentParser(prog="scripts/verify", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def add(function, description):
        command = commands.add_parser(function.__name__, help=description, description=description)
        command.set_defaults(function=function)
        return command

    patterns = {"nargs": "*", "metavar": "PART", "help": "a name such as guide/backup, a group such as guide, or a pattern"}

    command = add(run, "run the parts that have failed, have not run, or are affected by a change; a named part also runs after any change of the product")
    command.add_argument("parts", **patterns)
    command.add_argument("--budget", type=duration_s, default=float("inf"), help="start no part that would end later; for example 60m")
    command.add_argument("--debug", action="store_true", help="use the debug build; the results never count for a release")
    command.add_argument("--force", action="store_true", help="also run the parts that have passed, and keep the order of verify/parts.toml")

    command = add(status, "show on which commit each part has passed, and what has changed since; compiles nothing")
    command.add_argument("parts", **patterns)
    command.add_argument("--brief", action="store_true", help="do not list the parts")

    command = add(test, "run one tier of tests without nextest, and record nothing")
    command.add_argument("substring", nargs="?", default="", help="only the tests whose name contains this")
    command.add_argument("--tier", choices=TIERS, default=DEFAULT)
    command.add_argument("--without", action="append", default=[], metavar="NEED", help="leave out the tests that have this need")

    add(check, "check that every test, guide, phase, row and invariant belongs to a part")
    add(report, "write the reference pages and the published numbers from the record")
    return parser.parse_args(arguments)


def main(root, arguments):
    options = parse(arguments)
    try:
        return options.function(root, Catalog(root), options)
    except Error as error:
        print(f"error: {error}", file=sys.stderr)
        return EXIT_ERROR
    except OSError as error:
        hint = "; after a run as root, give the files back to your user with chown" if isinstance(error, PermissionError) else ""
        print(f"error: {error}{hint}", file=sys.stderr)
        return EXIT_ERROR
    except (Interrupted, KeyboardInterrupt):
        print("Interrupted.", file=sys.stderr)
        return EXIT_INTERRUPTED


def summarize(counts):
    """Prints the totals, and returns the exit status."""
    print(f"{counts[PASSED]} passed, {counts[FAILED]} failed, {counts[NOT_RUN]} not run")
    return EXIT_FAILED if counts[FAILED] else EXIT_NOT_RUN if counts[NOT_RUN] else EXIT_PASSED


def conclude(root, catalog, record, standings, is_selection):
    """Prints the totals, and returns the exit status. A pass on an earlier commit stands, unless the user has named the part."""
    counts = Counter(standings.values())
    earlier = counts.pop(EARLIER, 0)
    counts[NOT_RUN if is_selection else PASSED] += earlier
    exit_status = summarize(counts)
    if earlier and not is_selection:
        print(f"The product has changed since {earlier} of these passes; see `scripts/verify status`. To repeat a part, name it in PARTS.")
    if exit_status or is_selection:
        return exit_status

    # A release also needs the recorded numbers and pages.
    problems = measurements.unverified(root, record)
    problems += [f"{page} differs from the record; run `make verify`" for page in pages.outdated(root, catalog, record)]
    for problem in problems:
        print(f"not verified: {problem}")
    return EXIT_NOT_RUN if problems else EXIT_PASSED


def run(root, catalog, options):
    parts = catalog.select(options.parts)
    profile = DEBUG if options.debug else RELEASE
    is_selection = bool(options.parts) or options.debug

    def find_standings():
        changes = Changes(root, catalog)
        return {part.name: changes.standing(part, record.latest(part.name, profile))[0] for part in parts}

    with session.exclusive(root):
        record = Record(root)
        standings = find_standings()
        settled = [PASSED] if is_selection else [PASSED, EARLIER]
        due = session.in_order([part for part in parts if standings[part.name] not in settled], record, profile)

        current = session.Session(root, catalog, record, profile, options.budget)
        # A forced run keeps the catalog's order, so that a row of the fault matrix inherits the same platform as in a first run.
        current.run(parts if options.force else due)

    # Named parts may be tried with uncommitted changes. Otherwise, only a pass that counts for a release is a success.
    standings = find_standings()
    standings |= {name: outcome for name, outcome in current.outcomes.items() if is_selection or outcome != PASSED}
    for name in [name for name, standing in standings.items() if standing == FAILED]:
        print(f"FAILED   {name}")

    exit_status = conclude(root, catalog, record, standings, is_selection)
    if options.debug:
        print("These results are from the debug build, and do not count for a release.")
    return exit_status or (EXIT_NOT_RUN if options.debug and not options.parts else EXIT_PASSED)


def status(root, catalog, options):
    record = Record(root)
    changes = Changes(root, catalog)

    standings = {}
    for part in catalog.select(options.parts):
        standings[part.name], remark = changes.standing(part, record.latest(part.name))
        if not options.brief:
            print(f"{standings[part.name]:<8} {part.name:<64} {remark}".rstrip())

    for commit, count in Counter(record.latest(name).commit for name, standing in standings.items() if standing == EARLIER).items():
        print(f"{count} passed at {commit}. These files of the product have changed since:")
        for name in sorted(changes.of_product(changes.since(commit))):
            print(f"  {name}")

    print(f"Commit {changes.head}: ", end="")
    return conclude(root, catalog, record, standings, bool(options.parts))


def build_tests(root):
    for command in BUILD_COMMANDS:
        if subprocess.run(command, cwd=root).returncode:
            raise Error(f"the build failed: {' '.join(command)}")
    return Inventory(root)


def find_problems(root, catalog, inventory):
    # An unpacked source archive can run its tests, but has no list of files against which to check the inputs.
    changes = Changes(root, catalog) if (root / ".git").exists() else None
    return checks.problems(root, catalog, Record(root), changes, inventory)


def test(root, catalog, options):
    if unknown := set(options.without) - set(catalog.needs):
        raise Error(f"there is no need named {', '.join(unknown)}; choose from {', '.join(catalog.needs)}")

    inventory = build_tests(root)
    named = [test for test in inventory.tests if options.substring in test.name]
    tests = [test for test in named if test.tier == options.tier]
    elsewhere = Counter(test.tier for test in named if test.tier != options.tier and test.tier in TIERS)
    other_tiers = ", ".join(f"{count} in {tier}" for tier, count in sorted(elsewhere.items()))
    if not tests:
        hint = f"; there are {other_tiers}, which --tier selects" if elsewhere else ""
        raise Error(f"no test of the tier {options.tier} matches{hint}")

    with tempfile.TemporaryDirectory() as violations_dir:
        tier = TierRun(root, inventory, violations_dir)
        if options.tier == "engines":
            tier.become_root()

        runnable = []
        for test in tests:
            if left_out := [name for name in options.without if catalog.needs[name].is_named_in(test.reason)]:
                print(f"left out, because it needs {left_out[0]}: {test}")
            elif missing := tier.missing_needs(catalog, test):
                tier.note_not_run(test, f"needs {', '.join(missing)}")
            else:
                runnable.append(test)

        if options.tier == DEFAULT and not options.substring:
            for problem in find_problems(root, catalog, inventory):
                tier.note_failure(problem)
            tier.run_together(runnable, OTHER_SUITES)
        elif options.tier in (DEFAULT, "extended"):
            tier.run_together(runnable, {})
        else:
            tier.run_separately(runnable)

        if text := environment.violations(violations_dir):
            tier.note_failure(f"ledger invariants were violated:\n{text}")

    if elsewhere:
        print(f"Tests of other tiers, which `make verify` runs: {other_tiers}")
    for remark in tier.remarks:
        print(remark)
    return summarize(tier.counts)


def check(root, catalog, _):
    problems = find_problems(root, catalog, build_tests(root))
    for problem in problems:
        print(f"FAILED   {problem}")
    return EXIT_FAILED if problems else EXIT_PASSED


def report(root, catalog, _):
    with session.exclusive(root):
        record = Record(root)
        record.invariants = invariants.parts_by_invariant(root, catalog, build_tests(root).tests)
        record.save(catalog)
        pages.write(root, catalog, record)
    return EXIT_PASSED
