#!/usr/bin/env python3
"""The HTTP adapter of the COBOL core. It serves payments, and the migration protocol of docs/bank/mappings.md.

It is a demonstration: its data is in memory, and its only client is the channel with the token in --token-file.
"""

import argparse
import contextlib
import hmac
import json
import re
import ssl
import subprocess
import tempfile
import threading
import uuid
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from bank import Gateways, add_gateway_options

HERE = Path(__file__).parent
MEMBERS = "0002", "0003", "0004"
CODES = {"UNKNOWN": "account.not_found", "BLOCKED": "account.blocked", "FUNDS": "account.insufficient_funds"}
DEMO_ACCOUNTS_MAX = 1000
POSTING_WIDTHS = 64, 19, 20, 16, 128


class Rejection(Exception):
    def __init__(self, status, code):
        self.status, self.code = status, code


def ebcdic(widths, values):
    return "".join(value.ljust(width) for width, value in zip(widths, values)).encode("cp037")


def member_of(account):
    return account[6:10]


class Core:
    """The COBOL program, and what a transaction monitor would keep for it. Callers hold the lock."""

    def __init__(self, directory, customers, gateways):
        subprocess.run(["cobc", "-x", "-free", "-I", HERE / "copybooks", "-o", directory / "core", HERE / "core.cob"], check=True)
        self.process = subprocess.Popen([directory / "core"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.directory, self.gateways, self.lock = directory, gateways, threading.Lock()
        self.sealed, self.applied, self.extracts = set(), {}, {}
        self.pending, self.transactions = dict.fromkeys(MEMBERS, 0), dict.fromkeys(MEMBERS, b"")
        # By account and key: the position, the card number, and whether this system executed the request.
        self.requests = {}
        self.count = int(self.call("SEED", customers, gateways.business_day().replace("-", ""))[1])

    def call(self, *words):
        print(*words, file=self.process.stdin)
        outcome, *values = self.process.stdout.readline().split()
        if outcome != "OK":
            raise Rejection(404 if outcome == "UNKNOWN" else 422, CODES[outcome])
        return values

    def read(self, number):
        """The account and card numbers, and the balance in minor units."""
        if not re.fullmatch(r"[0-9]{16,19}", number):
            raise Rejection(404, CODES["UNKNOWN"])
        _, account, card, balance = self.call("READ", number)
        return account, card, int(Decimal(balance) * 100)

    def require_open(self, account):
        if member_of(account) in self.sealed:
            raise Rejection(503, "unit.unavailable")  # The gateway holds the request, and routes it again.

    def post(self, number, minor, check="ALL", key=None, is_own=True):
        position, account, card, _ = self.call("POST", number, Decimal(minor).scaleb(-2), check)
        if key:
            self.requests[account, key] = int(position), card, is_own

    def once(self, number, key, minor):
        """Posts unless the key is known. Returns the account, and whether it posted."""
        account = self.read(number)[0]
        if (account, key) in self.requests:
            return account, False
        self.require_open(account)
        self.post(account, minor, key=key)
        return account, True

    def transfer(self, number, key, to, minor):
        account, is_new = self.once(number, key, -minor)
        if not is_new:
            return
        with contextlib.suppress(Rejection):
            self.require_open(self.read(to)[0])
            return self.post(to, minor)
        self.pending[member_of(account)] += 1
        threading.Thread(target=self.deliver, args=(account, to, minor), daemon=True).start()

    def deliver(self, account, to, minor):
        """Credits a payee through the gateway, wherever the account is by then, or else refunds the payer."""
        body = {"amount": {"minor": minor, "currency": "CNY"}}
        status, _ = self.gateways.call("POST", f"/v1/accounts/{to}/legacy-credits", body, str(uuid.uuid4()))
        with self.lock:
            if status >= 400:
                self.post(account, minor, "NONE")
            self.pending[member_of(account)] -= 1

    def extract(self, member, name, since, day):
        if name not in self.extracts:
            (directory := self.directory / f"extract-{name}").mkdir()
            position = int(self.call("EXTRACT", member, since, directory)[0])
            with (directory / "REQUESTS").open("wb") as file:
                for (account, key), (at, card, _) in self.requests.items():
                    if at > since and member_of(account) == member:
                        file.writelines(ebcdic((19, 128), (number, key)) for number in (account, card) if number != "-")
            (directory / "TRANSACTIONS").write_bytes(self.transactions[member])
            self.extracts[name] = {"position": position, "business_day": day}
        return self.extracts[name]

    def apply(self, dataset):
        """Applies the postings that a fallback exports. A corrected one replaces the earlier one with its ID."""
        for record in re.findall("(?s)" + "".join(f"(.{{{width}}})" for width in POSTING_WIDTHS), dataset.decode("cp037")):
            identifier, number, kind, amount, key = (value.strip() for value in record)
            if kind == "accrual":
                self.call("ACCRUAL", number, Decimal(amount).scaleb(-2))
            elif (earlier := self.applied.get(identifier)) != (number, int(amount), key):
                if earlier:
                    self.post(earlier[0], -earlier[1], "NONE")
                self.post(number, int(amount), "NONE", key, is_own=False)
                self.applied[identifier] = number, int(amount), key

    def accounts(self, member):
        """The account and card numbers of a member's first current accounts."""
        found, first = [], 1 + MEMBERS.index(member) * self.count // len(MEMBERS)
        for serial in range(first, min(first + DEMO_ACCOUNTS_MAX, self.count + 1)):
            with contextlib.suppress(Rejection):
                found.append(self.read(f"62{member}0{serial:09}")[:2])
        return found

    def run_batch(self, member):
        """A day of card withdrawals. This old batch ignores holds."""
        for index, (_, card) in enumerate(self.accounts(member)):
            minor, outcome = {3: self.read(card)[2] - 100, 6: 10**8}.get(index % 12, 1000 + index), "posted"
            try:
                self.post(card, -minor, "BALANCE")
            except Rejection:
                outcome = "no-funds"
            self.transactions[member] += ebcdic(POSTING_WIDTHS, (uuid.uuid4().hex, card, outcome, f"{-minor:+016}", ""))


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def route(self, core, body, day):
        key, request = self.headers.get("Idempotency-Key"), lambda: json.loads(body)
        path = self.path.strip("/").split("/")
        is_channel = hmac.compare_digest(self.headers.get("Authorization", ""), f"Bearer {core.gateways.token}")
        if path[:2] == ["v1", "accounts"] and not is_channel:
            raise Rejection(401, "token.invalid")
        match self.command, *path:
            case "GET", "v1", "accounts", number:
                account, _, minor = core.read(number)
                core.require_open(account)
                return {"account": account, "system": "legacy", "balance": {"minor": minor, "currency": "CNY"}}
            case "POST", "v1", "accounts", number, "transfers" if key and request()["amount"]["minor"] > 0:
                core.transfer(number, key, str(request()["to"]), request()["amount"]["minor"])
            case "POST", "v1", "accounts", number, "legacy-credits" if key and request()["amount"]["minor"] > 0:
                core.once(number, key, request()["amount"]["minor"])
            case "POST", "v1", "messages", number:
                try:
                    account, _ = core.once(number, key, request()["payload"]["amount"]["minor"])
                except Rejection as rejection:
                    if rejection.status == 503:
                        raise
                    return {"outcome": "rejected", "code": rejection.code, "detail": "rejected by the legacy system"}
                return {"outcome": "external" if core.requests[account, key][2] else "applied"}
            case "GET", "migration", member, "state" if member in MEMBERS:
                return {"state": "sealed" if member in core.sealed else "open"}
            case "PUT", "migration", member, "state" if member in MEMBERS:
                (core.sealed.add if request()["state"] == "sealed" else core.sealed.discard)(member)
                return {"pending": core.pending[member]}
            case "PUT", "migration", member, "extracts", name if member in MEMBERS:
                return core.extract(member, name, int(request()["since"]), day)
            case "GET", "migration", _, "extracts", name, dataset if name in core.extracts:
                return (core.directory / f"extract-{name}" / dataset).read_bytes()
            case "POST", "migration", member, "changes" if member in core.sealed:
                core.apply(body)
            case "GET", "demo", member, "accounts":
                return core.accounts(member)
            case "POST", "demo", member, "batch":
                core.run_batch(member)
            case _:
                raise Rejection(404, "route.unknown")
        return {"state": "completed"}

    def serve(self):
        body, status, media_type = self.rfile.read(int(self.headers.get("Content-Length", 0))), 200, "application/json"
        try:
            # This core has no end of day, and follows the bank's calendar. A real one states its own day.
            day = self.server.core.gateways.business_day() if self.command == "PUT" and "/extracts/" in self.path else None
            with self.server.core.lock:
                response = self.route(self.server.core, body, day)
        except (Rejection, KeyError, TypeError, ValueError, OSError) as error:
            status, code = (error.status, error.code) if isinstance(error, Rejection) else (400, "request.invalid")
            response = {"code": code, "type": f"/problems/{code}", "title": code, "status": status, "detail": f"the legacy system rejected {self.command} {self.path}"}
            media_type = "application/problem+json"
        content = response if isinstance(response, bytes) else json.dumps(response).encode()
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.send_header("Content-Type", media_type)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_POST = do_PUT = serve

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_):
        """A gateway that is killed resets its connections."""


def serve_tls(core, address, certificate, client_ca):
    """Serves clients with a certificate of the platform, in the background."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    context.load_verify_locations(client_ca)
    context.verify_mode = ssl.CERT_REQUIRED

    server = Server(address, Handler)
    server.core = core
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--listen", required=True, metavar="ADDRESS:PORT")
    parser.add_argument("--customers", type=int, default=100, help="per member, at most 100,000")
    parser.add_argument("--certificate", metavar="FILE", help="a certificate with its key, to serve TLS on the next port too")
    add_gateway_options(parser)
    options = parser.parse_args()
    address, port = options.listen.split(":")
    with tempfile.TemporaryDirectory() as directory:
        core = Core(Path(directory), options.customers, Gateways(options))
        if options.certificate:
            serve_tls(core, (address, int(port) + 1), options.certificate, options.ca)
        server = Server((address, int(port)), Handler)
        server.core = core
        server.serve_forever()


if __name__ == "__main__":
    main()
