"""Identifies a build, and the inputs of a part, by the contents of source files.

Binaries differ between machines, and a commit hash changes with every edit of prose, including the commit of the record itself.
A digest of the sources has neither problem, so any clone can check the record without compiling.
"""

import contextlib
import dataclasses
import hashlib
import json
import os
import re
import subprocess
import tomllib
from fnmatch import fnmatchcase, filter as matching

from . import Error, guides, measurements, pages, record
from .environment import without_make_options
from .inventory import output_of
from .scenarios import Scenarios, closure

# What programs read in a Markdown file: code blocks, table rows, and comments such as `<!-- needs: root -->`.
NOT_PROSE = re.compile(rb"^ *```.*?^ *```|^\|[^\n]*|<!--.*?-->", re.M | re.S)
# A file that the compiler reads besides the modules, as in `include_str!("../schema.sql")` or `#[path = "../model.rs"]`.
INCLUDE = re.compile(rb'(?:include_(?:str|bytes)!\(|#\[path =)\s*"([^"]+)"')
# Every run rewrites these files. They are inputs of no part, because the run would otherwise invalidate its own results.
GENERATED = {record.PATH, pages.VERIFICATION, pages.MATRIX}
# The one input of a build that is not a file.
BUILD_COMMANDS = "the build's commands"


def build_commands(root, catalog):
    """The commands that compile the product, as text. The caller's options for Make do not change that text."""
    return output_of(catalog.print_build_commands, root, without_make_options())


def git(root, *arguments):
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True)
    if result.returncode:
        raise Error(f"git {arguments[0]} failed; the sources must be a Git clone: {result.stderr.strip()}")
    return result.stdout


def digest(value):
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def matching_any(names, patterns):
    return {name for pattern in patterns for name in matching(names, pattern)}


@dataclasses.dataclass(frozen=True)
class File:
    digest: str
    # For a Markdown file, the digest of only what programs read. For any other file, the same as `digest`.
    digest_without_prose: str
    # The paths that a Rust file includes, relative to its directory.
    includes: list
    # The time of the last write, in nanoseconds. It reveals an edit that has been undone.
    changed_at: int


def read_file(path):
    status = path.lstat()
    mode = b"x" if status.st_mode & 0o100 else b"-"
    content = os.readlink(path).encode() if path.is_symlink() else path.read_bytes()

    without_prose = content
    if path.suffix == ".md":
        # Every run may rewrite the published numbers.
        content = measurements.without_values(content.decode(errors="replace")).encode()
        without_prose = b"\n".join(NOT_PROSE.findall(content))

    return File(
        digest=hashlib.sha256(mode + content).hexdigest(),
        digest_without_prose=hashlib.sha256(mode + without_prose).hexdigest(),
        includes=[name.decode() for name in INCLUDE.findall(content)] if path.suffix == ".rs" else [],
        changed_at=status.st_ctime_ns,
    )


