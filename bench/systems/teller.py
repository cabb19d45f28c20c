"""The singleton that bench/singleton deploys. Stores a row for each request, and answers with its own start time."""

import http.server
import os
import time

STARTED_AT = time.time()

# This slow import must not delay the recorded start.
import psycopg


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
            connection.execute("INSERT INTO requests VALUES (%s)", [body.decode()])

        answer = str(STARTED_AT).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        """Writes no access log."""


http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
