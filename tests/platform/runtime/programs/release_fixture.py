"""Responds with its version. It fails the requests that name that version in X-Break, and calls `back` for /call."""

import os
import sys
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

VERSION = Path("version").read_text()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = VERSION.encode()
        if self.path == "/call":
            request = urllib.request.Request(os.environ["SERVICE_BACK_URL"], headers={"baggage": self.headers["baggage"] or ""})
            body = urllib.request.urlopen(request).read()
        self.send_response(500 if self.headers["X-Break"] == VERSION else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.do_GET()

    def log_request(self, code="-", size="-"):
        pass


if VERSION == "crash":
    sys.exit("this version cannot start")
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
