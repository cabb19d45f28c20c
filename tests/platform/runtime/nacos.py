"""Compares the sidecar's answers to the official Nacos clients with the answers of r-nacos, an independent server."""

import contextlib
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import cluster
from applications import PROGRAMS, Application, stock
from cluster import dujiang, run, wait_for

RNACOS = Path(__file__).resolve().parents[3] / "target/tools/rnacos/bin/rnacos"
RNACOS_STARTS_MAX = 5
CLIENT_VERSIONS = ["2.5.1", "3.0.3", "3.2.1"]
ENCODING = ["-Dfile.encoding=UTF-8", "-Dstdout.encoding=UTF-8"]
# The intended differences: what the independent server permits, with a part of the sidecar's refusal.
REFUSALS = {"publish configuration": "false", "register as another application": "cannot register as stock"}


def transcript(pid, libraries, change):
    """Runs Transcript.java in the network namespace of a process. `change` sets the document to a text, or removes the document."""
    results = {}
    with tempfile.TemporaryDirectory() as home:
        java = ["java", "-XX:TieredStopAtLevel=1", *ENCODING, f"-Duser.home={home}", "-cp", f"{libraries}/*"]
        command = ["nsenter", "--net", f"--target={pid}", *java, PROGRAMS / "nacos/Transcript.java"]

        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as client:
            for line in map(str.strip, client.stdout):
                if line.startswith("!"):
                    change(line.partition(" ")[2])
                    print(file=client.stdin, flush=True)
                elif " = " in line:
                    results.update([line.split(" = ", 1)])

    assert client.returncode == 0, results
    return results


def change_on_platform(text):
    if not text:
        dujiang("config", "document", "remove", "teller", "teller.yaml")
        return

    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_text(text)
        dujiang("config", "document", "set", "teller", file.name, "--data-id", "teller.yaml")


@contextlib.contextmanager
def rnacos_process():
    """Runs an empty r-nacos in its own network namespace. Yields the process ID."""
    with tempfile.TemporaryDirectory() as directory:
        # The instance of `stock` sends no heartbeats.
        timeouts = {f"RNACOS_NAMING_{name}_TIMEOUT_SECOND": "3600" for name in ["HEALTH", "INSTANCE"]}
        variables = {**os.environ, **timeouts, "RNACOS_DATA_DIR": directory, "RUST_LOG": "error"}
        command = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$0"', RNACOS]

        with subprocess.Popen(command, cwd=directory, env=variables, stdout=subprocess.DEVNULL) as server:
            try:
                wait_for("r-nacos to start", lambda: Path(f"/proc/{server.pid}/exe").resolve() == RNACOS.resolve())
                yield server.pid
            finally:
                server.kill()


def request(pid, method, path, **fields):
    """Calls the HTTP API of the r-nacos with this process ID, and returns the response's body. Raises AssertionError if the call fails."""
    options = [word for name, value in fields.items() for word in ("--data-urlencode", f"{name}={value}")]
    url = f"http://127.0.0.1:8848/nacos/v1/{path}"
    return run("nsenter", "--net", f"--target={pid}", "curl", "-sSfG", "-X", method, *options, url)


def stores_documents(pid):
    """Waits until r-nacos acknowledges a document, and returns whether that document can be read."""
    document = {"dataId": "ready", "group": "test"}
    wait_for("r-nacos to accept writes", lambda: request(pid, "POST", "cs/configs", **document, content="1"))

    try:
        return request(pid, "GET", "cs/configs", **document) == "1"
    except AssertionError:
        return False


@contextlib.contextmanager
def independent_server(stock_port):
    """Runs r-nacos with one instance of `stock`. Yields the process ID and a `change` function.

    On a busy machine, r-nacos 0.8.8 can apply its first Raft entry before its state machine is initialized. The state machine then
    panics, and the server acknowledges documents without storing them. Such a server is replaced before any client uses it.
    """

    def change(text):
        request(pid, "POST" if text else "DELETE", "cs/configs", dataId="teller.yaml", group="DEFAULT_GROUP", content=text)

    for _ in range(RNACOS_STARTS_MAX):
        with rnacos_process() as pid:
            if stores_documents(pid):
                request(pid, "POST", "ns/instance", serviceName="stock", ip="127.0.0.1", port=stock_port)
                yield pid, change
                return

    raise AssertionError(f"r-nacos stored no document in {RNACOS_STARTS_MAX} starts; its errors are above")


class Nacos(unittest.TestCase):
    maxDiff = None

    def test_official_clients_get_the_answers_of_an_independent_server(self):
        stock()
        teller = Application("teller", services=["stock"]).start()
        stock_port = teller.describe()["env"]["SERVICE_STOCK_ADDRESS"].partition(":")[2]

        def is_teller(directory, arguments):
            return arguments[0] == "/usr/bin/python3" and f"OTEL_SERVICE_NAME={teller.id}\0" in (directory / "environ").read_text()

        [process] = wait_for("one instance of teller", lambda: cluster.find_processes(is_teller), lambda found: len(found) == 1)

        for version in CLIENT_VERSIONS:
            with self.subTest(version), tempfile.TemporaryDirectory() as libraries:
                properties = [f"-Dnacos.version={version}", f"-DoutputDirectory={libraries}"]
                run("mvn", "--quiet", "--file", PROGRAMS / "nacos/pom.xml", "dependency:copy-dependencies", *properties)

                ours = transcript(process.name, libraries, change_on_platform)
                with independent_server(stock_port) as (pid, change):
                    theirs = transcript(pid, libraries, change)

                for name, refusal in REFUSALS.items():
                    self.assertEqual(theirs.pop(name), "true")
                    self.assertIn(refusal, ours.pop(name))
                self.assertEqual(ours, theirs)
                self.assertNotIn("no push", ours.values())
