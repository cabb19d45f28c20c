"""The oracles for the database endpoint: a plain PostgreSQL server, and the test suite of the asyncpg driver."""

import contextlib
import hashlib
import io
import json
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit

import psycopg

ASYNCPG_VERSION = "0.30.0"
ASYNCPG_URL = "https://files.pythonhosted.org/packages/2f/4c/7c991e080e106d854809030d8584e15b2e996e26f16aee6d757e387bc17d/asyncpg-0.30.0.tar.gz"
ASYNCPG_SHA256 = "c551e9928ab6707602f44811817f82ba3c446e018bfe1d3abecc8ba5f3eac851"
RUNNER = Path(__file__).resolve().parent / "programs/asyncpg_runner.py"
TIMEOUT = 600

OPTIONS = {"locale": "zh-CN", "extensions": ["pg_trgm"], "roles": ["clerk"]}
# What an administrator would do for an application with these options.
PROVISIONING = [
    "CREATE ROLE app LOGIN",
    "CREATE ROLE clerk ROLE app",
    "CREATE DATABASE app OWNER app TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'zh-CN'",
    "ALTER DATABASE app SET statement_timeout = '6h'",
]


@contextlib.contextmanager
def plain_postgres():
    """Runs the newest installed server with its default settings. Yields the URLs of an application and of the superuser."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    user = "postgres" if os.geteuid() == 0 else None
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    with tempfile.TemporaryDirectory(prefix="dujiang-plain-") as directory:
        if user:
            shutil.chown(directory, user)

        def run(program, *args):
            command = [programs / program, "-D", "data", *args]
            subprocess.run(command, user=user, cwd=directory, env={"TZ": "UTC"}, check=True, stdout=subprocess.DEVNULL)

        run("initdb", "--no-sync", "--username=postgres", "--auth=trust", "--locale=C.UTF-8")
        run("pg_ctl", "start", "--log=log", "-o", f"-F -h 127.0.0.1 -p {port} -k ''")
        try:
            application, superuser = (f"postgresql://{name}:unused@127.0.0.1:{port}/{name}" for name in ["app", "postgres"])
            for statement in PROVISIONING:
                execute(superuser, statement)
            execute(application, "CREATE EXTENSION pg_trgm")
            yield application, superuser
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


def execute(url, sql):
    """Runs statements in a new session, and returns the rows of the first, if it has any."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None


class AsyncpgSuite:
    """The tests of the source distribution, beside the compiled driver of the same version."""

    def __init__(self, directory):
        with urllib.request.urlopen(ASYNCPG_URL, timeout=TIMEOUT) as response:
            content = response.read()
        if hashlib.sha256(content).hexdigest() != ASYNCPG_SHA256:
            raise AssertionError(f"{ASYNCPG_URL} has another checksum")

        with tarfile.open(fileobj=io.BytesIO(content)) as archive:
            archive.extractall(directory, [member for member in archive if "/tests/" in member.name])
        self.source = Path(directory, f"asyncpg-{ASYNCPG_VERSION}")

        environment = Path(directory, "venv")
        subprocess.run([sys.executable, "-m", "venv", environment], check=True)
        self.python = environment / "bin/python"
        subprocess.run([self.python, "-m", "pip", "install", "--quiet", f"asyncpg=={ASYNCPG_VERSION}", "distro==1.9.0"], check=True)

    def run(self, url, names=(), move=lambda: None):
        """Returns `[outcome, detail]` by test. Calls `move` whenever the runner asks for it."""
        parts = urlsplit(url)
        env = {
            "PATH": os.defpath,
            "PYTHONPATH": str(self.source),
            "PGHOST": parts.hostname,
            "PGPORT": str(parts.port),
            "PGUSER": parts.username,
            "PGPASSWORD": parts.password,
            "PGDATABASE": parts.path[1:],
        }

        with tempfile.NamedTemporaryFile() as report:
            command = ["timeout", str(TIMEOUT), self.python, RUNNER, report.name, *names]
            with subprocess.Popen(command, cwd=self.source, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as runner:
                for line in runner.stdout:
                    if line == "move\n":
                        move()
                        print(file=runner.stdin, flush=True)
            if runner.returncode:
                raise AssertionError(f"asyncpg's tests exited with {runner.returncode}")
            return json.load(report)
