"""Counts visits in the application's database."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg

GREETING = "hello"


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"])


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/health":
            return self.respond({})
        with connect() as database:
            (visits,) = database.execute("SELECT count(*) FROM visits").fetchone()
        self.respond({"greeting": GREETING, "visits": visits})

    def do_POST(self):
        with connect() as database:
            (visit,) = database.execute("INSERT INTO visits DEFAULT VALUES RETURNING id").fetchone()
        self.respond({"visit": visit})

    def respond(self, document):
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code="-", size="-"):
        if self.path != "/health":
            print(self.command, self.path, code)


with connect() as database:
    # Instances start at the same time.
    database.execute("SELECT pg_advisory_xact_lock(1)")
    database.execute("CREATE TABLE IF NOT EXISTS visits (id bigserial PRIMARY KEY, at timestamptz NOT NULL DEFAULT now())")
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
