"""A developer's commands: a terminal, a forwarded port, the dumps of a JVM, a SQL session and an export.

The script needs root, a running platform, and the variables that suite.py describes.
"""

import contextlib
import hashlib
import json
import os
import pty
import re
import signal
import subprocess
import sys
import termios
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
import images
from applications import WORKSPACE
from clients import Client
from cluster import DUJIANG, EXIT_FAILED, EXIT_INVALID, dujiang, unique, wait_for
from deployments import ROOT, member, report

SCHEMA = r"""
create table `订单` (id int auto_increment primary key, ratio float, note text, old varchar(9) charset gbk, photo blob, at timestamp null, twice int as (id * 2));
insert into `订单` (ratio, note, old, photo, at) values (1.2345678, 'a''\\\r\n都😀\0;', '江', x'00ff27', '2027-01-09 10:30:00'), (null, null, '', '', null);
create view z as select id from `订单`; create view a as select * from z;
create trigger t before insert on `订单` for each row set new.note = 'triggered';
create function f() returns int return 7;
"""
CONTENT = "select id, cast(ratio as double), hex(note), hex(old), hex(photo), at, twice, f(), (select count(*) from a) from `订单`"


def deploy(name, project, **fields):
    fields |= {"name": name, "hostnames": [f"{name}.localhost"], "routes": [{"prefix": "/"}], "cpu_millis": 1000, "memory_mib": 256}
    (project / "dujiang.yaml").write_text(json.dumps(fields))
    member().run("app", "deploy", project)


def start(*arguments, **options):
    return subprocess.Popen([DUJIANG, *arguments], env=member().variables, **options)


def deploy_jvms():
    project, root = Path(WORKSPACE.name, "hoarder"), Path(WORKSPACE.name, "root")
    # A ready archive is uploaded even from the output of Maven.
    archive = project / "module/target/hoarder.jar"
    archive.parent.mkdir(parents=True)
    (project / "module/pom.xml").write_text("<project/>")
    images.build_hoarder(archive)
    deploy("on-host", project, java={"archive": "module/target/hoarder.jar"})

    # The image has neither a shell nor the tools of a JDK.
    images.add_jre(root, "jdk.httpserver")
    archive.rename(root / "hoarder.jar")
    command = ["/opt/jre/bin/java", "-XX:MaxDirectMemorySize=4g", "-jar", "/hoarder.jar"]
    images.save(project / "image.tar", {"hoarder:1": (root, {"Entrypoint": command})})
    deploy("in-image", project, root_image="docker-archive:image.tar")


def commands():
    assert "java" in member().run("app", "exec", "on-host", "--enter", "--", "ps", "-e", "-o", "comm")
    assert "java" not in member().run("app", "exec", "on-host", "-i", "--", "ps", "-e", "-o", "comm")
    member().run("app", "exec", "on-host", "--enter", "--", "sh", "-c", "exit 7", status=7)
    member().run("app", "exec", "on-host", "-t", "--timeout", "1m", "--", "sh")

    data = os.urandom(5 << 20)
    with start("app", "exec", "on-host", "-i", "--enter", "--", "cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert hashlib.sha256(process.communicate(data)[0]).digest() == hashlib.sha256(data).digest()


def terminal():
    keyboard, screen = pty.openpty()
    termios.tcsetwinsize(screen, (31, 101))
    before = termios.tcgetattr(screen)

    def expect(pattern):
        text = b""
        while not re.search(pattern, text):
            text += os.read(keyboard, 4096)

    with start("app", "exec", "on-host", "--enter", "-t", "--timeout", "1m", "--", "sh", stdin=screen, stdout=screen) as process:
        expect(rb"\$ ")
        os.write(keyboard, b"stty size; sh -c 'echo wait$((1))ng; exec sleep 600'\n")
        expect(rb"31 101\s+wait1ng")
        os.write(keyboard, b"\x03")
        expect(rb"\$ ")
        os.write(keyboard, b"exit 5\n")
        assert process.wait() == 5
    assert termios.tcgetattr(screen) == before


@contextlib.contextmanager
def forwarding(name, port):
    with start("port-forward", name, f"0:{port}", stdout=subprocess.PIPE, text=True) as process:
        try:
            yield int(re.search(r"127.0.0.1:(\d+)", process.stdout.readline())[1])
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 0


def ports():
    port = member().run("app", "exec", "on-host", "--enter", "--", "printenv", "PORT").strip()
    with forwarding("on-host", port) as local:
        assert {urllib.request.urlopen(f"http://127.0.0.1:{local}/").status for _ in range(30)} == {204}
    assert f"forward port {port} of on-host" in dujiang("get", "operations", "-o", "json")


def dumps():
    def heap(name, *options):
        path = Path(WORKSPACE.name, unique("heap"))
        member().run("app", "dump", name, "--heap", path, *options)
        assert path.stat().st_mode & 0o777 == 0o600
        content = path.read_bytes()
        assert content.startswith(b"JAVA PROFILE") and b"Hoarder" in content
        return content

    for name, path in [("on-host", "/heap"), ("in-image", "/native")]:
        assert "HTTP-Dispatcher" in member().run("app", "dump", name)
        assert b"hoarding/" not in heap(name)

        Client(f"{name}.localhost").request(path)
        assert f"hoarding{path}".encode() in wait_for("the saved heap", lambda name=name: heap(name, "--last"))
        wait_for("the restart", lambda name=name: member().run("app", "dump", name), lambda threads: "hoarding" not in threads)
        assert f"hoarding{path}".encode() in heap(name, "--last")
    assert '"hoarding/native"' in member().run("app", "dump", "in-image", "--last")


def sql_and_export():
    def sql(name, statement, *options, status=0):
        return member().run("service", "sql", name, *options, "--", "-N", stdin=statement, status=status)

    with cluster.in_scope(cluster.PLATFORM):
        dujiang("service", "install", ROOT / "services/mariadb")
    for name in ["first", "second"]:
        member().run("service", "create", name, "--class", "mariadb")
    assert "command denied" in sql("first", SCHEMA, status=EXIT_FAILED)
    sql("first", SCHEMA, "--write")
    content = sql("first", CONTENT, "--write")
    assert "1.2345677614212036\t61275C0D0AE983BDF09F9880003B\tBDAD\t00FF27" in content

    dump = Path(WORKSPACE.name, "first.sql")
    member().run("service", "export", "first", "--file", dump)
    assert "都😀" in dump.read_text()
    assert "exists" in member().run("service", "export", "first", "--file", dump, status=EXIT_INVALID)
    member().run("service", "import", "second", "--file", dump)
    assert sql("second", CONTENT, "--write") == content

    sql("first", "drop view a, z; drop function f; drop table `订单`", "--write")
    sql("first", dump.read_text(), "--write")
    assert sql("first", CONTENT, "--write") == content

    operations = json.loads(dujiang("get", "operations", "-o", "json"))
    assert "failed" not in {item["status"]["state"] for item in operations if item["spec"]["type"] == "service-session"}
    assert "only on the ports 3306" in member().run("port-forward", "first", "0:4567", status=cluster.EXIT_REJECTED)


if __name__ == "__main__":
    with WORKSPACE:
        for phase in sys.argv[1:] or ["deploy_jvms", "commands", "terminal", "ports", "dumps", "sql_and_export"]:
            globals()[phase]()
        report("passed")
