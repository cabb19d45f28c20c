"""Imports a Compose file with a vendor's images and nginx, and serves a static front end.

The script needs root, a running platform, and the variables that suite.py describes.
"""

import json
import sys
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
import images
from applications import WORKSPACE
from clients import Client
from cluster import EXIT_FAILED, EXIT_INVALID, unique, wait_for
from deployments import ROOT, member, report

PROJECT = Path(WORKSPACE.name, "vendor")
COMPOSE = """
services:
  db:
    image: mysql:5.7
    container_name: shop_db
    environment: { MYSQL_ROOT_PASSWORD: s3cret, MYSQL_DATABASE: shop }
    volumes: [./sql:/docker-entrypoint-initdb.d]
  file_store:
    image: vendor/files:1.0
    environment: { DB_PASSWORD: s3cret, LICENSE_KEY: k-4711, GREETING: 你好 }
    volumes: [uploads:/srv/uploads, "./motd.txt:/srv/motd.txt:ro"]
  clock:
    image: vendor/clock
  web:
    image: nginx
    ports: ["8000:80"]
    volumes: [./default.conf:/etc/nginx/conf.d/default.conf]
"""
FILES = {
    "compose.yaml": COMPOSE,
    "motd.txt": "mounted",
    "default.conf": "server { listen 80; location /api/ { proxy_pass http://file_store:80/; } location /admin/ { proxy_pass http://file_store:9999/; } }",
    "sql/1.sql": "create table notes (text varchar(9)); insert into notes values ('a'); update notes set text = '都江'; grant all on *.* to root;",
    "sql/2.sql": "create database nacos; use nacos; create table his_config_info (id int);\n"
    "insert into config_info (data_id, group_id, content) values ('file-store.yml', 'DEFAULT_GROUP', 'size: 5\\n');",
}


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def inside(script, **options):
    return member().run("app", "exec", "file-store", "--enter", "--", "sh", "-ec", script, **options)


def import_and_deploy():
    root = Path(WORKSPACE.name, unique("root"))
    images.add_busybox(root)
    write(root, {"srv/index.html": "first port", "admin/index.html": "second port", "etc/release": "of the image"})
    server = {"Entrypoint": ["/bin/sh", "-c"], "Cmd": ["httpd -p 9999 -h /admin; exec httpd -f -p 80"], "WorkingDir": "/srv"}
    server |= {"ExposedPorts": {"9999/tcp": {}, "80/tcp": {}}, "Env": ["PATH=/bin", "GREETING=hello", "EDITION=vendor"]}
    saved = Path(WORKSPACE.name, "vendor.tar")
    images.save(saved, {"vendor/files:1.0": (root, server), "vendor/clock:latest": (root, {"Cmd": ["sleep", "99999"]})})

    cluster.run("gzip", "--keep", saved)

    write(PROJECT, FILES | {"broken.yaml": COMPOSE + "  search: { image: elasticsearch:9 }\n  other: { image: vendor/other }"})
    refusal = member().run("app", "import", PROJECT / "broken.yaml", "--images", saved, status=EXIT_INVALID)
    assert "search: the platform does not run elasticsearch" in refusal and "other: cannot get the image" in refusal
    assert not (PROJECT / "dujiang.yaml").exists()

    with cluster.in_scope(cluster.PLATFORM):
        cluster.dujiang("service", "install", ROOT / "services/mariadb")
        cluster.dujiang("apply", "-f", ROOT / "examples/storage.yaml")
    member().run("app", "import", PROJECT / "compose.yaml", "--images", saved)
    assert "keeps its data" in member().run("app", "import", PROJECT / "compose.yaml", "--images", f"{saved}.gz")
    assert "k-4711" not in (PROJECT / "dujiang.yaml").read_text()
    member().run("app", "deploy", PROJECT)
    assert member().run("app", "deploy", PROJECT).count("unchanged since") == 3


def check_system():
    web = Client("web.dev.runtime.suite.localhost")
    assert web.request("/api/").body == "first port"
    assert web.request("/admin/").body == "second port"
    assert web.request("/api/motd.txt").body == "mounted"
    assert member().run("config", "document", "get", "file-store", "file-store.yml") == "size: 5\n"
    assert member().run("service", "sql", "db", "--schema", "shop", "--", "-Ne", "select text from notes") == "都江\n"

    seen = inside('echo "$(cat /etc/release) $PWD $EDITION $GREETING $LICENSE_KEY"; [ "$DB_PASSWORD" = "$MYSQL_PASSWORD" ]; [ "$(id -u)" != 0 ]')
    assert seen == "of the image /srv vendor 你好 k-4711\n"
    assert inside("TZ=Asia/Shanghai date +%z") == "+0800\n"
    assert "MariaDB" in inside("nc -w 1 shop_db 3306 < /dev/null | strings")
    assert "Permission denied" in inside("touch /etc/release", status=EXIT_FAILED)
    inside("[ ! -e /usr/bin/python3 ] && [ ! -e /dujiang ] && [ ! -e /image ]")

    inside("echo kept > /srv/uploads/note")
    member().run("app", "restart", "file-store")
    assert wait_for("the upload", lambda: web.request("/api/uploads/note").body, lambda body: body == "kept\n")


def front_end():
    project = Path(WORKSPACE.name, "front")
    fields = {"name": "front", "static": {"dir": "dist", "proxy": {"/api/": "http://file-store/"}}, "services": ["file-store"]}
    fields |= {"hostnames": ["front.localhost"], "routes": [{"prefix": "/"}], "cpu_millis": 200, "memory_mib": 64}
    pages = {"dist/index.html": "<title>都江</title>", "dist/app.js": "setInterval(tick, 1000)", "dist/.env": "A=1"}
    write(project, pages | {"dujiang.yaml": json.dumps(fields), ".gitignore": "dist"})
    member().run("app", "deploy", project)

    for dc in cluster.DATA_CENTERS:
        front = Client("front.localhost", dc)
        assert front.request("/").body == front.request("/orders/7?tab=2").body == pages["dist/index.html"]
        assert front.request("/app.js").headers["content-type"] == "application/javascript"
        assert [front.request(path).status for path in ["/missing.js", "/.env", "/api/missing"]] == [404] * 3
        assert front.request("/api/motd.txt").body == "mounted"


if __name__ == "__main__":
    with WORKSPACE:
        for phase in sys.argv[1:] or ["import_and_deploy", "check_system", "front_end"]:
            globals()[phase]()
        report("passed")
