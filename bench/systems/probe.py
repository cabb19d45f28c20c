"""Write probe for Dujiang and Patroni: a few clients commit small writes, and the longest gap between commits is the outage."""

import bisect
import collections
import http.client
import json
import os
import socket
import threading
import time
import uuid

from ..cpu import CpuTimer

# Enough that one client stuck in a timeout does not hide that others are served again.
CLIENTS = 4
# Pause between two writes of a client: 4 clients make up to 100 writes per second together.
PAUSE_S = 0.04
# Pause after a failure.
RETRY_S = 0.02
# Longer than the gateway holds a request.
TIMEOUT_S = 12
# The writes that must succeed before and after an event, and the time for them, which is well above Patroni's TTL.
WRITES = 50
RECOVERY_TIMEOUT_S = 90
# Longer than a write takes, and shorter than the detection of any failure.
IN_FLIGHT_S = 0.5
# The log of a sample shows this many different errors.
ERRORS_SHOWN = 3


def sample_write_gap(connect, event, directory, event_kills=False):
    """The longest time in seconds between two commits while `event` runs and the system of `directory` recovers from it.

    If the event kills processes, the CPU time is counted from just after the event; see `CpuTimer`.
    """
    def cause_event():
        event()
        # Lets the writes in flight finish, so that they do not count as the recovery.
        time.sleep(IN_FLIGHT_S)

    with Probe(connect) as probe:
        probe.wait_for_writes(WRITES, RECOVERY_TIMEOUT_S)
        started_at = time.monotonic()
        if event_kills:
            cause_event()
        with CpuTimer(directory) as timer:
            if not event_kills:
                cause_event()
            probe.wait_for_writes(WRITES, RECOVERY_TIMEOUT_S)

    failures = probe.failures_since(started_at)
    for error, count in collections.Counter(failures).most_common(ERRORS_SHOWN):
        print(f"{count} writes failed with {error}", flush=True)

    return timer.sample(probe.longest_gap_s(started_at), 1, failed_requests=len(failures))


class Probe:
    """Clients in threads. `connect` makes a writer: an object with `write()` and `close()`."""

    def __init__(self, connect, clients=CLIENTS, pause_s=PAUSE_S):
        self._connect = connect
        self._pause_s = pause_s
        self._successes = []
        self._failures = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(clients)]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join(timeout=2 * TIMEOUT_S)

    def _run(self, number):
        writer = None
        while not self._stop.is_set():
            try:
                writer = writer or self._connect(number)
                writer.write()
                self._successes.append(time.monotonic())
                self._stop.wait(self._pause_s)
            except Exception as error:  # any driver error counts as a failed write
                self._failures.append((time.monotonic(), repr(error)))
                if writer:
                    writer.close()
                writer = None
                time.sleep(RETRY_S)

    def wait_for_writes(self, count, timeout_s, since=None):
        """Waits until that many writes have succeeded after `since` (time.monotonic), which is now by default."""
        goal = bisect.bisect(self._successes, since or time.monotonic()) + count
        deadline = time.monotonic() + timeout_s
        while len(self._successes) < goal:
            if time.monotonic() > deadline:
                last = self._failures[-1][1] if self._failures else "nothing"
                raise TimeoutError(f"no {count} writes within {timeout_s} s; the last failure was {last}")
            time.sleep(0.01)

    def longest_gap_s(self, since):
        """Longest time between two successes, of those that end after `since` (time.monotonic)."""
        times = sorted(self._successes)
        gaps = [after - before for before, after in zip(times, times[1:]) if after > since]
        return max(gaps, default=float("inf"))

    def failures_since(self, since):
        """The error of each write that failed after `since`."""
        return [error for at, error in self._failures if at > since]


class PostgresWriter:
    """Commits one row on whichever of the servers takes writes."""

    def __init__(self, hosts, port, user, password, database):
        # Imported here, because only the benchmarks install this driver, and `make test` imports this module.
        import psycopg2

        self._connection = psycopg2.connect(
            host=",".join(hosts),
            port=port,
            user=user,
            password=password,
            dbname=database,
            target_session_attrs="read-write",
            connect_timeout=2,
        )
        self._connection.autocommit = True
        self._socket = socket.socket(fileno=os.dup(self._connection.fileno()))

    def write(self):
        # libpq has no timeout for a query, and the kernel of a stopped server still acknowledges packets.
        timeout = threading.Timer(TIMEOUT_S, self._socket.shutdown, [socket.SHUT_RDWR])
        timeout.start()
        try:
            with self._connection.cursor() as cursor:
                cursor.execute("INSERT INTO probe DEFAULT VALUES")
        finally:
            timeout.cancel()

    def close(self):
        self._socket.close()
        self._connection.close()


class BankWriter:
    """Makes a deposit through a gateway; a new connection goes to the first gateway that takes it."""

    def __init__(self, gateways, account, tls, authorization):
        self._authorization = authorization
        self._account = account
        self._gateways = gateways
        self._tls = tls
        self._connect()

    def _connect(self):
        error = None
        for host, port in self._gateways:
            try:
                self._connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=self._tls)
                self._connection.connect()
                return
            except OSError as refused:
                error = refused
        raise error

    def write(self):
        # After `Connection: close`, http.client would try only the same address again.
        if self._connection.sock is None:
            self._connect()

        body = json.dumps({"amount": {"minor": 1, "currency": "CNY"}})
        headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4()), **self._authorization}
        self._connection.request("POST", f"/v1/accounts/{self._account}/deposits", body, headers)
        response = self._connection.getresponse()
        text = response.read()
        if response.status != 201:
            raise RuntimeError(f"{response.status} {text[:200]!r}")

    def close(self):
        self._connection.close()
