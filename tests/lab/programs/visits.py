"""An ordinary application for the fault matrix: each POST commits one row through the sidecar, and uses the cache."""

import contextlib
import os
import queue
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import redis

CACHE = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=0.5)
IDLE_CONNECTIONS = queue.SimpleQueue()


def execute(statement, *parameters):
    """Commits one statement on a pooled connection. A connection that fails does not return to the pool."""
    try:
        connection = IDLE_CONNECTIONS.get_nowait()
    except queue.Empty:
        connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
    connection.execute(statement, parameters)
    IDLE_CONNECTIONS.put(connection)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200)

    def do_POST(self):
        # A cache error counts as a miss.
        with contextlib.suppress(redis.RedisError):
            CACHE.incr("visits")
        try:
            execute("INSERT INTO visits VALUES (%s) ON CONFLICT DO NOTHING", self.headers["Idempotency-Key"])
        except psycopg.Error as error:
            print("cannot commit:", error, flush=True)
            self.respond(503)
        else:
            self.respond(200)

    def respond(self, status):
        self.send_response(status)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_request(self, code="-", size="-"):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


# The lock serializes instances that start at the same time.
execute("DO $$ BEGIN PERFORM pg_advisory_xact_lock(1); CREATE TABLE IF NOT EXISTS visits (key text PRIMARY KEY); END $$")
Server((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
