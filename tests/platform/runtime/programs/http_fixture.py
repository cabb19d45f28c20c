"""An application that uses its bindings on request, with stock drivers only.

The last segment of a path selects the action, whose arguments are the JSON body. Any other path describes the request.
"""

import base64
import hashlib
import http.client
import itertools
import json
import os
import signal
import socket
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import redis

INSTANCE = uuid.uuid4().hex
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
WRITE_INTERVAL = 0.05
sql_sessions, cache_sessions, writers = {}, {}, {}


def connect(url=None):
    return psycopg.connect(url or os.environ["DATABASE_URL"], autocommit=True, connect_timeout=40)


def execute(connection, statement):
    text, *parameters = [statement] if isinstance(statement, str) else statement
    cursor = connection.execute(text, parameters or None, prepare=bool(parameters))
    return cursor.fetchall() if cursor.description else None


def call_service(url, method="GET", body=None, headers=None):
    """Sends the URL's path without normalizing it."""
    address = urlsplit(url).netloc
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request(method, url.split(address, 1)[1], body, headers or {})
        response = connection.getresponse()
        return {"status": response.status, "body": response.read().decode()}
    finally:
        connection.close()


class Writer(threading.Thread):
    """Commits numbered rows with a prepared statement that depends on a session setting. Reconnects only after an error."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client, self.acknowledged, self.errors, self.stopping = client, [], [], threading.Event()

    def run(self):
        numbers = itertools.count()
        while not self.stopping.wait(WRITE_INTERVAL):
            try:
                with connect() as connection:
                    connection.execute(f"SET suite.client = '{self.client}'")
                    while not self.stopping.wait(WRITE_INTERVAL):
                        number = next(numbers)
                        with connection.transaction():
                            execute(connection, ["INSERT INTO commits VALUES (current_setting('suite.client'), %s)", number])
                        self.acknowledged.append(number)
            except psycopg.Error as error:
                self.errors.append(f"{error.sqlstate}: {error}")


class Actions:
    def __init__(self, request, body):
        self.request, self.body = request, body

    def describe(self):
        return {
            "instance": INSTANCE,
            "uid": os.getuid(),
            "pid": os.getpid(),
            "network": os.readlink("/proc/self/ns/net"),
            "env": dict(os.environ),
            "path": self.request.path,
            "headers": {name.lower(): value for name, value in self.request.headers.items()},
            "body_bytes": len(self.body),
        }

    def settings(self):
        return {name: json.loads(Path(os.environ[f"{name.upper()}_FILE"]).read_text()) for name in ["config", "secrets"]}

    def read(self, path):
        try:
            return {"text": Path(path).read_text(errors="replace")}
        except OSError as error:
            return {"error": type(error).__name__}

    def dial(self, host, port):
        with socket.socket() as connection:
            return {"connected": connection.connect_ex((host, port)) == 0}

    def sleep(self, seconds):
        time.sleep(seconds)
        return {}

    def hang(self):
        self.request.respond(200, {})
        os.kill(os.getpid(), signal.SIGSTOP)

    def log(self, line):
        print(line, flush=True)
        return {}

    def export(self, signal_name, request):
        """Sends a hexadecimal OTLP request to the endpoint that an OpenTelemetry SDK would use."""
        headers = dict(pair.split("=") for pair in os.environ.get("OTEL_EXPORTER_OTLP_HEADERS", "").split())
        headers["Content-Type"] = "application/x-protobuf"
        url = f"{os.environ['OTEL_EXPORTER_OTLP_ENDPOINT']}/v1/{signal_name}"
        return call_service(url, "POST", bytes.fromhex(request), headers)

    def sql(self, statements, session=None, url=None):
        """Returns the rows of the last statement. A named session stays open and never reconnects."""
        connection = sql_sessions.get(session)
        try:
            connection = connection or connect(url)
            return {"rows": [execute(connection, statement) for statement in statements][-1]}
        except psycopg.Error as error:
            return {"error": str(error), "sqlstate": error.sqlstate}
        finally:
            if session:
                sql_sessions[session] = connection
            elif connection:
                connection.close()

    def sqlstate(self, query, session):
        """Uses libpq directly, because psycopg 3.1 drops the SQLSTATE of an error after which the server closes the connection."""
        connection = sql_sessions[session].pgconn
        connection.send_query(query.encode())
        result = connection.get_result()
        sqlstate = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b""
        return {"sqlstate": sqlstate.decode(), "message": result.error_message.decode()}

    def cancel(self, session, method):
        """Cancels a slow INSERT as drivers do, by the key that the session got when it connected. Returns its SQLSTATE."""
        connection = sql_sessions[session]
        statement, pid = f"INSERT INTO commits SELECT '{session}', 1 FROM pg_sleep(10)", connection.info.backend_pid
        connection.pgconn.send_query(statement.encode())
        with connect() as other:
            while not execute(other, ["SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query = %s", statement]):
                time.sleep(WRITE_INTERVAL)
            if method == "protocol":
                connection.cancel()
            elif method == "parameter":
                other.execute("SELECT pg_cancel_backend(%s);", [str(pid)])
            else:
                other.execute(f"SELECT pg_cancel_backend({pid})")
        [result] = iter(connection.pgconn.get_result, None)
        return (result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b"").decode()

    def cache(self, commands, session=None, url=None):
        """Returns the reply to the last command. A named session stays open."""
        pool = redis.ConnectionPool.from_url(url or os.environ["REDIS_URL"], decode_responses=True, socket_timeout=5)
        connection = cache_sessions.get(session) or pool.make_connection()
        try:
            for command in commands:
                connection.send_command(*command)
                reply = connection.read_response()
            return {"reply": reply}
        except redis.RedisError as error:
            return {"error": f"{type(error).__name__}: {error}"}
        finally:
            if session:
                cache_sessions[session] = connection
            else:
                connection.disconnect()

    def call(self, url=None, service=None, path="", body=None):
        headers = {name: value for name, value in self.request.headers.items() if name.lower() == "traceparent"}
        if callee := self.request.headers["x-call-as"]:
            headers.update({"Host": callee, "dujiang-service": callee})
        return call_service((url or os.environ[f"SERVICE_{service.upper()}_URL"]) + path, "GET" if body is None else "POST", body, headers)

    def grpc(self, service, message, metadata):
        import grpc  # Only this action pays for its memory.

        with grpc.insecure_channel(os.environ[f"SERVICE_{service.upper()}_ADDRESS"]) as channel:
            response, call = channel.unary_unary("/suite.Echo/Unary").with_call(message.encode(), 30, list(metadata.items()))
        return {"response": response.decode(), **dict(call.trailing_metadata())}

    def nacos(self, kind, fields):
        """Sends one short request to Nacos, and returns the JSON at the end of the response."""
        import grpc

        def field(number, value):
            return bytes([number << 3 | 2, len(value)]) + value

        payload = field(2, field(3, kind.encode())) + field(3, field(2, json.dumps(fields).encode()))
        with grpc.insecure_channel("127.0.0.1:9848") as channel:
            response = channel.unary_unary("/Request/request")(payload, 30)
        return json.loads(response[response.index(b'{"') :])

    def job(self):
        with connect() as connection:
            execute(connection, ["INSERT INTO job_runs (instance, key) VALUES (%s, %s)", INSTANCE, self.request.headers["Idempotency-Key"]])
        return {}

    def message(self, seconds=0, **_):
        """Consumes an outbox message. The receipt is stored in the sender's database, which outlives this instance."""
        time.sleep(seconds)
        receipt = ["INSERT INTO receipts VALUES (%s, %s, %s)", self.request.headers["Idempotency-Key"], self.body.decode(), INSTANCE]
        response = call_service(os.environ["SERVICE_SHOP_URL"] + "/sql", "POST", json.dumps({"statements": [receipt]}))
        if response["status"] != 200 or "error" in json.loads(response["body"]):
            raise RuntimeError(f"cannot store the receipt: {response}")
        return {}

    def start_writer(self, client):
        writers[client] = Writer(client)
        writers[client].start()
        return {}

    def stop_writer(self, client):
        writer = writers[client]
        writer.stopping.set()
        writer.join()
        return {"acknowledged": writer.acknowledged, "errors": writer.errors}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        if self.headers.get("Upgrade", "").lower() == "websocket":
            return self.echo_frames()
        if self.path.startswith("/events/"):
            return self.stream_events(idle=int(self.path.removeprefix("/events/")))
        if self.path == "/unhealthy":
            print("the index is not loaded", flush=True)
            return self.respond(503, {})
        self.respond(200, Actions(self, b"").describe())

    def do_POST(self):
        actions = Actions(self, self.read_body())
        action = getattr(actions, self.path.rsplit("/", 1)[1], None)
        try:
            status, document = 200, action(**json.loads(actions.body or "{}")) if action else actions.describe()
        except Exception as error:
            print(f"{self.path} failed: {error!r}", flush=True)
            status, document = 500, {"exception": repr(error)}
        self.respond(status, document)

    def read_body(self):
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = bytearray()
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return bytes(body)

    def send_head(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def respond(self, status, document):
        body = json.dumps(document, default=str).encode()
        self.send_head(status, {"Content-Type": "application/json", "Content-Length": len(body)})
        self.wfile.write(body)

    def stream_events(self, idle):
        self.send_head(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
        for pause, chunk in [(0, b"data: first\n\n"), (idle, b"data: second\n\n"), (0, b"")]:
            time.sleep(pause)
            self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))

    def echo_frames(self):
        """Echoes WebSocket frames (RFC 6455) up to and including the Close frame, and responds to a Ping with a Pong."""
        accept = base64.b64encode(hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode()).digest()).decode()
        self.send_head(101, {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Accept": accept})
        self.close_connection = True
        while head := self.rfile.read(2):
            kind, length = head[0], head[1] & 0x7F
            extended = self.rfile.read({126: 2, 127: 8}.get(length, 0))
            mask, masked = self.rfile.read(4), self.rfile.read(int.from_bytes(extended, "big") or length)
            payload = bytes(byte ^ key for byte, key in zip(masked, itertools.cycle(mask)))
            self.wfile.write(bytes([0x8A if kind == 0x89 else kind, length]) + extended + payload)
            if kind == 0x88:
                return

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


Server((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
