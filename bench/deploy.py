"""Measures `dujiang app deploy` of the Django example against a plain `pip install` of its requirements."""

import os
import shutil
import subprocess
import time
import uuid

from dujiang import ROOT, Dujiang


def seconds_of(action):
    started = time.monotonic()
    action()
    return time.monotonic() - started


def pip_install_seconds(project):
    """With the pip and the index that a build uses, and like a first build without a cache."""
    venv = project.with_name("venv")
    subprocess.run(["/usr/bin/python3", "-m", "venv", "--clear", "--without-pip", venv], check=True)

    command = ["/usr/bin/python3", "-m", "pip", "--python", venv / "bin/python3", "install", "--quiet", "--no-cache-dir", "-r", "requirements.txt"]
    variables = {"PIP_CONFIG_FILE": os.devnull, "PIP_CERT": "/etc/ssl/certs/ca-certificates.crt"}
    return seconds_of(lambda: subprocess.run(command, cwd=project, env=variables, check=True))


def measure(runs):
    """A deployment lasts until its command returns, when only the new version serves in all three data centers."""
    with Dujiang() as platform:
        platform.up()
        platform.run("apply", "-f", str(ROOT / "examples/storage.yaml"))
        platform.run("wait", "objectstore", "default", "--for", "condition=Ready", "--timeout", "120s")
        platform.wait_healthy()

        project = shutil.copytree(ROOT / "examples/django", platform.data.with_name("archive"))
        platform.run("secret", "set", "archive", "key", stdin=uuid.uuid4().hex)

        def deploy():
            platform.run("app", "deploy", str(project))

        # The first installation also fills any caching proxy on the way to the index.
        pip_install_seconds(project)
        stats = {"pip_install_s": pip_install_seconds(project), "first_deploy_s": seconds_of(deploy), "redeploy_s": []}

        platform.wait_healthy()
        for number in range(runs):
            with (project / "archive/urls.py").open("a") as code:
                code.write(f'admin.site.site_title = "Version {number}"\n')
            stats["redeploy_s"].append(seconds_of(deploy))

    return stats
