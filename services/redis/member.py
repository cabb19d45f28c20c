"""The command and the status script of the redis class: `member.py start|status`.

The keys are in the platform's durable cache, which the sidecar serves at the member's port. A member of version 0.2 ran a
server of its own, so `start` moves the keys from that server's files into the cache.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time

OWN_FILES = "/volume/appendonlydir"
OWN_SOCKET = "/tmp/own.sock"
DATABASES = 16


class CommandError(Exception):
    """An error reply of a server."""


class Connection:
    def __init__(self, connection):
        self.stream = connection.makefile("rwb")

    def run(self, *commands):
        """Sends the commands as one pipeline, and returns their replies."""
        for command in commands:
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            self.stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        self.stream.flush()
        return [self.read() for _ in commands]

    def read(self):
        line = self.stream.readline()
        kind, text = line[:1], line[1:-2]
        if kind == b"$":
            return None if text == b"-1" else self.stream.read(int(text) + 2)[:-2]
        if kind == b"*":
            return [self.read() for _ in range(int(text))]
        if kind in (b"+", b":"):
            return text
        raise CommandError(text.decode(errors="replace") or "the connection was closed")


def connect_to_cache(timeout_s=None):
    cache = Connection(socket.create_connection((os.environ["MEMBER_ADDRESS"], 6379), timeout_s))
    cache.run(["AUTH", os.environ["CLUSTER_SECRET"]])
    return cache


def wait_for_own_server(process):
    while process.poll() is None:
        try:
            connection = socket.socket(socket.AF_UNIX)
            connection.connect(OWN_SOCKET)
            own = Connection(connection)
            own.run(["DBSIZE"])
            return own
        except (OSError, CommandError):
            time.sleep(0.1)
    sys.exit("the keys on the volume cannot be loaded; see the member's log")


def copy_keys(own, cache):
    for database in range(DATABASES):
        own.run(["SELECT", database])
        cache.run(["SELECT", database])
        cursor = None
        while cursor != b"0":
            [(cursor, keys)] = own.run(["SCAN", cursor or 0, "COUNT", 100])
            expiries = own.run(*(["PEXPIRETIME", key] for key in keys))
            values = own.run(*(["DUMP", key] for key in keys))
            entries = zip(keys, expiries, values)
            cache.run(*(["RESTORE", key, max(int(expiry), 0), value, "ABSTTL", "REPLACE"] for key, expiry, value in entries if value))


def move_own_keys():
    """Applications stay out until the rename, so an interrupted copy can start again."""
    server = shutil.which("valkey-server") or "redis-server"
    options = ["--port", "0", "--unixsocket", OWN_SOCKET, "--dir", "/volume", "--appendonly", "yes", "--save", ""]
    with subprocess.Popen([server, *options, "--databases", str(DATABASES + 1)]) as process:
        try:
            copy_keys(wait_for_own_server(process), connect_to_cache())
        except CommandError as error:
            sys.exit(f"the keys stay on the volume, because the cache refuses them; after OOM, raise memory_mib: {error}")
        finally:
            process.terminate()

    os.rename(OWN_FILES, f"{OWN_FILES}.moved")
    os.fsync(os.open("/volume", os.O_RDONLY))


def start():
    if os.path.exists(OWN_FILES):
        move_own_keys()
    signal.pause()


def status():
    reason = "The member is moving its keys into the cache." if os.path.exists(OWN_FILES) else ""
    try:
        # The reply to a write waits for the replicas. A full cache still allows this write, which changes nothing.
        connect_to_cache(timeout_s=4).run(["DEL", "dujiang:probe"])
    except (OSError, CommandError) as error:
        reason = f"The cache does not confirm a write: {error}"
    print(json.dumps({"ready": not reason, "reason": reason}))


if __name__ == "__main__":
    {"start": start, "status": status}[sys.argv[1]]()
