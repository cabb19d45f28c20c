"""Takes an application with a shared volume through a full quota, a dead mount, a backup and a restore of its bucket.

Then restores the final backups of a purged bucket and of a purged application's volume. It needs root, a running platform, and the variables that suite.py describes.
"""

import json
import os
import re
import signal
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from clients import Client
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, dujiang, run, unique, wait_for
from deployments import ROOT, member, report
from stateful import approver, restore_to

MANIFEST = """
name: {name}
owner: records
command: python3 -m http.server --directory /shared $PORT
cpu_millis: 500
memory_mib: 256
singleton: false
bucket: {{ quota_mib: 100, mount: true }}
hostnames: [{name}.localhost]
routes: [{{ prefix: / }}]
"""
DIARY = """
name: {name}
owner: records
command: sh serve
cpu_millis: 200
memory_mib: 128
singleton: true
volume: {{ quota_mib: 32 }}
hostnames: [{name}.localhost]
routes: [{{ prefix: / }}]
"""
# Each new volume gets another first entry.
DIARY_SCRIPT = "test -e /volume/first || date +%s%N > /volume/first; sync /volume/first; exec python3 -m http.server --directory /volume $PORT"
NO_SPACE = "No space left on device"
# Larger than one part of the multipart upload with which a restore stores the object.
LARGE_MIB = 40


def deploy(name: str, manifest: str) -> None:
    project = Path(WORKSPACE.name, name)
    project.mkdir(exist_ok=True)
    (project / "dujiang.yaml").write_text(manifest.format(name=name))
    (project / "serve").write_text(DIARY_SCRIPT)
    member().run("app", "deploy", project)


class Gallery:
    """A file server for the shared volume, with an instance in each data center."""

    def __init__(self, name):
        self.name = name
        self.client = Client(f"{name}.localhost")
        deploy(name, MANIFEST)

    def shell(self, script):
        return member().run("app", "exec", self.name, "--", "sh", "-ec", script)

    def s3(self, key, *options):
        """Sends a request to the S3 API from within the application."""
        return self.shell(self.curl(key, *options))

    def curl(self, key: str, *options: str) -> str:
        signature = '--aws-sigv4 aws:amz:$AWS_REGION:s3 -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY -H x-amz-content-sha256:UNSIGNED-PAYLOAD'
        return f"curl -sS --fail {signature} {' '.join(options)} $AWS_ENDPOINT_URL/$BUCKET_NAME/{key}"

    def wait_for_status(self, path, status):
        def statuses():
            return {self.client.via(dc).request(path).status for dc in DATA_CENTERS}

        wait_for(f"{status} for {path} in every data center", statuses, lambda seen: seen == {status})

    def mounts(self):
        """The s3fs processes of the instances."""
        bucket = cluster.id_of("application", self.name)
        return cluster.find_processes(lambda _, arguments: arguments[:2] == ["/usr/bin/s3fs", bucket])


def share(gallery, neighbor):
    gallery.shell("mkdir /shared/album /shared/empty; echo first > /tmp/f; cp /tmp/f /shared/album/f; mv /shared/album/f /shared/album/first")
    gallery.wait_for_status("/album/first", 200)
    neighbor.wait_for_status("/album/first", 404)

    # s3fs would store the open file at its old path.
    script = "cd /shared; mkdir -p old/sub; exec 3> old/sub/f; mv old new 2>&1 || true; echo late >&3; exec 3>&-; mv old new; cat new/sub/f; rm -r new"
    output = gallery.shell(script)
    assert "Device or resource busy" in output and "late" in output, output

    gallery.s3("note", "-X PUT -d note -H content-type:text/x-note -H x-amz-meta-author:li -H x-amz-tagging:kind=memo")
    gallery.wait_for_status("/note", 200)


def fill(gallery):
    """A shell ignores the result of `close`, so each write beyond the quota must fail earlier."""
    gallery.shell("echo kept > /shared/other")
    output = gallery.shell("(head -c 101M /dev/zero > /shared/report) 2>&1 || echo refused")
    assert NO_SPACE in output and "refused" in output, output

    # What `write` has accepted is stored, and stays within the quota.
    size = int(re.search(r"content-length: (\d+)", gallery.s3("report", "--head").lower())[1])
    assert 99 << 20 < size <= 100 << 20, size

    # With a lower quota, no later listing of the bucket finds any room.
    deploy(gallery.name, MANIFEST.replace("quota_mib: 100", "quota_mib: 90"))
    wait_for("the lower quota", lambda: cluster.get("bucket", gallery.name)["spec"]["quota_mib"] == 90)
    for command in ["echo new > /shared/new", "echo new > /shared/other", "mkdir /shared/new", "truncate -s 1M /shared/other"]:
        assert NO_SPACE in gallery.shell(f"({command}) 2>&1 || true"), command
    assert "kept" in gallery.s3("other")
    assert "403" in gallery.shell(f"({gallery.curl('other', '-X PUT -d new')}) 2>&1 || true")

    # A full volume can still be read and cleared.
    gallery.shell(f"test $(wc -c < /shared/report) = {size}; cmp -n {size} /shared/report /dev/zero; rm -f /shared/report /shared/small-*")
    wait_for("room for a file", lambda: gallery.shell("echo new > /shared/other"), lambda _: True)
    gallery.wait_for_status("/album/first", 200)


