"""Writes numbered orders. Its commits are asynchronous, so they are visible on the primary before they are replicated."""

import os
import threading
import time
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import psycopg

WRITE = "WITH next AS (UPDATE counter SET value = value + 1 RETURNING value) INSERT INTO orders (value) TABLE next"
PAUSE = 0.3

server = ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()

while True:
    try:
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, options="-c synchronous_commit=off") as database:
            while True:
                database.execute(WRITE)
                time.sleep(PAUSE)
    except psycopg.Error as error:
        print(error)
        time.sleep(PAUSE)
