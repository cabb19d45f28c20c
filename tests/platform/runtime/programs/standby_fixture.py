"""Runs SQL in named sessions that stay open: GET /?session=NAME&sql=TEXT. The session `primary` uses the primary."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import psycopg

sessions = {}


def execute(session, sql):
    try:
        if session not in sessions:
            url = os.environ["DATABASE_URL" if session == "primary" else "DATABASE_STANDBY_URL"]
            sessions[session] = psycopg.connect(url, autocommit=True)
        cursor = sessions[session].execute(sql)
        return {"value": cursor.fetchone()[0] if cursor.description else None}
    except psycopg.Error as error:
        if session == "primary":
            sessions.pop(session, None)
        return {"error": str(error)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        arguments = dict(parse_qsl(urlsplit(self.path).query))
        body = json.dumps(execute(**arguments) if arguments else {}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
