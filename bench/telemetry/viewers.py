"""Measures the control server's CPU usage with and without open consoles.

Each viewer follows two event streams and polls alerts every 10 s. One in five has a unit page open, which also polls three
charts every 10 s and logs every 5 s.
"""

import asyncio
import contextlib
import json
import os
import statistics
import time
import urllib.parse
import urllib.request
from pathlib import Path

from dujiang import Dujiang

VIEWERS, UNIT_VIEWERS = 50, 10
PASSWORD = "for as long as this takes"
STREAMS = ("/v1/status/watch", "/v1/watch?kinds=datacenters,applications,operations")
ALERTS = "/api/v1/rules?type=alert"
LOGS = "/v1/logs?unit=unit-1&level=info&limit=10"
# The queries of the console's unit page.
CHARTS = ('sum(rate(dujiang_gateway_requests_total{unit="unit-1"}[1m]))',
          'histogram_quantile(0.99, sum by (le) (rate(dujiang_gateway_request_duration_seconds_bucket{unit="unit-1"}[5m])))',
          'max by (replica) (dujiang_control_replication_lag_seconds{unit="unit-1"})')
LAST_S, STEP_S = 1800, 10
# Time for the initial requests to complete.
SETTLING_S = 5


def measure(rounds, seconds):
    """CPU percent of the control server in each round, without and with viewers."""
    with Dujiang() as ours:
        ours.up()
        ours.wait_healthy()
        # A rate needs two samples.
        time.sleep(3 * STEP_S)
        # The initial user only administers users and cannot read logs.
        operator = json.loads(ours.run("user", "create", "zhang", "--role", "operator", "-o", "json"))
        url, cookie = sign_in(ours.summary["console"][0], operator)
        control = [pid for kind, pid in ours.processes() if kind == "control"]
        found = {"without": [], "with": []}
        for _ in range(rounds):
            found["without"].append(asyncio.run(spent(control, seconds)))
            found["with"].append(asyncio.run(spent(control, seconds, Page(url, cookie))))
    return {**found, "viewers": VIEWERS}


def sign_in(url, user):
    """Replaces a new user's one-time password and signs in. Returns the console URL and a session cookie."""
    sign = {"user": user["name"], "password": user["one_time_password"]}
    cookie, csrf = begun = session(url, "", sign)
    session(url, "/password", {"old": sign["password"], "new": PASSWORD}, *begun)
    return url, session(url, "", {**sign, "password": PASSWORD})[0]


def session(url, path, body, cookie="", csrf=""):
    """Returns the session cookie and the CSRF token."""
    headers = {"Content-Type": "application/json", "Cookie": cookie, "X-Csrf-Token": csrf}
    with urllib.request.urlopen(urllib.request.Request(f"{url}/v1/session{path}", json.dumps(body).encode(), headers), timeout=30) as response:
        payload = response.read()
        return response.headers.get("Set-Cookie", "").split(";")[0], json.loads(payload)["csrf"] if payload else ""


async def spent(pids, seconds, page=None):
    """CPU percent of the processes, optionally while `page` generates requests."""
    async with asyncio.TaskGroup() as group:
        viewers = [group.create_task(one) for one in page.viewers()] if page else []
        await asyncio.sleep(SETTLING_S)
        before, started_at = ticks(pids), time.monotonic()
        stats = page.statuses if page else 0
        await asyncio.sleep(seconds)
        percent = 100 * (ticks(pids) - before) / os.sysconf("SC_CLK_TCK") / (time.monotonic() - started_at)
        if page and page.statuses - stats < 0.8 * VIEWERS * seconds:
            raise RuntimeError(f"viewers saw {page.statuses - stats} statuses in {seconds} s")
        for viewer in viewers:
            viewer.cancel()
    return percent


def ticks(pids):
    fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids]
    return sum(int(stat[11]) + int(stat[12]) for stat in fields)


class Page:
    """Sends the requests of browsers that have the console open."""

    def __init__(self, url, cookie):
        self._address, self._cookie = urllib.parse.urlsplit(url), cookie
        self.statuses = 0

    def viewers(self):
        for number in range(VIEWERS):
            yield from map(self._stream, STREAMS)
            yield self._poll(10, number, lambda: [ALERTS])
            if number < UNIT_VIEWERS:
                yield self._poll(10, number, charts)
                yield self._poll(5, number, lambda: [LOGS])

    async def _stream(self, path):
        async with self._connection() as (reader, writer):
            self._send(writer, path)
            await head(reader, path)
            while line := await reader.readline():
                self.statuses += line.startswith(b"event: status")
        raise ConnectionError(f"{path} has ended")

    async def _poll(self, every, number, paths):
        # Stagger the viewers.
        await asyncio.sleep(every * number / VIEWERS)
        async with self._connection() as (reader, writer):
            while True:
                for path in paths():
                    self._send(writer, path)
                    await read_response(reader, path)
                await asyncio.sleep(every)

    @contextlib.asynccontextmanager
    async def _connection(self):
        reader, writer = await asyncio.open_connection(self._address.hostname, self._address.port, limit=1 << 24)
        try:
            yield reader, writer
        finally:
            writer.close()

    def _send(self, writer, path):
        writer.write(f"GET {path} HTTP/1.1\r\nHost: {self._address.netloc}\r\nCookie: {self._cookie}\r\nAccept-Encoding: gzip\r\n\r\n".encode())


def charts():
    now = time.time()
    times = {"start": now - LAST_S, "end": now, "step": STEP_S}
    return [f"/api/v1/query_range?{urllib.parse.urlencode({'query': query, **times})}" for query in CHARTS]


async def head(reader, path):
    """Reads response headers and requires status 200."""
    status, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
    if " 200 " not in status:
        raise ConnectionError(f"{path}: {status}")
    return dict(line.split(": ", 1) for line in lines)


async def read_response(reader, path):
    """Reads a complete response."""
    headers = await head(reader, path)
    if "content-length" in headers:
        await reader.readexactly(int(headers["content-length"]))
        return
    while size := int(await reader.readline(), 16):
        await reader.readexactly(size + 2)
    await reader.readline()
