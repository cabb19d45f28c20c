"""Clients of the gateways. They connect to a data center's address and verify its certificate for the hostname."""

import asyncio
import contextlib
import http.client
import itertools
import json
import socket
import ssl
import threading
from typing import NamedTuple

import grpc
import websockets

from cluster import DATA, DATA_CENTERS, HOME, host_address, run, wait_for

PORT = 8080
CA = DATA / "ca.pem"
TLS = ssl.create_default_context(cafile=CA)
REQUEST_TIMEOUT = 90
LOAD_INTERVAL = 0.05


class Response(NamedTuple):
    status: int
    body: str
    headers: http.client.HTTPMessage = None

    def json(self):
        if self.status != 200:
            raise AssertionError(f"the response has status {self.status}: {self.body}")
        return json.loads(self.body)

    def problem(self):
        """The status and the error code, or the body if it has none."""
        with contextlib.suppress(ValueError, KeyError):
            return self.status, json.loads(self.body)["code"]
        return self.status, self.body


class Client:
    """Requests one hostname, by default at the gateway of `dc`."""

    def __init__(self, hostname, dc=HOME):
        self.hostname, self.dc = hostname, dc

    def via(self, dc):
        return Client(self.hostname, dc)

    def connect(self):
        connection = http.client.HTTPConnection(self.hostname, PORT)
        stream = socket.create_connection((host_address(self.dc), PORT), REQUEST_TIMEOUT)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sock = TLS.wrap_socket(stream, server_hostname=self.hostname)
        return connection

    @contextlib.contextmanager
    def open(self, path, body=None, headers=None, method=None):
        """By default, sends a GET, or a POST if there is a body. Gateways do not retry a POST, so no failure is concealed."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method or ("GET" if body is None else "POST"), path, body, headers or {})
            yield connection.getresponse()

    def request(self, path, body=None, headers=None, method=None):
        with self.open(path, body, headers, method) as response:
            return Response(response.status, response.read().decode(), response.headers)

    def describe(self):
        return self.request("/").json()

    def invoke(self, action, headers=None, **arguments):
        return self.request(f"/{action}", json.dumps(arguments).encode(), headers).json()

    def sql(self, *statements, **options):
        """A statement is a string, or a list of a string and its parameters."""
        result = self.invoke("sql", statements=statements, **options)
        if "error" in result:
            raise AssertionError(f"{statements} failed: {result}")
        return result["rows"]

    def cache(self, *commands, **options):
        """A command is a string of words."""
        result = self.invoke("cache", commands=[command.split() for command in commands], **options)
        if "error" in result:
            raise AssertionError(f"{commands} failed: {result}")
        return result["reply"]

    def call(self, **arguments):
        """Makes the application call a service."""
        return Response(**self.invoke("call", **arguments))

    def curl_http2(self, path, *options):
        """Returns the negotiated HTTP version and the response."""
        common = ["-q", "-sS", "--http2", "--path-as-is", "--noproxy", "*", "--cacert", CA, "-w", "\n%{http_version} %{http_code}"]
        resolve = ["--resolve", f"{self.hostname}:{PORT}:{host_address(self.dc)}"]
        body, _, trailer = run("curl", *common, *resolve, *options, f"https://{self.hostname}:{PORT}{path}").rpartition("\n")
        version, status = trailer.split()
        return version, Response(int(status), body)

    def websocket_echo(self, messages):
        """Sends each message after the response to the previous one. Returns the responses and the close code."""

        async def exchange():
            url, responses = f"wss://{self.hostname}:{PORT}/socket", []
            async with websockets.connect(url, host=host_address(self.dc), port=PORT, ssl=TLS, server_hostname=self.hostname) as connection:
                for message in messages:
                    await connection.send(message)
                    responses.append(await connection.recv())
            return responses, connection.close_code

        return asyncio.run(asyncio.wait_for(exchange(), REQUEST_TIMEOUT))

    def grpc_channel(self):
        options = {"grpc.ssl_target_name_override": self.hostname, "grpc.default_authority": self.hostname, "grpc.enable_http_proxy": 0}
        return grpc.secure_channel(f"{host_address(self.dc)}:{PORT}", grpc.ssl_channel_credentials(CA.read_bytes()), list(options.items()))


class Load(threading.Thread):
    """Calls `send(dc)` for one data center after another during a `with` block, which fails if any call does."""

    def __init__(self, send, interval=LOAD_INTERVAL, rounds=2):
        """Each data center also gets `rounds` calls before the block, and as many after it."""
        super().__init__(daemon=True)
        self.interval = interval
        self.rounds = rounds
        self.send, self.count, self.failures, self.stopping = send, 0, [], threading.Event()

    def run(self):
        for dc in itertools.cycle(DATA_CENTERS):
            if self.stopping.wait(self.interval):
                return
            try:
                self.send(dc)
            except Exception as error:
                self.failures.append(f"via {dc}: {error!r}")
            self.count += 1

    def wait_for_requests(self, count=None):
        count = count or self.rounds * len(DATA_CENTERS)
        target = self.count + count
        wait_for(f"{count} more requests", lambda: self.count >= target)

    def __enter__(self):
        self.start()
        self.wait_for_requests()
        return self

    def __exit__(self, error_type, *_):
        try:
            if not error_type:
                self.wait_for_requests()
        finally:
            self.stopping.set()
            self.join()
        if self.failures and not error_type:
            raise AssertionError(f"{len(self.failures)} of {self.count} requests failed: {self.failures[:5]}")
