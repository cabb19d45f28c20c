"""Sends the same requests to program.py through nginx and through gateways, and compares what both ends see.

Usage: differential.py CERTIFICATE PROGRAM_PORT GATEWAY_PORT...

The parent process must be the one that runs the gateways and the sidecar, because its memory is measured.
"""

import contextlib
import hashlib
import http.client
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
REFERENCE = HERE.parents[5] / "docs/applications/compatibility.md"
CLIENT_ADDRESS = "127.0.0.9"
MEGABYTE = bytes(range(250)) * 4_000
MEMORY_GROWTH_KIB_MAX = 40_000
# The reference lists these as well.
IGNORED_REQUEST_HEADERS = {"connection", "traceparent", "dujiang-service", "dujiang-unit", "dujiang-epoch"}
IGNORED_RESPONSE_HEADERS = {"connection", "date", "server"}

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE


def send_head(port, target, headers=(), method="GET", host="shop.example:8443", version="1.1"):
    stream = TLS.wrap_socket(socket.create_connection(("127.0.0.1", port), 60, (CLIENT_ADDRESS, 0)))
    stream.sendall("\r\n".join([f"{method} {target} HTTP/{version}", f"Host: {host}", *headers, "", ""]).encode())
    return stream


def begin_response(stream, method="GET"):
    response = http.client.HTTPResponse(stream, method=method)
    response.begin()
    return response


def observe(response):
    """The status, headers and body. Of a proxy's own error page, only the status."""
    media_type = response.getheader("content-type")
    if media_type in ["text/html", "application/problem+json"]:
        return response.status

    names = {name.lower() for name in response.headers} - IGNORED_RESPONSE_HEADERS
    headers = {name: response.headers.get_all(name) for name in names}
    if media_type != "application/json":
        return response.status, headers, hashlib.file_digest(response, "sha256").hexdigest()

    # The length of a description includes the ignored headers.
    del headers["content-length"]
    request = json.loads(response.read() or "{}")
    for name in IGNORED_REQUEST_HEADERS:
        request.get("headers", {}).pop(name, None)
    return response.status, headers, request


def exchange(target, headers, port, body=(), method="GET", **options):
    with send_head(port, target, headers, method, **options) as stream:
        for block in body:
            stream.sendall(block)
        return observe(begin_response(stream, method))


def get(target, *headers, **options):
    return partial(exchange, target, headers, **options)


def post(target, *body, method="POST"):
    return get(target, f"Content-Length: {sum(map(len, body))}", body=body, method=method)


def chunked(*body):
    return get("/", "Transfer-Encoding: chunked", body=[b"%x\r\n%b\r\n" % (len(block), block) for block in [*body, b""]], method="POST")


def sequence(*cases):
    return lambda port: [case(port) for case in cases]


def expect_continue(port):
    with send_head(port, "/", ["Expect: 100-continue", f"Content-Length: {len(MEGABYTE)}"], "PUT") as stream:
        interim = stream.recv(100)
        stream.sendall(MEGABYTE)
        return interim, observe(begin_response(stream))


def event_stream(target, port):
    """The program continues only after the client has seen the first event."""
    with send_head(port, target) as stream:
        response = begin_response(stream)
        first = response.readline()
        post("/release")(port)
        try:
            return first, response.read()
        except (http.client.IncompleteRead, ConnectionError):
            return first, "truncated"


def websocket(port):
    with send_head(port, "/socket", ["Upgrade: websocket", "Connection: keep-alive, Upgrade"]) as stream:
        response = begin_response(stream)
        stream.sendall(b"ping\n")
        return response.status, response.getheader("upgrade"), response.fp.readline()


TARGETS = """/ /healthz /readyz /livez /metrics /metrics/sales /v1/messages /v1/aliases/1 //a//b/ /a%2Fb /a%20b+c /a;jsessionid=1 /a..b/...
    /%E5%B7%9D /川?q=川 /.well-known/x /a? /a?b=%zz&c[]=1&d={e}|^` /a?next=/../b /~a/@b:c,d=(e)*!$' /a[1]|{b} /a%252e
    /cookies /redirect/relative /redirect/absolute /names /no-content /not-modified /range /challenge /unassigned /until-close
    /bare-newlines /chunked /download"""