def kill_mounts(gallery):
    killed = wait_for("the mounts", gallery.mounts)
    for process in killed:
        assert "\nUid:\t0\t" not in (process / "status").read_text(), "s3fs runs as root"
        os.kill(int(process.name), signal.SIGKILL)

    wait_for("new mounts", lambda: set(gallery.mounts()) - set(killed), lambda mounts: len(mounts) == len(killed))
    gallery.wait_for_status("/album/first", 200)


def restore(gallery):
    """A damaged backup changes nothing. An intact backup returns content and metadata, and later uploads stay.

    A second restore undoes the first.
    """
    gallery.shell(f"head -c {LARGE_MIB}M /dev/urandom > /tmp/f; cp /tmp/f /shared/large; sha256sum /shared/large > /shared/sums")
    member().run("app", "backup", gallery.name)
    gallery.shell("echo receipt > /shared/after-backup")
    moment = run("date", "--utc", "+%FT%T.%NZ").strip()

    # S3 states an object's time in whole seconds.
    second = int(time.time())
    wait_for("the next second", lambda: time.time() > second + 1)
    gallery.shell("rm /shared/album/first /shared/note; touch /shared/later")

    uid = cluster.get("bucket", gallery.name)["metadata"]["uid"]
    pack = max(DATA.glob(f"*/_volumes/{uid}/*/data/*/*"), key=lambda path: path.stat().st_size)
    intact = pack.read_bytes()
    pack.write_bytes(bytes(len(intact)))
    assert "restic dump failed" in restore_to(gallery, moment, EXIT_FAILED)
    gallery.wait_for_status("/later", 200)

    pack.write_bytes(intact)
    log = restore_to(gallery, moment)
    gallery.wait_for_status("/later", 404)
    gallery.wait_for_status("/album/first", 200)
    gallery.shell("sha256sum --check /shared/sums; test -d /shared/empty; grep receipt /shared/after-backup")

    headers = gallery.s3("note", "--head").lower()
    for header in ["content-type: text/x-note", "x-amz-meta-author: li", "x-amz-tagging-count: 1"]:
        assert header in headers, headers

    restore_to(gallery, re.search(r"the replaced files are in backup \S+ of (\S+)", log)[1])
    gallery.wait_for_status("/later", 200)
    wait_for("the other copies to be erased", lambda: "inactive_copies" not in cluster.get("bucket", gallery.name)["status"])


def restore_final_backup(name: str, backup: str) -> None:
    operation = json.loads(dujiang("app", "restore", name, "--backup", backup, "-o", "json"))["metadata"]["name"]
    dujiang("approve", operation, "--yes", "--identity", approver())
    member().run("operation", "watch", operation)


def purge_bucket(gallery: Gallery) -> None:
    """What was written after the last backup survives the purge, and joins the objects of the next bucket."""
    gallery.shell("echo last > /shared/last")
    deploy(gallery.name, re.sub("bucket: .*", "", MANIFEST).replace("/shared", "/tmp"))
    backup = cluster.purge("bucket", gallery.name)

    deploy(gallery.name, MANIFEST)
    gallery.shell("test ! -e /shared/last; echo next > /shared/next")
    restore_final_backup(gallery.name, backup)
    gallery.shell("grep last /shared/last; grep next /shared/next")


def purge_volume() -> None:
    name = unique("diary")
    client = Client(f"{name}.localhost")
    deploy(name, DIARY)
    first = client.request("/first").json()
    backup = cluster.purge("application", name)

    deploy(name, DIARY)
    assert client.request("/first").json() != first
    restore_final_backup(name, backup)
    wait_for("the purged volume's entry", lambda: client.request("/first").json() == first)


def main():
    with cluster.in_scope(cluster.PLATFORM):
        dujiang("apply", "-f", ROOT / "examples/storage.yaml")

    gallery = Gallery(unique("gallery"))
    share(gallery, Gallery(unique("neighbor")))
    for phase in [fill, kill_mounts, restore, purge_bucket]:
        report(f"== {phase.__name__}")
        phase(gallery)

    report("== purge_volume")
    purge_volume()
    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
