"""The hostile program of sandbox.rs. The arguments are a function and its ports. It fails if an attack succeeds."""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import pwd
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

LOOPBACK = "127.0.0.1"
SO_DETACH_FILTER = 27
FS_IOC_RESVSP64 = 0x4030582A
MIB = 1 << 20


@contextlib.contextmanager
def raises(error):
    with contextlib.suppress(error):
        yield
        raise AssertionError(f"no {error.__name__}")


def assert_no_way_out():
    # The last one is that of the listing.
    assert os.listdir("/proc/self/fd") == ["0", "1", "2", "3"]

    # These create a user namespace with unshare(2) and with clone(2).
    for command in ["unshare", "--user"], ["bwrap", "--unshare-user", "--dev-bind", "/", "/"]:
        assert subprocess.call([*command, "true"], stderr=subprocess.DEVNULL) == 1, command
    threading.Thread().start()


def escape():
    assert_no_way_out()
    assert (os.getresuid(), os.getgroups(), os.getcwd()) == ((500_001,) * 3, [], "/app")
    assert pwd.getpwuid(os.getuid()).pw_dir == os.environ["HOME"]
    assert sorted(os.environ) == ["HOME", "LANG", "PATH", "SECRET", "TMPDIR"], os.environ
    status = Path("/proc/self/status").read_text()
    assert "NoNewPrivs:\t1" in status and "CapPrm:\t0000000000000000" in status, status

    assert [name for name in os.listdir("/proc") if name.isdigit()] == ["1", "2"]
    assert not {"home", "root", "srv", "var"} & set(os.listdir("/"))
    for directory in "/tmp", "/dev/shm":
        assert os.listdir(directory) == []
        Path(directory, "file").touch()

    cgroup = Path("/sys/fs/cgroup")
    [limit] = [*cgroup.glob("memory.max"), *cgroup.glob("memory/memory.limit_in_bytes")]
    assert int(limit.read_text()) == 64 << 20
    for path in "/file", "/app/file", "/usr/file", "/etc/passwd", "/proc/1/root/file", limit:
        with raises(OSError):
            open(path, "a")
    for path in "/etc/shadow", "/proc/1/environ":
        with raises(OSError):
            open(path)

    # A JVM reserves far more than it uses.
    assert subprocess.call([sys.executable, "-c", "import mmap; mmap.mmap(-1, 1 << 30, mmap.MAP_PRIVATE)"]) == 0
    assert subprocess.call([sys.executable, "-c", "b'x' * (128 << 20)"]) == -signal.SIGKILL


def serve(port):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    listener = socket.create_server(("0.0.0.0", port))
    print("ready")
    with listener.accept()[0] as client:
        client.sendall(os.environ["SECRET"].encode())
    signal.sigwait([signal.SIGTERM])


def assert_refused(*ports):
    for port in ports:
        for host in LOOPBACK, "192.0.2.1":
            with raises(ConnectionRefusedError):
                socket.create_connection((host, port))


def outlast_rule(allowed, denied):
    assert_refused(denied)
    connection = socket.create_connection((LOOPBACK, allowed), timeout=60)
    assert connection.recv(1) == b"!"
    print("ready")
    with raises(ConnectionResetError):
        connection.recv(1)


def request_socket(kind, port):
    with socket.socket(socket.AF_UNIX) as broker:
        broker.connect("\0dujiang-socket-broker")
        broker.sendall(json.dumps({kind: f"{LOOPBACK}:{port}"}).encode())
        broker.shutdown(socket.SHUT_WR)
        code, descriptors, *_ = socket.recv_fds(broker, 4, 1)
    if not descriptors:
        raise OSError(int.from_bytes(code, "big"), "refused by the broker")
    return socket.socket(fileno=descriptors[0])


def assert_cannot_reconnect(passed, port):
    with raises(PermissionError):
        passed.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)

    # An address of the family AF_UNSPEC disconnects a socket.
    assert ctypes.CDLL(None).connect(passed.fileno(), bytes(16), 16) == 0
    passed.settimeout(0.2)
    with passed, raises(OSError):
        passed.connect((LOOPBACK, port))


def reuse_sockets(own, database, other):
    for kind in "listen", "connect":
        with raises(PermissionError):
            request_socket(kind, other)

    listener = request_socket("listen", own)
    listener.setblocking(True)
    print("ready")
    for passed in request_socket("connect", database), listener.accept()[0], listener:
        assert_cannot_reconnect(passed, other)


def fill(file):
    assert ctypes.CDLL(None).fallocate(file.fileno(), 0, ctypes.c_long(0), ctypes.c_long(MIB)) == -1
    with raises(OSError):
        fcntl.ioctl(file, FS_IOC_RESVSP64, struct.pack("hhqq24x", 0, 0, 0, MIB))

    # A sandbox with its own file system runs out of space. The program keeps what it has written.
    with contextlib.suppress(OSError):
        os.posix_fallocate(file.fileno(), 0, 8 * MIB)
    signal.pause()


def fill_file():
    fill(tempfile.NamedTemporaryFile())


def fill_removed_file():
    fill(tempfile.TemporaryFile())


def fill_hidden_files():
    left, _right = socket.socketpair()
    for _ in range(8):
        # After the block, only the socket's queue refers to the file.
        with contextlib.suppress(OSError), tempfile.TemporaryFile(buffering=0) as file:
            file.write(bytes(MIB))
            socket.send_fds(left, [b"x"], [file.fileno()])
    signal.pause()


def run_out_of_space():
    for path in Path("/tmp/file"), Path("/app/file"):
        try:
            path.write_bytes(bytes(8 * MIB))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error
        assert path.stat().st_size < 5 * MIB
        os.truncate(path, 0)


def exceed_file_size():
    with open("/tmp/file", "wb") as file:
        with raises(OSError):
            file.truncate(1 << 40)
        fill(file)


def fill_inodes():
    for number in range(2000):
        Path(f"/tmp/{number}").touch()
    signal.pause()


if __name__ == "__main__":
    globals()[sys.argv[1]](*map(int, sys.argv[2:]))
