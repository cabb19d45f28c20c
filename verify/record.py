"""The record, verify/record.json: the latest result of each part, separately for the release build and the debug build."""

import dataclasses
import json
from dataclasses import dataclass, field

from . import Error, files
from .catalog import PATH as CATALOG_PATH

PATH = "verify/record.json"
PASSED = "passed"
FAILED = "failed"
NOT_RUN = "not run"
RELEASE = "release"
DEBUG = "debug"


def check_types(instance):
    for member in dataclasses.fields(instance):
        if not isinstance(getattr(instance, member.name), member.type):
            raise TypeError(f"{member.name} is not of the type {member.type.__name__}")


@dataclass
class Result:
    outcome: str
    # Why the part failed or did not run.
    reason: str = ""
    # Measurements by name, as text, and remarks. The part writes both to the file that VERIFY_RESULT names.
    measurements: dict = field(default_factory=dict)
    notes: list = field(default_factory=list)
    seconds: int = 0
    date: str = ""
    machine: str = ""
    commit: str = ""
    build: str = ""
    fingerprint: str = ""
    # Failed attempts on the same build before this one. A pass after a failure indicates an intermittent defect.
    earlier_failures: int = 0

    def __post_init__(self):
        if self.outcome not in (PASSED, FAILED, NOT_RUN):
            raise ValueError(f"unknown outcome {self.outcome!r}")
        check_types(self)


@dataclass
class CompleteRun:
    """The summary of a build on which every part has passed. The summary outlasts the results, which later runs replace."""

    build: str
    # The commit and the date of the result that completed the run.
    commit: str
    date: str
    parts: int
    # The sum of the parts' durations, without the builds and the failed attempts.
    seconds: int
    # The number of failed attempts on this build, before or after the run was complete, by the name of the part.
    failures: dict

    def __post_init__(self):
        check_types(self)


class Record:
    def __init__(self, root):
        """Raises Error if the file is damaged, for example by a merge conflict."""
        self._path = root / PATH
        try:
            document = json.loads(self._path.read_text()) if self._path.exists() else {}
            self._results = {
                name: {profile: Result(**result) for profile, result in profiles.items()}
                for name, profiles in document.get("results", {}).items()
            }
            # The names of the parts that test each invariant. Finding them needs the test binaries, so the record keeps them.
            self.invariants = {text: list(names) for text, names in document.get("invariants", {}).items()}

            summary = document.get("last_complete")
            self.last_complete = CompleteRun(**summary) if summary else None
        except (ValueError, TypeError, AttributeError) as error:
            raise Error(f"{PATH} is damaged: {error}; restore the committed file with `git checkout HEAD {PATH}`") from None

    def latest(self, name, profile=RELEASE):
        """The part's latest result, on any build; None if there is none."""
        return self._results.get(name, {}).get(profile)

    def outcome(self, part, snapshot, profile=RELEASE):
        """The part's outcome on the present sources. A result for other sources counts as not run."""
        result = self.latest(part.name, profile)
        return result.outcome if result and result.fingerprint == snapshot.fingerprint(part) else NOT_RUN

    def add(self, name, profile, result):
        previous = self.latest(name, profile)
        # A machine that cannot run a part must not erase what another machine has found.
        if result.outcome == NOT_RUN and previous and previous.outcome != NOT_RUN:
            return

        if previous and previous.build == result.build:
            result.earlier_failures = previous.earlier_failures + (previous.outcome == FAILED)
        self._results.setdefault(name, {})[profile] = result

        if profile == RELEASE and result.outcome == FAILED and self.last_complete and self.last_complete.build == result.build:
            self.last_complete.failures[name] = result.earlier_failures + 1

    def update_last_complete(self, catalog, snapshot):
        """Replaces `last_complete` if every part has passed on the release build of the present sources."""
        if {self.outcome(part, snapshot) for part in catalog.parts.values()} != {PASSED}:
            return
        # A part may have been removed for an experiment.
        if not snapshot.is_committed(CATALOG_PATH):
            return

        results = {name: self.latest(name) for name in catalog.parts}
        newest = max(results.values(), key=lambda result: result.date)
        self.last_complete = CompleteRun(
            build=snapshot.build,
            commit=newest.commit,
            date=newest.date,
            parts=len(results),
            seconds=sum(result.seconds for result in results.values()),
            failures={name: result.earlier_failures for name, result in results.items() if result.earlier_failures},
        )

    def save(self, catalog):
        """Replaces the file atomically. Drops the results of parts that no longer exist."""
        results = {
            name: {profile: dataclasses.asdict(result) for profile, result in sorted(self._results[name].items())}
            for name in catalog.parts
            if name in self._results
        }
        summary = dataclasses.asdict(self.last_complete) if self.last_complete else None
        document = {"last_complete": summary, "results": results, "invariants": self.invariants}
        files.replace(self._path, json.dumps(document, indent=1, ensure_ascii=False) + "\n")
