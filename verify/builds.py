"""Compiles what the parts of a session need, and stores it under target/verify, where later compilations do not replace it."""

import os
import shutil

from . import Error
from .inventory import BUILD_COMMANDS, SELECTION, Inventory, target_dir
from .record import RELEASE

# The programs of a platform, the fault injector, and the stand-in for the next release.
PROGRAMS = ["dujiang", "dujiang-launcher", "dujiang-bank", "dujiang-bank-tools", "dujiang-lists", "chaos", "examples/dujiang-next"]
# `make sm-tls` builds this program. A debug build may lack it.
SM_TLS = "dujiang-sm-tls"
# `scripts/install-deps` puts these engines into the build directory, because agents prefer a program beside their own.
LINKED_ENGINES = ["prometheus", "weed"]


def stamp(path):
    """Changes whenever Cargo replaces the file."""
    status = path.stat() if path.exists() else None
    return status and (status.st_mtime_ns, status.st_size)


class Builds:
    def __init__(self, root, supervisor, profile):
        self._root = root
        self._supervisor = supervisor
        self._profile = profile
        self._directory = target_dir(root) / "verify"
        self._tests = self._directory / "tests"
        self._stamps = {}

        self.programs = self._directory / profile
        self.inventory = None
        self.nextest = None

    def prepare(self, parts):
        """Cargo runs in every session, so the binaries always match the sources. Without a change, it takes seconds."""
        has_tests = any(part.kind == "tests" for part in parts)
        has_programs = any(part.is_optimized for part in parts)
        if has_tests or has_programs:
            self._run("scripts/install-deps", "test")
        if has_tests:
            self._archive_tests()
        if has_programs:
            self._copy_programs()

    def _run(self, *command):
        if self._supervisor.run(command) != 0:
            raise Error(f"the build failed: {' '.join(map(str, command))}")

    def _archive_tests(self):
        self._run("scripts/install-deps", "nextest")
        search_path = f"{self._root}/target/tools/nextest/bin:{os.environ['PATH']}"
        self.nextest = shutil.which("cargo-nextest", path=search_path)

        for command in BUILD_COMMANDS:
            self._run(*command)
        self.inventory = Inventory(self._root)
        self._stamps = {path: stamp(path) for path, _ in self.inventory.programs.values()}

        contents = str({str(test.binary.path): stamp(test.binary.path) for test in self.inventory.tests})
        marker = self._tests / "contents"
        if marker.exists() and marker.read_text() == contents:
            return

        shutil.rmtree(self._tests, ignore_errors=True)
        self._tests.mkdir(parents=True)
        archive = self._tests / "tests.tar.zst"
        self._run(self.nextest, "nextest", "archive", *SELECTION, "--zstd-level", "1", "--archive-file", archive)
        # Unpacks the archive once, instead of once for each part.
        unpack = ["--archive-file", archive, "--extract-to", self._tests, "--workspace-remap", self._root]
        self._run(self.nextest, "nextest", "list", *unpack, "--filterset", "none()")
        archive.unlink()
        marker.write_text(contents)

    def archive_options(self):
        """The options that make nextest use the unpacked archive."""
        target = self._tests / "target"
        return [
            *("--cargo-metadata", target / "nextest/cargo-metadata.json"),
            *("--binaries-metadata", target / "nextest/binaries-metadata.json"),
            *("--target-dir-remap", target),
            *("--workspace-remap", self._root),
        ]

    def replaced_programs(self, tests):
        """Tests start the programs of their own package from Cargo's directory. Returns those that were compiled again."""
        directories = {test.binary.directory for test in tests}
        programs = self.inventory.programs.values()
        return [path.name for path, directory in programs if directory in directories and stamp(path) != self._stamps[path]]

    def _copy_programs(self):
        if self._profile == RELEASE:
            self._run("make", "--no-print-directory", "release-tools", "sm-tls")
        else:
            self._run("scripts/build-console")
            self._run("scripts/with-progress", "cargo", "build", "--workspace", "--locked", "--bins", "--example", "dujiang-next")

        built = target_dir(self._root) / self._profile
        shutil.rmtree(self.programs, ignore_errors=True)
        (self.programs / "examples").mkdir(parents=True)
        for name in PROGRAMS:
            shutil.copy2(built / name, self.programs / name)
        if (built / SM_TLS).exists():
            shutil.copy2(built / SM_TLS, self.programs / SM_TLS)
        for name in LINKED_ENGINES:
            if (built / name).exists():
                (self.programs / name).symlink_to((built / name).resolve())
