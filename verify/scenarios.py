"""Finds the scenario modules that a part does not use.

The whole-platform scenarios are modules of one test binary, and together they run for hours. Without this analysis, an edit of
one scenario would invalidate the results of all scenarios.
"""

import re
from pathlib import PurePosixPath

# A path that leads out of a module, up to the end of its statement. For example, `super::support::{dc, unit}`.
OUTWARD_PATH = re.compile(r"\b(?:super|crate)::[^;]*")


class Scenarios:
    """The Rust modules in one directory, such as tests/platform/tests/it/platform, and the modules that each of them uses."""

    def __init__(self, root, directory):
        self._directory = PurePosixPath(directory)
        sources = {path.stem: path.read_text() for path in (root / directory).glob("*.rs")}

        # Any word in an outward path counts as a use. A false match only invalidates a result without need.
        self._uses = {
            module: set(re.findall(r"\w+", " ".join(OUTWARD_PATH.findall(source)))) & sources.keys()
            for module, source in sources.items()
        }

    def unused_files(self, selectors):
        """The files of the modules that the selected tests do not use, directly or indirectly.

        The result is empty unless every selector names one module, as `tests/platform platform::backups::*` does.
        """
        used = ["mod"] if "mod" in self._uses else []
        for selector in selectors:
            named = re.match(rf"\S+ {self._directory.name}::(\w+)::", selector)
            if not named or named[1] not in self._uses:
                return set()
            used.append(named[1])

        for module in used:
            used += self._uses[module].difference(used)
        return {f"{self._directory}/{module}.rs" for module in self._uses.keys() - used}
