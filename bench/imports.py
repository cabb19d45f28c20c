"""Measures `db import` of pgbench's tables against `pg_dump | pg_restore`. Needs root.

Like the unit, the baseline's target has two standbys. Clients write to the source, and turn to the application when that refuses.
"""

import json
import os
import ssl
import subprocess
import urllib.request

import psycopg2

from deploy import seconds_of
from dujiang import Dujiang, timeline
from ledger.peer import HOST, PORT, Peer
from probe import TIMEOUT_S, PostgresWriter

SCALE = 30
APPLICATION = "shop"
SETTINGS = {"wal_level": "logical", "wal_compression": "lz4", "max_wal_size": "1GB", "wal_keep_size": "1GB"}


class VisitWriter:
    """Inserts a row through the gateway and the application."""

    def __init__(self, platform):
        host, port = platform.gateways()[0]
        self._tls = ssl.create_default_context(cafile=platform.data / "ca.pem")
        self._request = urllib.request.Request(f"https://{host}:{port}/visits", headers={"Host": f"{APPLICATION}.localhost"}, method="POST")

    def write(self):
        urllib.request.urlopen(self._request, timeout=TIMEOUT_S, context=self._tls).close()

    def close(self):
        pass


def shell(command):
    variables = {**os.environ, "PGHOST": HOST, "PGPORT": str(PORT), "PGUSER": "postgres"}
    subprocess.run(["bash", "-euo", "pipefail", "-c", command], env=variables, check=True)


def measure(probe):
    """`probe(writer, event)` returns the longest write gap during the event, and the number of failed writes."""
    os.environ["PGPASSWORD"] = "unused"
    with Dujiang() as platform, Peer(SETTINGS, SCALE, standbys=2):
        platform.up()
        project = platform.data.with_name(APPLICATION)
        subprocess.run([platform.program, "app", "new", APPLICATION], cwd=project.parent, check=True, capture_output=True)
        platform.run("app", "deploy", str(project))
        platform.wait_healthy()
        shell("psql -q tpcb -c 'CREATE TABLE visits (id bigserial PRIMARY KEY); CREATE TABLE probe (id bigserial PRIMARY KEY)'; createdb copy")

        def writer(_number):
            try:
                return PostgresWriter([HOST], PORT, "postgres", "", "tpcb")
            except psycopg2.OperationalError:
                return VisitWriter(platform)

        def import_from(*source):
            operation = platform.run("db", "import", APPLICATION, "--replace", *source, "-o", "json")
            stats["events"].append(timeline(json.loads(operation), "requested"))

        def import_online():
            stats["online_s"] = seconds_of(lambda: import_from("--from", f"postgresql://postgres@{HOST}:{PORT}/tpcb?sslmode=disable"))

        def import_dump():
            shell(f"pg_dump --no-sync --file {project}/dump.sql tpcb")
            import_from("--file", f"{project}/dump.sql")

        stats = {"events": [], "peer_s": seconds_of(lambda: shell("pg_dump --format custom tpcb | pg_restore --dbname copy"))}
        shell("dropdb copy")
        stats["pause_ms"], _ = probe(lambda: writer, import_online)

        platform.run("db", "import", "finalize", APPLICATION)
        platform.run("db", "backup", APPLICATION)  # Returns when the first import's WAL is archived.
        stats["dump_s"] = seconds_of(import_dump)

    return stats
