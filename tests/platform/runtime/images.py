"""Builds images from this machine's programs, in the format of `docker save`."""

import hashlib
import io
import json
import os
import platform
import re
import shutil
import tarfile
import tempfile
from pathlib import Path

from cluster import run

PROGRAMS = Path(__file__).parent / "programs"


def add_busybox(root):
    """Each command is a hard link, as in BusyBox's own image."""
    (root / "bin").mkdir(parents=True, exist_ok=True)
    busybox = shutil.copy(shutil.which("busybox"), root / "bin")
    for name in set(run(busybox, "--list").split()) - {"busybox"}:
        os.link(busybox, root / "bin" / name)


def add_jre(root, modules):
    run("jlink", "--add-modules", modules, "--no-header-files", "--no-man-pages", "--output", root / "opt/jre")
    needed = run("ldd", root / "opt/jre/bin/java", *(root / "opt/jre/lib").rglob("libjvm.so"))
    for library in set(re.findall(r"\s(/(?:usr/)?lib\S*) \(", needed)):
        (root / library[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, root / library[1:])


def build_hoarder(path):
    with tempfile.TemporaryDirectory() as classes:
        run("javac", "-d", classes, PROGRAMS / "hoarder/Hoarder.java")
        run("jar", "--create", "--file", path, "--main-class", "Hoarder", "-C", classes, ".")


def save(path, images):
    """`images` has the directory and the settings of each image, by its name."""

    def add(archive, name, content):
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))
        return name

    manifest = []
    with tarfile.open(path, "w") as archive:
        for name, (root, settings) in images.items():
            with tarfile.open(fileobj=(layer := io.BytesIO()), mode="w") as files:
                files.add(root, ".")
            digest = hashlib.sha256(layer.getvalue()).hexdigest()
            architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
            rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
            config = json.dumps({"os": "linux", "architecture": architecture, "config": settings, "rootfs": rootfs}).encode()
            config_name = add(archive, f"{hashlib.sha256(config).hexdigest()}.json", config)
            manifest.append({"Config": config_name, "RepoTags": [name], "Layers": [add(archive, f"{digest}.tar", layer.getvalue())]})
        add(archive, "manifest.json", json.dumps(manifest).encode())
