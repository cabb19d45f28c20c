"""The examples as a tenant's member deploys them, and what their users have written."""

import collections
import contextlib
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import cluster
from applications import WORKSPACE
from browser import Browser
from clients import Load
from cluster import DATA, DATA_CENTERS, DEV, DUJIANG, HOME, IMAGE, PREFIX, dujiang, unique, wait_for

ROOT = Path(__file__).resolve().parents[3]
TENANT = DEV.split("/")[0]
# Without TLS, the console listens only on loopback.
CONSOLE = f"http://{PREFIX}.1.1:7080" if PREFIX.startswith("127.") else "http://127.0.0.1:7080"
# Pause between a user's writes, in seconds.
THINK_TIME = 0.4
STARTED = time.monotonic()


def report(message):
    print(f"{time.monotonic() - STARTED:6.1f} s  {message}", flush=True)


class Member:
    """A new user with the least role that can deploy: `member` of one environment."""

    def __init__(self):
        cluster.apply("Zone", "dev-test", approval=False)
        cluster.apply("Tenant", TENANT)
        cluster.apply("Project", "runtime")
        cluster.apply("Environment", "dev", zone="dev-test", quota={"cpu": 32, "memory_mib": 16384, "storage_gib": 64})
        self.sign_in(DEV)

    def sign_in(self, scope):
        # DUJIANG_DATA would select the operator's certificate.
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("DUJIANG_")}
        self.variables["XDG_CONFIG_HOME"] = str(Path(WORKSPACE.name, "config"))

        name = unique("developer")
        added = json.loads(dujiang("member", "add", name, "--role", f"member@{scope}", "--scope", TENANT, "-o", "json"))
        password = unique("a-new-password")
        self.run("login", CONSOLE, "--user", f"{name}@{TENANT}", stdin=f"{added['one_time_password']}\n{password}\n{password}\n")

    def run(self, *arguments, stdin="", status=0):
        """Runs `dujiang`, and checks its exit status. Reports its output as it appears, and returns it."""
        report(f"$ dujiang {' '.join(map(str, arguments))}".splitlines()[0])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        output = ""
        with subprocess.Popen([DUJIANG, *arguments], env=self.variables, text=True, **pipes) as process:
            with process.stdin:
                process.stdin.write(stdin)
            for line in process.stdout:
                report(f"  {line.rstrip()}")
                output += line

        assert process.returncode == status, f"the command exited with {process.returncode}, not {status}"
        return output


member = functools.cache(Member)


def build_image(project):
    """Moves the Django project's code into a new image, which its dujiang.yaml then names."""
    image = f"{IMAGE}:{unique('build')}"
    with tempfile.TemporaryDirectory() as root:
        shutil.copytree(os.environ["IMAGE_PACKAGES"], root, dirs_exist_ok=True)
        shutil.copytree(project, Path(root, "app"))
        Path(root, "usr/local/bin/python").symlink_to(sys.executable)

        [packages] = Path(root).glob("usr/local/lib/*/dist-packages")
        cluster.run("env", f"PYTHONPATH={packages}", sys.executable, "manage.py", "collectstatic", "--noinput", cwd=Path(root, "app"))
        cluster.run(ROOT / "scripts/kubernetes", "image", "--python", "--root", root, image, "/usr/bin/env", "/usr/share/zoneinfo/Asia")

    for path in project.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name not in ["dujiang.yaml", "Procfile"]:
            path.unlink()
    replace(project / "dujiang.yaml", "build: python manage.py collectstatic --noinput", f"image: {image}\nidempotent_timers: true\nsnowflake_workers: 1024")


def replace(path, old, new):
    text = path.read_text()
    assert old in text, f"{path} does not contain {old!r}"
    path.write_text(text.replace(old, new))


class Deployment:
    """One example. Its user registers on first use, so that a phase does not depend on earlier ones in the same process."""

    def __init__(self, site_type):
        self.site = site_type(unique("clerk"))
        self.name = self.site.name
        self.acknowledged = []
        self.verified_count = 0

    def deploy(self, *edits, status=0):
        """Deploys a copy of the example, and returns the output. An edit is a file, a text in it, and its replacement."""
        with tempfile.TemporaryDirectory() as directory:
            project = shutil.copytree(ROOT / "examples" / self.site.example, Path(directory, self.site.example))
            for file, old, new in edits:
                replace(project / file, old, new)
            if IMAGE:
                build_image(project)

            return member().run("app", "deploy", project, status=status)

    def execute(self, *command, status=0):
        return member().run("app", "exec", self.name, "--", *command, status=status)

    def new_browser(self, dc):
        return Browser(f"{self.name}.localhost", dc)

    def sign_in(self, dc):
        browser = self.new_browser(dc)
        self.site.sign_in(browser)
        return browser

    @functools.cached_property
    def browsers(self):
        """One session that began at each gateway. They last through all phases."""
        self.site.register(self.new_browser(HOME), self.execute)
        return [self.sign_in(dc) for dc in DATA_CENTERS]

    def via(self, dc):
        return self.browsers[DATA_CENTERS.index(dc)].switch_to(dc)

    def write(self, browser, prefix="凭证"):
        text = unique(prefix)
        cookies = list(browser.cookies)
        try:
            self.site.write(browser, text)
        except Exception:
            # Django deletes the cookie of a session that it fails to read. Later requests must still find that session.
            for cookie in cookies:
                browser.cookies.set_cookie(cookie)
            raise

        self.acknowledged.append(text)

    def load(self, browser, tolerated=()):
        """Writes through one gateway after another, in one session. Any error fails it, unless its type is tolerated."""

        def send(dc):
            try:
                self.write(browser.switch_to(dc))
            except tolerated:
                pass
            except Exception as error:
                report(f"{self.name}: a write via {dc} failed: {error!r}")
                raise

        return Load(send, THINK_TIME, rounds=1)

    @contextlib.contextmanager
    def in_use(self, sessions=1):
        """Yields the loads of concurrent sessions. No request may fail during the block, and nothing may be lost."""
        with contextlib.ExitStack() as stack:
            yield [stack.enter_context(self.load(browser)) for browser in self.browsers[:sessions]]
        self.verify()

    def verify_stored(self, texts, data_centers):
        """Each gateway returns every acknowledged record once. The uploads of `texts` are intact."""
        for index, dc in enumerate(data_centers):
            counts = collections.Counter(self.site.read(self.via(dc)))
            lost = [text for text in self.acknowledged if text not in counts]
            repeated = [text for text, count in counts.items() if count > 1]
            assert not lost and not repeated, f"{self.name} via {dc}: lost {lost}, repeated {repeated}"

            self.site.check_uploads(self.via(dc), texts[index :: len(data_centers)])

        self.verified_count = len(self.acknowledged)
        report(f"{self.name}: all {self.verified_count} acknowledged writes are stored")

    def verify(self, data_centers=DATA_CENTERS):
        """Checks all records, and the uploads and jobs since the last check."""
        recent = self.acknowledged[self.verified_count :]
        self.verify_stored(recent, data_centers)

        browser = self.via(data_centers[0])
        wait_for(f"the jobs of {self.name}", lambda: self.site.pending_jobs(browser, recent), lambda pending: not pending)

    def log(self, dc):
        """What the application's processes have written in one data center."""
        return "".join(path.read_text(errors="replace") for path in DATA.glob(f"dc/{dc}/log/{self.name}--*.log"))