class Snapshot:
    """The work tree at one moment: every file that Git does not ignore and that a run does not generate, committed or not."""

    def __init__(self, root, catalog):
        self._root = root
        self._catalog = catalog
        names = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        self._files = {name: read_file(root / name) for name in set(names) - GENERATED if (root / name).is_file()}
        self._packages = self._read_packages(root)
        self._guides = guides.find(root)
        self._scenarios = [Scenarios(root, directory, scripts) for directory, scripts in catalog.scenario_directories.items()]

        self._build_inputs = {name: self._files[name].digest for name in self._in_build(self._files)}
        self._build_inputs[BUILD_COMMANDS] = digest(build_commands(root, catalog))
        self.build = digest(self._build_inputs)

        self._commit = git(root, "rev-parse", "--short=8", "HEAD").strip()
        changes = git(root, "status", "--porcelain", "-z", "--no-renames", "--untracked-files=all").split("\0")
        self._uncommitted = {change[3:] for change in changes if change} - GENERATED

    def _matching(self, patterns):
        return matching_any(self._files, patterns)

    def _in_build(self, names):
        outside = matching_any(names, self._catalog.outside_build) - matching_any(names, self._catalog.inside_build)
        return set(names) - outside

    def _read_packages(self, root):
        """Maps the directory of each Rust package to its name and the names of its dependencies."""
        packages = {}
        for name in self._matching(["*/Cargo.toml"]):
            try:
                manifest = tomllib.loads((root / name).read_text())
            except tomllib.TOMLDecodeError as error:
                raise Error(f"{name}: {error}; correct the file, and run this again") from None

            dependencies = {*manifest.get("dependencies", {}), *manifest.get("dev-dependencies", {})}
            packages[os.path.dirname(name)] = (manifest.get("package", {}).get("name"), dependencies)
        return packages

    def _package_files(self, patterns):
        """The files of the matching packages, and the libraries under tests/ that these packages use."""
        selected = [directory for directory in self._packages if any(fnmatchcase(directory, pattern) for pattern in patterns)]
        libraries = {name: directory for directory, (name, _) in self._packages.items() if directory.startswith("tests/")}

        def libraries_of(directory):
            _, dependencies = self._packages[directory]
            return [libraries[name] for name in dependencies if name in libraries]

        used = closure(selected, libraries_of)
        own = self._matching(f"{directory}/*" for directory in selected) - self._matching(self._catalog.outside_packages)
        shared = self._matching(f"{directory}/{pattern}" for directory in used for pattern in ["src/*", "Cargo.toml"])
        return {name for name in own | shared if not name.endswith(".md")}

    def _included_by(self, names):
        """The files that the named Rust files include, such as a schema of another package or a table of the documentation."""
        paths = (os.path.join(os.path.dirname(name), path) for name in names for path in self._files[name].includes)
        return set(map(os.path.normpath, paths)) & self._files.keys()

    def _input_patterns(self, part):
        patterns = [*part.inputs, *self._catalog.inputs_by_kind.get(part.kind, [])]
        patterns += [pattern for need in part.needs for pattern in self._catalog.needs[need].inputs]
        if part.kind == "guides" and part.subject in self._guides:
            patterns.append(self._guides[part.subject].page)
        return patterns

    def inputs(self, part):
        """The digest of each file that can change the part's result: the build's files, and the part's tests and scripts."""
        names = self._matching(self._input_patterns(part))
        if part.kind == "tests":
            unused = {name for scenarios in self._scenarios for name in scenarios.unused_files(part.subject)}
            names |= self._package_files([selector.partition(" ")[0] for selector in part.subject]) - unused
            names |= self._included_by(names)

        files = {name: self._files[name] for name in names}
        own = {name: file.digest if part.reads_prose else file.digest_without_prose for name, file in files.items()}
        return own | self._build_inputs

    def fingerprint(self, part):
        """A result is current as long as this value stays the same. The estimated duration is not part of it."""
        return digest([dataclasses.asdict(part) | {"minutes": None}, self.inputs(part)])

    def commit(self, part):
        """The abbreviated commit, with a `+` if an input of the part differs from that commit."""
        deleted = {name for name in self._uncommitted if name not in self._files}
        is_modified = deleted or self._uncommitted & self.inputs(part).keys()
        return self._commit + ("+" if is_modified else "")

    def is_committed(self, name):
        return name not in self._uncommitted

    def changes(self, later, part):
        """The inputs of the part that differ in a later snapshot."""
        return sorted({name for name, _ in self.inputs(part).items() ^ later.inputs(part).items()})

    def read_by(self, part, names):
        """The named files that the part or its build may read. The files need not exist in this snapshot."""
        existing = names & {*self.inputs(part), *self._catalog.build_command_files}

        new = names - self._files.keys()
        # Cargo compiles a new file such as build.rs by itself, and a test may list a directory of its package.
        in_packages = new - matching_any(new, ["*.md"]) if part.kind == "tests" else set()
        return existing | in_packages | self._in_build(new) | matching_any(new, self._input_patterns(part))

    def rewritten(self):
        """The files that were removed or written since this snapshot, even if their contents are the same again."""

        def changed_at(name):
            with contextlib.suppress(OSError):
                return (self._root / name).lstat().st_ctime_ns

        return {name for name, file in self._files.items() if file.changed_at != changed_at(name)}

    def unmatched(self, patterns):
        return [pattern for pattern in patterns if not matching(self._files, pattern)]
