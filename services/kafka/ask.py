"""Usage: ask.py status|configure|metrics|backup|verify|restore

Sends the request to the member's JVM (Member.java), and prints the answer. The sidecar enforces the time limit.
"""

import socket
import sys

CHUNK_BYTES = 1 << 16


def ask(request: str) -> tuple[bytes, str]:
    """Returns the outcome, which is "ok" or "error", and its text. Before the outcome, each number announces that many bytes of output."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect("/tmp/member.sock")
        connection.sendall(request.encode() + b"\n")
        while request in ("verify", "restore") and (chunk := sys.stdin.buffer.read(CHUNK_BYTES)):
            try:
                connection.sendall(chunk)
            except ConnectionError:
                break
        connection.shutdown(socket.SHUT_WR)

        answer = connection.makefile("rb")
        while (line := answer.readline().strip()).isdigit():
            sys.stdout.buffer.write(answer.read(int(line)))
        return line, answer.read(int(answer.readline() or 0)).decode()


def main() -> None:
    try:
        outcome, text = ask(sys.argv[1])
    except OSError as error:
        sys.exit(f"Kafka is not running: {error}")

    if outcome != b"ok":
        sys.exit(" ".join(text.split()) or "Kafka closed the connection without an answer")

    if text:
        print(text)


main()
