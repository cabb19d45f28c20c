"""An HTTP server that describes each request exactly as it arrives. Some paths select an unusual response instead."""

import hashlib
import json
import os
import socketserver
import threading

MEGABYTE = b"0123456789" * 100_000
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
EMPTY = b"Content-Length: 0\r\n\r\n"

# The connection is closed after each of these, without notice.
RESPONSES = {
    "/cookies": b'HTTP/1.1 200 OK\r\nSet-Cookie: b=1; Expires=Wed, 21 Oct 2037 07:28:00 GMT\r\nSet-Cookie: a="x,y"; Secure\r\n' + EMPTY,
    "/redirect/relative": b"HTTP/1.1 302 Found\r\nLocation: ../login?next=%2F\r\n" + EMPTY,
    "/redirect/absolute": b"HTTP/1.1 308 Permanent Redirect\r\nLocation: http://other.example:81/\r\n" + EMPTY,
    "/names": b"HTTP/1.1 200 OK\r\nX_Under: 1\r\nX.Dot: 2\r\nX-Empty:\r\nX-Text: \xe5\xb7\x9d\r\n" + EMPTY,
    "/no-content": b"HTTP/1.1 204 No Content\r\n\r\n",
    "/not-modified": b'HTTP/1.1 304 Not Modified\r\nETag: W/"1"\r\n\r\n',
    "/range": b"HTTP/1.1 206 Partial Content\r\nContent-Range: bytes 1-2/9\r\nContent-Length: 2\r\n\r\nbc",
    "/challenge": b'HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm="a"\r\n' + EMPTY,
    "/maintenance": b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 9\r\nContent-Length: 4\r\n\r\nsoon",
    "/unassigned": b"HTTP/1.1 599 \r\n" + EMPTY,
    "/until-close": b"HTTP/1.0 200 OK\r\nContent-Encoding: br\r\n\r\nto the end",
    "/bare-newlines": b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
    "/chunked": b"HTTP/1.1 200 OK\r\n" + CHUNKED + b"1\r\na\r\n2;x=y\r\nbc\r\n0\r\n\r\n",
    "/accelerated": b"HTTP/1.1 200 OK\r\nX-Accel-Redirect: /no-content\r\n" + EMPTY,
    "/crash": b"",
}
released = threading.Semaphore(0)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        is_reused = False
        while line := self.rfile.readline():
            method, target, _ = line.decode("latin-1").split(" ")
            # This is what a client sees if the keep-alive timeout expires just as its request arrives.
            if is_reused and target == "/stale":
                return
            if not self.respond(method, target, self.read_headers()):
                return
            is_reused = True

    def read_headers(self):
        headers = {}
        while line := self.rfile.readline().strip():
            name, _, value = line.partition(b":")
            headers.setdefault(name.decode().lower(), []).append(value.strip().decode("latin-1"))
        return headers

    def read_body(self, headers):
        """Ignores a chunked body, as Django does."""
        remaining = int(headers.get("content-length", [0])[0])
        digest = hashlib.sha256()
        while block := self.rfile.read(min(remaining, 1 << 16)):
            digest.update(block)
            remaining -= len(block)
        return digest.hexdigest()

    def respond(self, method, target, headers):
        """Returns whether the connection stays open."""
        send = self.wfile.write
        digest = self.read_body(headers)

        if target in RESPONSES:
            send(RESPONSES[target])
        elif target == "/download":
            send(b"HTTP/1.0 200 OK\r\nContent-Length: 100000000\r\n\r\n")
            for _ in range(100):
                send(MEGABYTE)
        elif target in ["/events", "/truncated"]:
            send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + CHUNKED + b"6\r\nfirst\n\r\n")
            released.acquire()
            send(b"5\r\nlast\n\r\n0\r\n\r\n" if target == "/events" else b"")
        elif target == "/socket" and headers.get("upgrade") == ["websocket"]:
            send(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n")
            send(self.rfile.readline().upper())
        elif target == "/slow":
            threading.Event().wait()
        else:
            if target == "/release":
                released.release()
            body = json.dumps({"method": method, "target": target, "headers": headers, "body": digest}).encode()
            head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
            send(head if method == "HEAD" else head + body)
            return True

        return False


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


Server(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
