"""Delivery with third-party programs: Gitea, an OCI registry, skopeo and cosign. `scripts/install-deps delivery` installs them."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import unittest
import urllib.error
import urllib.request
from pathlib import Path

import cluster
from cluster import DATA, EXIT_REJECTED, PREFIX, dujiang, run, wait_for
from pipelines import Project

TOOLS = Path(__file__).resolve().parents[3] / "target/tools/delivery/bin"
GITEA, REGISTRY, CONSOLE = f"{PREFIX}.1.1:3000", f"{PREFIX}.1.1:5000", f"http://{PREFIX}.1.1:7080"
PASSWORD = "gitea-password"
# Gitea refuses to run as root.
USER = {"user": "nobody"} if os.geteuid() == 0 else {}


def gitea(path, body=None):
    headers = {"Authorization": "Basic " + base64.b64encode(f"li:{PASSWORD}".encode()).decode(), "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{GITEA}/api/v1{path}", body and json.dumps(body).encode(), headers)
    return json.load(urllib.request.urlopen(request))


class Forge(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.directory.chmod(0o777)

    def serve(self, *command, **options):
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options)
        self.addCleanup(lambda: (process.kill(), process.wait()))

    def start_gitea(self):
        home, (host, port) = self.directory, GITEA.split(":")
        program, config = shutil.copy(TOOLS / "gitea", home), home / "app.ini"
        config.write_text(
            f"[server]\nHTTP_ADDR={host}\nHTTP_PORT={port}\nROOT_URL=http://{GITEA}/\nDISABLE_SSH=true\n[database]\nDB_TYPE=sqlite3\n"
            "[security]\nINSTALL_LOCK=true\n[webhook]\nALLOWED_HOST_LIST=*\n"
        )
        config.chmod(0o666)
        options = {"env": {"HOME": home, "GITEA_WORK_DIR": home, "PATH": "/usr/bin:/bin"}, "cwd": home, **USER}
        for command in ["migrate"], ["admin", "user", "create", "--username", "li", "--password", PASSWORD, "--email", "li@bank.example", "--admin"]:
            subprocess.run([program, "--config", config, *command], check=True, stdout=subprocess.DEVNULL, **options)
        self.serve(program, "--config", config, "web", **options)
        wait_for("Gitea", lambda: gitea("/version"))

    def test_push_starts_a_run_that_reports_its_status(self):
        self.start_gitea()
        gitea("/user/repos", {"name": "pushed", "private": True})
        token = gitea("/users/li/tokens", {"name": "dujiang", "scopes": ["write:repository"]})["sha1"]
        source = {"url": f"http://{GITEA}/li/pushed.git", "status_url": f"http://{GITEA}/api/v1/repos/li/pushed/statuses/"}
        project, webhook = Project("pushed", source=source, automatic=True), f"{CONSOLE}/v1/pipelines/pushed/webhook?scope={cluster.DEV}"
        for key, value in ("GIT_TOKEN", token), ("WEBHOOK_SECRET", "shared"):
            dujiang("pipeline", "secret", "pushed", key, stdin=value)
        hook = {"url": webhook, "content_type": "json", "secret": "shared"}
        gitea("/repos/li/pushed/hooks", {"type": "gitea", "active": True, "events": ["push"], "config": hook})

        for headers in {}, {"X-Hub-Signature-256": "sha256=" + 64 * "0"}:
            with self.assertRaisesRegex(urllib.error.HTTPError, "403"):
                urllib.request.urlopen(urllib.request.Request(webhook, b"{}", headers))
        for script, state in ("true", "success"), ("false", "failure"):
            project.commit("v1", pipeline={"steps": [{"name": "test", "run": script}]})
            project.git("push", "-q", f"http://li:{PASSWORD}@{GITEA}/li/pushed.git", "main")
            status = f"/repos/li/pushed/commits/{project.git('rev-parse', 'HEAD')}/status"
            wait_for(f"the status {state}", lambda: gitea(status)["state"], state.__eq__)
        wait_for("the release to serve", lambda: project.request("/").body == "v1")

    def test_registry_holds_releases_that_cosign_verifies(self):
        config, key = self.directory / "registry.yaml", self.directory / "release.pub"
        storage = {"filesystem": {"rootdirectory": str(self.directory)}}
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
        self.serve("docker-registry", "serve", config)
        wait_for("the registry", lambda: urllib.request.urlopen(f"http://{REGISTRY}/v2/"))
        cluster.apply("Registry", "default", prefix=f"{REGISTRY}/group", insecure=True)
        self.addCleanup(dujiang, "delete", "registry", "default", "--yes")
        project = Project("stored")
        specs = [cluster.get("release", project.release(version))["spec"] for version in ("v1", "v2")]
        references = [spec["reference"] for spec in specs]
        manifest = json.loads(run("skopeo", "inspect", "--raw", "--tls-verify=false", references[0]))
        self.assertEqual(manifest["layers"][0]["digest"], f"sha256:{specs[0]['package_sha256']}")
        key.write_text(dujiang("release", "key"))
        verify = [TOOLS / "cosign", "verify", "--key", key, "--insecure-ignore-tlog", "--allow-http-registry", "--allow-insecure-registry"]
        self.assertIn(specs[0]["digest"], run(*verify, references[0].removeprefix("docker://")))

        # Without local copies, the platform depends on the registry, in which the second release loses its signature.
        for spec in specs:
            for layout in list(DATA.glob(f"**/{spec['digest'].replace(':', '-')}")):
                shutil.rmtree(layout)
        shutil.rmtree(next(self.directory.glob(f"**/tags/{specs[1]['digest'].replace(':', '-')}.sig")))
        project.promote("stored-1")
        self.assertIn("stored-2", project.promote("stored-2", status=EXIT_REJECTED))
