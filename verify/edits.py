"""Finds the source files that were edited while a command ran, even if the edits have been undone since.

A file's change time reveals a write. It does not reveal a file that has come and gone, as after `git switch other && git switch -`,
or a directory that was replaced and put back. The kernel reports these new directory entries through inotify(7).
"""

import contextlib
import ctypes
import os
import struct
import subprocess

from . import Error
from .sources import GENERATED, Snapshot

# From <sys/inotify.h>.
IN_MOVED_FROM = 0x40
IN_MOVED_TO = 0x80
IN_CREATE = 0x100
IN_Q_OVERFLOW = 0x4000
IN_ISDIR = 0x40000000
# The watch descriptor, the mask, the cookie that pairs the two events of a rename, and the length of the name that follows.
EVENT = struct.Struct("iIII")
# Without this file, scripts/build-console builds the console again.
CONSOLE_STAMP = "console/node_modules/.built-from"


class Edits:
    """A context manager that observes the work tree. `before` is the snapshot at the entry.

    After the exit, `paths` is the set of paths that were written, created or removed. The path of a directory ends with a slash.
    """

    def __init__(self, root, catalog):
        self._root = root
        self._catalog = catalog

    def __enter__(self):
        self._inotify = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)

        mask = IN_CREATE | IN_MOVED_FROM | IN_MOVED_TO
        self._directories = {
            call("inotify_add_watch", self._inotify, os.fsencode(self._root / directory), mask): directory
            for directory in source_directories(self._root)
        }

        self.before = Snapshot(self._root, self._catalog)
        return self

    def __exit__(self, *_):
        try:
            self.paths = self.before.rewritten()
            self.paths |= not_ignored(self._root, self._new_entries()) - GENERATED
        finally:
            os.close(self._inotify)

    def affecting(self, part):
        """The edited paths that the part or its build may have read."""
        # A new directory may have contained any file.
        directories = {path for path in self.paths if path.endswith("/")}
        return sorted(directories | self.before.read_by(part, self.paths))

    def _new_entries(self):
        events = list(read_events(self._inotify))
        if any(mask & IN_Q_OVERFLOW for _, mask, _, _ in events):
            # The kernel has dropped events, so any directory may have had new entries.
            return set(self._directories.values()) - {""}

        paths = set()
        old_paths = {}
        for watch, mask, cookie, name in events:
            path = os.path.join(self._directories[watch], name) + ("/" if mask & IN_ISDIR else "")
            if mask & IN_MOVED_FROM:
                old_paths[watch, cookie] = path
            elif mask & (IN_CREATE | IN_MOVED_TO):
                # Editors and `sed -i` write a temporary file, and rename it over the source file. Only the source file counts.
                if (watch, cookie) in old_paths and not_ignored(self._root, {path}):
                    paths.discard(old_paths[watch, cookie])
                paths.add(path)
        return paths


class BuildEdits(Edits):
    """Observes a build. The outputs may contain an edit that is gone, so the next build must compile the edited files again."""

    def __exit__(self, *_):
        super().__exit__()

        # Cargo compares modification times, and `mv` restores the old time together with the old contents.
        for path in map(self._root.joinpath, self.paths):
            for file in [path, *path.rglob("*")]:
                with contextlib.suppress(FileNotFoundError):
                    os.utime(file)

        # scripts/build-console compares contents, as they were at the start of its last build.
        if self.paths:
            (self._root / CONSOLE_STAMP).unlink(missing_ok=True)


def source_directories(root):
    """Yields each directory that Git does not ignore, with a slash at its end. The root is the empty string."""
    level = {""}
    while level:
        yield from level
        entries = [(parent, entry) for parent in level for entry in os.scandir(root / parent) if entry.name != ".git"]
        level = not_ignored(root, {f"{parent}{entry.name}/" for parent, entry in entries if entry.is_dir(follow_symlinks=False)})


def call(function, *arguments):
    result = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        reason = os.strerror(ctypes.get_errno())
        raise Error(f"cannot watch the sources: {function}: {reason}; check the limits in /proc/sys/fs/inotify")
    return result


def read_events(inotify):
    """Yields the watch descriptor, mask, cookie and file name of each queued event."""
    with contextlib.suppress(BlockingIOError):
        while data := os.read(inotify, 1 << 16):
            while data:
                watch, mask, cookie, length = EVENT.unpack_from(data)
                end = EVENT.size + length
                yield watch, mask, cookie, os.fsdecode(data[EVENT.size : end].rstrip(b"\0"))
                data = data[end:]


def not_ignored(root, paths):
    """The paths that Git does not ignore. If Git fails, the paths that it has not judged remain in the result."""
    if not paths:
        return paths

    command = ["git", "check-ignore", "-z", "--stdin"]
    result = subprocess.run(command, cwd=root, input=os.fsencode("\0".join(paths)), capture_output=True)
    return paths - set(os.fsdecode(result.stdout).split("\0"))
