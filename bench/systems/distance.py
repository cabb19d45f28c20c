"""Emulates the round-trip times between data centers on the loopback interface of a private network namespace. Needs root.

The third octet of an address names the data center of a server, as in the example manifest. Every loopback client has the address
127.0.0.1, so a `net_cls` cgroup names its data center. Packets from a client to a server elsewhere wait for the whole round trip in a
netfilter queue; replies pass at once. A process that is not placed, such as a load generator, is next to every server.
"""

import contextlib
import ctypes
import itertools
import os
import pathlib
import socket
import statistics
import subprocess
import tempfile
import time

from .. import Unsupported

# The third octets of each data center's addresses. The control server is in the first.
OCTETS = {"chengdu-1": (11, 1), "chengdu-2": (12,), "guiyang-1": (21,)}
DATA_CENTERS = tuple(OCTETS)
# By queue number: within a region, and between regions.
ROUND_TRIPS_MS = (2, 30)
CLONE_NEWNET = 0x4000_0000
PINGS = 9


class Network:
    """Within the context, this thread's new sockets, threads and processes are in a network without a route to the outside."""

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            outside = stack.enter_context(open("/proc/thread-self/ns/net"))
            _libc("unshare", CLONE_NEWNET)
            stack.callback(_libc, "setns", outside.fileno(), CLONE_NEWNET)
            _run("ip", "link", "set", "lo", "up")

            directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
            self._mount_cgroups(directory / "net_cls", stack)
            self._start_delay(directory / "delay", stack)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _mount_cgroups(self, path, stack):
        self._cgroups = path
        path.mkdir()
        _run("mount", "-t", "cgroup", "-o", "net_cls,net_prio", "cgroup", path)
        stack.callback(_run, "umount", path)
        stack.callback(self._remove_cgroups)
        for dc in DATA_CENTERS:
            self._cgroup(dc).mkdir(exist_ok=True)
            (self._cgroup(dc) / "net_cls.classid").write_text(str(_class_id(dc)))

    def _remove_cgroups(self):
        for dc in DATA_CENTERS:
            with contextlib.suppress(OSError):  # Another benchmark uses it.
                self._cgroup(dc).rmdir()

    def _cgroup(self, dc):
        return self._cgroups / f"dujiang-bench-{dc}" if dc else self._cgroups

    def _start_delay(self, program, stack):
        _run("cc", "-O2", "-o", program, pathlib.Path(__file__).with_name("delay.c"))
        delay = stack.enter_context(subprocess.Popen([program, *(str(1000 * ms) for ms in ROUND_TRIPS_MS)], stdout=subprocess.PIPE))
        stack.callback(delay.kill)
        if not delay.stdout.readline():
            raise Unsupported("cannot delay packets: the kernel needs CONFIG_NETFILTER_NETLINK_QUEUE")

        # Packets must be on time while the CPUs are saturated.
        try:
            os.sched_setscheduler(delay.pid, os.SCHED_FIFO, os.sched_param(1))
        except PermissionError:
            os.setpriority(os.PRIO_PROCESS, delay.pid, -20)

    def place(self, pid, dc):
        """Puts a process into a data center, with its open connections and future children. `None` takes it out."""
        (self._cgroup(dc) / "cgroup.procs").write_text(str(pid))

    def place_all(self, directories):
        """Places each process by the first key of `directories` that its working directory, arguments or environment contain."""
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                text = os.readlink(process / "cwd") + "".join((process / name).read_text(errors="replace") for name in ("cmdline", "environ"))
                if dc := next((dc for directory, dc in directories.items() if str(directory) in text), None):
                    self.place(process.name, dc)

    @contextlib.contextmanager
    def distance(self):
        """Delays packets within the context, also those of open connections."""
        rules = []
        for client, server in itertools.permutations(DATA_CENTERS, 2):
            rules += [f"-A OUTPUT -s 127.0.0.1 -d 127.0.{octet}.0/255.0.255.0 -m cgroup --cgroup {_class_id(client)} "
                      f"-j MARK --set-mark {_queue(client, server) + 1}" for octet in OCTETS[server]]
        # On output, a waiting packet would count against its socket, and TCP would hold back the next ones.
        rules += [f"-A INPUT -m mark --mark {queue + 1} -j NFQUEUE --queue-num {queue}" for queue in range(len(ROUND_TRIPS_MS))]

        _run("iptables-restore", "--noflush", stdin="\n".join(["*mangle", *rules, "COMMIT", ""]))
        try:
            yield
        finally:
            _run("iptables", "-t", "mangle", "--flush")

    def check_distance(self):
        """Raises RuntimeError unless a TCP handshake from the first data center to each other one takes the whole round trip."""
        first, *others = DATA_CENTERS
        self.place(os.getpid(), first)
        try:
            for dc in others:
                measured_ms = _handshake_ms(f"127.90.{OCTETS[dc][0]}.1")
                if measured_ms < ROUND_TRIPS_MS[_queue(first, dc)]:
                    raise RuntimeError(f"packets to {dc} are not delayed: a round trip takes {measured_ms} ms")
        finally:
            self.place(os.getpid(), None)


def _handshake_ms(host):
    samples = []
    with socket.create_server((host, 0)) as server:
        for _ in range(PINGS):
            with socket.socket() as client:
                client.settimeout(5)
                started_at = time.monotonic()
                client.connect(server.getsockname())
                samples.append(1000 * (time.monotonic() - started_at))
    return round(statistics.median(samples), 2)


def _class_id(dc):
    return OCTETS[dc][0]


def _queue(client, server):
    return int(client.split("-")[0] != server.split("-")[0])


def _run(*command, stdin=None):
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def _libc(name, *args):
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*args) != 0:
        raise OSError(ctypes.get_errno(), f"{name} failed; run the benchmark as root")
