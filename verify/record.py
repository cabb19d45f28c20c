"""The record, verify/record.json: the latest result of each part, separately for the release build and the debug build."""

import dataclasses
import json
from dataclasses import dataclass, field

from . import Error, files

PATH = "verify/record.json"
PASSED = "passed"
FAILED = "failed"
NOT_RUN = "not run"
RELEASE = "release"
DEBUG = "debug"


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
    # Abbreviated. A `+` follows if the product or an input of the part differed from the commit.
    commit: str = ""
    # Failed attempts on the same sources before this one. A pass after a failure indicates an intermittent defect.
    earlier_failures: int = 0

    def __post_init__(self):
        if self.outcome not in (PASSED, FAILED, NOT_RUN):
            raise ValueError(f"unknown outcome {self.outcome!r}")
        for member in dataclasses.fields(self):
            if not isinstance(getattr(self, member.name), member.type):
                raise TypeError(f"{member.name} is not of the type {member.type.__name__}")

    @classmethod
    def read(cls, fields):
        """Ignores unknown fields, such as those in the record of version 0.2."""
        return cls(**{name: value for name, value in fields.items() if name in cls.__dataclass_fields__})

    def is_of_a_commit(self):
        return not self.commit.endswith("+")


class Record:
    def __init__(self, root):
        """Raises Error if the file is damaged, for example by a merge conflict."""
        self._path = root / PATH
        try:
            document = json.loads(self._path.read_text()) if self._path.exists() else {}
            self._results = {
                name: {profile: Result.read(result) for profile, result in profiles.items()}
                for name, profiles in document.get("results", {}).items()
            }
            # The names of the parts that test each invariant. Finding them needs the test binaries, so the record keeps them.
            self.invariants = {text: list(names) for text, names in document.get("invariants", {}).items()}
        except (ValueError, TypeError, AttributeError) as error:
            raise Error(f"{PATH} is damaged: {error}; restore the committed file with `git checkout HEAD {PATH}`") from None

    def latest(self, name, profile=RELEASE):
        """The part's latest result, on any commit; None if there is none."""
        return self._results.get(name, {}).get(profile)

    def outcome(self, name):
        """The part's outcome on the release build of the commit that its result names."""
        result = self.latest(name)
        return result.outcome if result and (result.outcome == FAILED or result.is_of_a_commit()) else NOT_RUN

    def add(self, name, profile, result):
        previous = self.latest(name, profile)
        # A machine that cannot run a part must not erase what another machine has found.
        if result.outcome == NOT_RUN and previous and previous.outcome != NOT_RUN:
            return

        self._results.setdefault(name, {})[profile] = result

    def save(self, catalog):
        """Replaces the file atomically. Drops the results of parts that no longer exist."""
        results = {
            name: {profile: dataclasses.asdict(result) for profile, result in sorted(self._results[name].items())}
            for name in catalog.parts
            if name in self._results
        }
        document = {"results": results, "invariants": self.invariants}
        files.replace(self._path, json.dumps(document, indent=1, ensure_ascii=False) + "\n")
