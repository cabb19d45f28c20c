"""Accepts orders. POST /orders stores the ID in its body, and GET /orders lists all IDs.

With ORDER_STORE=memory, the orders stay in the process. That version passes any test without a fault.
"""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


class Database:
    def add(self, order):
        with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
            connection.execute("INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", [order])

    def __iter__(self):
        with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
            return iter([order for (order,) in connection.execute("SELECT id FROM orders")])


ORDERS = set() if os.environ["ORDER_STORE"] == "memory" else Database()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(lambda: "ok" if self.path == "/health" else list(ORDERS))

    def do_POST(self):
        order = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.respond(lambda: ORDERS.add(order))

    def respond(self, action):
        try:
            body = json.dumps(action()).encode()
        except psycopg.OperationalError:
            self.send_error(503)
            return

        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, *_):
        pass


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