SAME = {
    **{target: get(target) for target in TARGETS.split()},
    **{method: post("/", b"a=1", method=method) for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "PROPFIND"]},
    **{method: get("/", method=method) for method in ["HEAD", "OPTIONS", "TRACE"]},
    "POST to a health path": post("/readyz", b"a"),
    "host without a port": get("/", host="shop.example"),
    "host in upper case": get("/", host="SHOP.example.:81"),
    "absolute target": get("https://shop.example:8443/a?b"),
    "HTTP/1.0": get("/chunked", version="1.0"),
    "forged forwarding": get("/", *[f"X-Forwarded-{name}: 1" for name in ["For", "Proto", "Host", "Port"]], "X-Real-IP: 1.2.3.4"),
    "sign-in": get("/", "Origin: https://shop.example:8443", "Authorization: Basic YTpi", "X-CSRFToken: t", "X-Api-Key: k"),
    "unusual names": get("/", "X-HTTP-Method-Override: PUT", "X-Original-Name: a", "Remote-Id: 1", "X-Device-IP: 2", "X-Host: b", "1: c"),
    "invalid names": get("/", "X_Under: 1", "X.Dot: 2"),
    "unusual values": get("/", "X-Empty:", "X-Text: 都江堰", "X-Twice: b", "X-Twice: a", "X-Space:   a  b  "),
    "cookies": get("/", 'Cookie: a=1; b="x,y"', "Cookie: c=" + "x" * 7_000),
    "long query": get("/?" + "x" * 7_000),
    "empty body": post("/"),
    "small chunked body": chunked(b"a", b"bc"),
    "large chunked body": chunked(MEGABYTE, b"a", MEGABYTE),
    "100 MB upload": post("/", *[MEGABYTE] * 100),
    "oversized upload": get("/", f"Content-Length: {(128 << 20) + 1}", method="POST"),
    "100 Continue": expect_continue,
    "event stream": partial(event_stream, "/events"),
    "truncated stream": partial(event_stream, "/truncated"),
    "WebSocket": websocket,
    "timeout": get("/slow"),
    "maintenance page": sequence(*[post("/maintenance")] * 5),
    "closed keep-alive connection": sequence(get("/"), post("/stale", b"a"), post("/stale", b"b"), get("/stale")),
}

# By their row in the reference.
DIFFERENT = {
    "Dot segments": get("/a/../b"),
    "Unescaped characters": get("/a<b>"),
    "Invalid escapes": get("/a%zz"),
    "Forwarding headers": get("/", "Forwarded: for=1.2.3.4", "X-Forwarded-Prefix: /a", "Proxy: a"),
    "Platform headers": get("/", "Dujiang-Caller: a"),
    "Hop-by-hop headers": get("/", "Connection: x-private", "X-Private: 1", "Proxy-Authorization: a"),
    "Size of the head": get("/", *[f"X-{number}: a" for number in range(101)]),
    "Writes without a body": get("/", method="DELETE"),
    "Response rewriting": get("/accelerated"),
    "Errors": post("/crash"),
}


@contextlib.contextmanager
def nginx(certificate, program_port):
    """Yields the port. nginx inherits the listener, so it needs neither a free port nor a wait."""
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        port = listener.getsockname()[1]
        text = (HERE / "nginx.conf").read_text()
        for name, value in {"PORT": port, "CERTIFICATE": certificate, "PROGRAM_PORT": program_port}.items():
            text = text.replace(f"@{name}@", str(value))
        Path(directory, "nginx.conf").write_text(text)

        command = ["/usr/sbin/nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr", "-g", "error_log stderr crit;"]
        with subprocess.Popen(command, env={"NGINX": f"{listener.fileno()};"}, pass_fds=[listener.fileno()]) as process:
            listener.close()
            try:
                yield port
            finally:
                process.terminate()


def peak_memory_kib():
    return int(Path(f"/proc/{os.getppid()}/status").read_text().split("VmHWM:")[1].split()[0])


def main(certificate, program_port, *gateway_ports):
    failures = [f"{name}: not in {REFERENCE.name}" for name in DIFFERENT if f"| {name} |" not in REFERENCE.read_text()]

    # A gateway holds this request until the program has started.
    get("/")(int(gateway_ports[0]))
    memory_before = peak_memory_kib()

    with nginx(certificate, program_port) as nginx_port:
        for name, case in {**SAME, **DIFFERENT}.items():
            expected = case(nginx_port)
            for number, port in enumerate(gateway_ports):
                actual = case(int(port))
                if (actual == expected) != (name in SAME):
                    failures.append(f"{name}:\n  nginx:     {expected!s:.900}\n  gateway {number}: {actual!s:.900}")

    growth = peak_memory_kib() - memory_before
    if growth > MEMORY_GROWTH_KIB_MAX:
        failures.append("a body was held in memory")

    print(f"{len(SAME)} equal cases, {len(DIFFERENT)} known differences, {growth} KiB of memory", *failures, sep="\n")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
