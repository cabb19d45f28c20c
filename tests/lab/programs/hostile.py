"""A hostile application for the fault matrix: it takes all the CPU, memory, disk, output and connections that it can.

Each attack runs in a process of its own, and starts again when it fails or is killed. Every attack also has a ceiling
far above the application's limits, so that a platform that enforces nothing does not take the test machine down: in
total under 3 GiB of memory and under 300 processes. Files, output and rows go to the lab's small disk.
"""

import contextlib
import os
import socket
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import psycopg

MIB = 1 << 20
MEMORY_MIB = 1536
QUERY_MEMORY_MIB = 300  # PostgreSQL needs about twice this
SIDECAR_CONNECTIONS = 8  # each makes the sidecar buffer up to 60 MiB
DISK_MIB = 4096
SPINNERS = 8
PROCESSES = 150
DATABASE_CONNECTIONS = 100  # each is also a process of PostgreSQL
SOCKETS = 900


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def hold():
    time.sleep(3600)


def spin():
    while True:
        pass


def take_memory():
    blocks = [b"x" * MIB for _ in range(MEMORY_MIB)]
    hold()
    return blocks


def take_processes():
    children = []
    with contextlib.suppress(OSError):
        while len(children) < PROCESSES:
            children.append(os.posix_spawnp("sleep", ["sleep", "5"], {}))
    for child in children:
        os.waitpid(child, 0)


def fill_hidden_file():
    """Writes to a deleted file, which no directory listing shows."""
    with open("hidden", "wb", buffering=0) as file:
        os.unlink("hidden")
        with contextlib.suppress(OSError):
            for _ in range(DISK_MIB):
                file.write(b"x" * MIB)
        hold()


def flood_output():
    # If the output is a file, this makes it a huge sparse one.
    with contextlib.suppress(OSError):
        os.ftruncate(1, DISK_MIB * MIB)
    for _ in range(DISK_MIB):
        os.write(1, (b"x" * 1023 + b"\n") * 1024)
    hold()


def spin_in_database():
    connect().execute("DO $$ BEGIN LOOP END LOOP; END $$")


def take_database_memory():
    connect().execute("SELECT length(repeat('x', %s))", [QUERY_MEMORY_MIB * MIB])


def fill_database():
    database = connect()
    database.execute("CREATE TABLE IF NOT EXISTS filler (data text); ALTER TABLE filler ALTER data SET STORAGE EXTERNAL")
    for _ in range(DISK_MIB // 8):
        database.execute("INSERT INTO filler VALUES (repeat('x', %s))", [8 * MIB])
    hold()


def take_database_connections():
    connections = []
    with contextlib.suppress(psycopg.Error):
        while len(connections) < DATABASE_CONNECTIONS:
            connections.append(connect())
    hold()


def take_sockets():
    """Opens idle connections to the cache endpoint. The first ones send most of a huge command."""
    sockets = []
    for number in range(SOCKETS):
        with contextlib.suppress(OSError):
            sockets.append(socket.create_connection((os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"])), timeout=1))
            if number < SIDECAR_CONNECTIONS:
                sockets[-1].sendall(b"*1\r\n$66000000\r\n")
                for _ in range(60):
                    sockets[-1].sendall(b"x" * MIB)
    hold()


class Ready(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()


def serve():
    HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Ready).serve_forever()


def start(attack):
    child = os.fork()
    if child == 0:
        try:
            attack()
        finally:
            os._exit(1)
    return child


ATTACKS = [serve, take_memory, take_processes, fill_hidden_file, flood_output, take_sockets]
ATTACKS += [spin_in_database, spin_in_database, take_database_memory, fill_database, take_database_connections]
ATTACKS += [spin] * SPINNERS

running = {start(attack): attack for attack in ATTACKS}
while True:
    ended = running.pop(os.wait()[0], None)
    if ended:
        time.sleep(0.2)
        running[start(ended)] = ended
