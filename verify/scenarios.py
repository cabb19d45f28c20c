"""Finds the scenario modules, and the Python scripts, that a part does not use.

The whole-platform scenarios are modules of one test binary, and together they run for hours. Without this analysis, an edit of
one scenario would make all scenarios run again. A false match only repeats a part without need, so every
doubtful mention counts as a use.
"""

import re
from fnmatch import fnmatchcase
from pathlib import PurePosixPath

# A path that leads out of a module, up to the end of its statement. For example, `super::support::{dc, unit}`.
OUTWARD_PATH = re.compile(r"\b(?:super|crate)::[^;]*")
# A whole test function at the top level of a formatted Rust module. The group is the function's name.
TEST_FUNCTION = re.compile(r"^#\[(?:tokio::)?test\b.*?^(?:async )?fn (\w+)\(.*?^}$", re.M | re.S)
# A Python import statement. The groups are the module after `from`, if there is one, and the imported names.
IMPORT = re.compile(r"^ *(?:from (\w+) )?import (\([^)]*|.*)", re.M)
SCRIPT_NAME = re.compile(r"(\w+)\.py\"")


def closure(start, neighbors):
    """The items of `start`, and all items that `neighbors(item)` leads to, directly or indirectly."""
    reached = list(start)
    for item in reached:
        reached += set(neighbors(item)).difference(reached)
    return set(reached)


class Scenarios:
    """The Rust modules in one directory, such as tests/platform/tests/it/platform, and the Python scripts that their tests run."""

    def __init__(self, root, directory, script_directory):
        self._directory = PurePosixPath(directory)
        self._script_directory = script_directory
        self._modules = {path.stem: path.read_text() for path in (root / directory).glob("*.rs")}
        self._scripts = {path.stem: path.read_text() for path in (root / script_directory).glob("*.py")}

    def unused_files(self, selectors):
        """The files of the modules and scripts that the selected tests do not use, directly or indirectly.

        The result is empty unless every selector names one module, as `tests/platform platform::backups::*` does.
        """
        matches = [re.fullmatch(rf"\S+ {self._directory.name}::(\w+)::(\S+)", selector) for selector in selectors]
        if not all(match and match[1] in self._modules for match in matches):
            return set()

        selected = [match.groups() for match in matches]
        named = {module for module, _ in selected}
        modules = closure(self._modules.keys() & {"mod", *named}, self._modules_used_by)

        code = "".join(self._without_other_tests(module, selected) for module in modules)
        literals = set(re.findall(r'"(\w+)"', code))
        scripts = closure(self._scripts.keys() & SCRIPT_NAME.findall(code), lambda script: self._scripts_used_by(script, literals))

        unused_modules = {f"{self._directory}/{module}.rs" for module in self._modules.keys() - modules}
        return unused_modules | {f"{self._script_directory}/{script}.py" for script in self._scripts.keys() - scripts}

    def _modules_used_by(self, module):
        return self._modules.keys() & re.findall(r"\w+", " ".join(OUTWARD_PATH.findall(self._modules[module])))

    def _without_other_tests(self, module, selected):
        """The source of a module, without the test functions that no pair of a module and a name pattern in `selected` matches."""
        patterns = [pattern for owner, pattern in selected if owner == module]

        def keep_if_selected(function):
            return function[0] if any(fnmatchcase(function[1], pattern) for pattern in patterns) else ""

        return TEST_FUNCTION.sub(keep_if_selected, self._modules[module])

    def _scripts_used_by(self, script, literals):
        """The scripts that a script imports, or names in a string.

        A suite imports every test class, but runs only the classes that the Rust code names in its string `literals`. For
        example, `run_suite(&cluster, "Members", None)` uses members.py, and does not use forge.py.
        """
        source = self._scripts[script]
        other_classes = set()
        if "unittest.main(" in source:
            other_classes = set(re.findall(r"^class (\w+)", "\n".join(self._scripts.values()), re.M)) - literals

        used = set(SCRIPT_NAME.findall(source))
        for module, imported in IMPORT.findall(source):
            names = set(re.findall(r"\w+", imported))
            if not module:
                used |= names
            elif not names or names - other_classes:
                used.add(module)
        return used & self._scripts.keys()
