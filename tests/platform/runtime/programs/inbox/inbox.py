"""Stores each upload as most programs do: without `fsync` and without a rename."""

import http.server
import os
from pathlib import Path


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_POST(self):
        Path(self.translate_path(self.path)).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(201)
        self.send_header("Content-Length", "0")
        self.end_headers()


http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
