"""The control plane's API and its console, as a user's program and a user's browser call them."""

import contextlib
import json
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from . import wait_until
from .dujiang import NET, Dujiang

API_URL = f"https://{NET}.1.1:7000"
CONSOLE_URL = f"http://{NET}.1.1:7080"
OPERATION_S_MAX = 600
POLL_S = 0.05

# The name of a step in console.mjs, and its parameters.
Step = Sequence[str]


class Api:
    """Calls the API with the local operator's certificate."""

    def __init__(self, platform: Dujiang) -> None:
        self._tls = ssl.create_default_context(cafile=platform.data / "ca.pem")
        self._tls.load_cert_chain(platform.data / "operator.pem")

    def call(self, path: str, body: object = None) -> Any:
        request = urllib.request.Request(API_URL + path, json.dumps(body).encode() if body else None, {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, context=self._tls) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise RuntimeError(f"{path}: {error.read().decode()}") from error

    def operate(self, workflow: str, **params: object) -> None:
        """Starts an operation, and waits until the operation has succeeded."""
        name = self.call("/v1/operations", {"type": workflow, "params": params})["metadata"]["name"]

        def has_succeeded() -> bool:
            status = self.call(f"/v1/operations/{name}")["status"]
            if status["state"] not in ("pending", "running", "succeeded"):
                raise RuntimeError(f"{name} has ended: {status}")
            return status["state"] == "succeeded"

        wait_until(f"{name} has succeeded", has_succeeded, OPERATION_S_MAX, POLL_S)


@contextlib.contextmanager
def console(platform: Dujiang) -> Iterator[Callable[..., float]]:
    """Signs in with Chromium. Yields a function that performs its steps, and returns the seconds that the last two steps took."""
    password = json.loads(platform.run("user", "reset", "admin", "-o", "json"))["one_time_password"]
    command = ["node", str(Path(__file__).with_name("console.mjs")), CONSOLE_URL, password, str(platform.directory / "browser")]

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as browser:

        def perform(*steps: Step) -> float:
            assert browser.stdin and browser.stdout
            print(json.dumps(steps), file=browser.stdin, flush=True)
            if seconds := browser.stdout.readline():
                return float(seconds)
            raise RuntimeError(f"the browser has failed at {steps}")

        yield perform
