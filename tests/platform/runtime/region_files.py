"""Loses the region with two of the object store's hosts, restores a volume and a bucket, and lets the store grow back.

It needs root, a running platform, and the variables that suite.py describes.
"""

import json
import sys

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from cluster import DATA_CENTERS, dujiang, wait_for
from deployments import ROOT, member, report
from shared_volume import Gallery
from stateful import RECOVERY_TIMEOUT, Inbox, approver

*LOST, SURVIVOR = DATA_CENTERS


def in_platform(*arguments):
    with cluster.in_scope(cluster.PLATFORM):
        return dujiang(*arguments)


def verify(inbox, gallery, notes, dc):
    def read():
        uploads = {name: inbox.client.via(dc).request(f"/uploads/{name}").body == name * 1_000 for name in inbox.acknowledged}
        return uploads | {name: gallery.client.via(dc).request(f"/{name}").body == name for name in notes}

    wait_for("all files", read, lambda found: all(found.values()), RECOVERY_TIMEOUT)


def write(inbox, gallery, notes, dc):
    inbox.acknowledged.append(wait_for("an upload", lambda: inbox.write(dc), timeout=RECOVERY_TIMEOUT))
    notes.append(f"note-{len(notes)}")
    wait_for("a note", lambda: gallery.s3(notes[-1], f"-X PUT -d {notes[-1]}"), lambda _: True, RECOVERY_TIMEOUT)


def recover():
    request = json.loads(wait_for("the request", lambda: in_platform("platform", "recover", "--region", "chengdu", "--restore-files", "-o", "json")))
    name = request["metadata"]["name"]
    summary = " ".join(in_platform("describe", "operation", name).split())
    assert summary.count("returns to its backup of") >= 2, summary

    in_platform("approve", name, "--yes", "--identity", approver())
    in_platform("operation", "watch", name)


def main():
    in_platform("apply", "-f", ROOT / "examples/storage.yaml")
    inbox, gallery, notes = Inbox(), Gallery("gallery"), []
    inbox.deploy()
    write(inbox, gallery, notes, SURVIVOR)
    for name in [inbox.name, gallery.name]:
        wait_for("a backup", lambda name=name: member().run("app", "backup", name))

    status = " ".join(in_platform("status").split())
    assert "if chengdu is lost, the volumes of" in status and "if guiyang is lost" not in status, status

    report("== the region is lost")
    with cluster.powered_off(*LOST):
        wait_for("the loss", lambda: json.loads(in_platform("status", "-o", "json"))["hosts"], lambda hosts: not any(hosts[dc]["reporting"] for dc in LOST))
        recover()
        verify(inbox, gallery, notes, SURVIVOR)
        write(inbox, gallery, notes, SURVIVOR)

    report("== the store grows back")
    store = ["get", "objectstore", "default", "-o", "json"]
    wait_for("all masters", lambda: json.loads(in_platform(*store))["status"], lambda now: now["recovery"]["stage"] == "complete", RECOVERY_TIMEOUT)
    write(inbox, gallery, notes, LOST[0])
    in_platform("wait", "objectstore", "default", "--for", "condition=Replicated", "--timeout", f"{RECOVERY_TIMEOUT}s")

    report("== the founder is lost")
    with cluster.powered_off(SURVIVOR):
        write(inbox, gallery, notes, LOST[0])
        verify(inbox, gallery, notes, LOST[0])
        member().run("app", "backup", gallery.name)
    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
