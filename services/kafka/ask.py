"""Usage: ask.py status|configure|metrics

Sends the request to the member's JVM (Member.java), and prints the answer. The sidecar enforces the time limit.
"""

import socket
import sys


def ask(request):
    """Returns the answer's first line, which is "ok" or "error", and the rest of the answer."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect("/tmp/member.sock")
        connection.sendall(request.encode() + b"\n")
        answer = connection.makefile(encoding="utf-8")

        return answer.readline().strip(), answer.read()


def main():
    try:
        outcome, text = ask(sys.argv[1])
    except OSError as error:
        sys.exit(f"Kafka is not running: {error}")

    if outcome != "ok":
        sys.exit(text or "Kafka closed the connection without an answer")

    print(text)


main()
