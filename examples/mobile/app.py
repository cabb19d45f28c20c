"""Mobile banking: an account's balance, and transfers from it.

The service has no credentials for the bank. It forwards the customer's access token with every call, and reads its own
database and cache only after the bank has accepted that token for the account. Amounts are decimal strings.
"""

import contextlib
import http.client
import json
import os
import pathlib
import re
import threading
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import psycopg
import redis
from psycopg.rows import dict_row

BANK = urlsplit(os.environ["SERVICE_BANK_URL"])
CACHE = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=0.5)
PAGE = pathlib.Path(__file__).with_name("index.html").read_bytes()
PAGE_POLICY = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'; frame-ancestors 'none'"
ACCOUNT_PATH = "/mobile/api/accounts/([0-9]{18})"
FORWARDED_HEADERS = ("Authorization", "Idempotency-Key", "traceparent", "tracestate")
# The bank's currencies that do not have two decimal places.
DECIMAL_PLACES = {"JPY": 0, "KRW": 0, "VND": 0, "BHD": 3, "KWD": 3}
BODY_BYTES_MAX = 4096
PAYEES_TTL_S = 60

SCHEMA = """
    CREATE TABLE IF NOT EXISTS transfers (
        posting text PRIMARY KEY,
        account text NOT NULL,
        payee text NOT NULL,
        amount numeric NOT NULL,
        state text NOT NULL,
        created_at timestamptz NOT NULL DEFAULT now()
    );
    CREATE INDEX IF NOT EXISTS transfers_by_account ON transfers (account, created_at)"""
INSERT_TRANSFER = "INSERT INTO transfers (posting, account, payee, amount, state) VALUES (%s, %s, %s, %s, %s) ON CONFLICT DO NOTHING"
RECENT_TRANSFERS = """
    SELECT posting, payee AS to, amount::text, state, to_json(created_at) AS at
    FROM transfers WHERE account = %s ORDER BY created_at DESC LIMIT 10"""
RECENT_PAYEES = "SELECT payee FROM transfers WHERE account = %s GROUP BY payee ORDER BY max(created_at) DESC LIMIT 5"


class Problem(Exception):
    """An error response (RFC 9457)."""

    def __init__(self, status, code, detail, outcome=None):
        super().__init__(detail)
        self.outcome = outcome
        self.document = {"status": status, "code": code, "detail": detail}


def query(statement, *parameters):
    with psycopg.connect(os.environ["DATABASE_URL"], row_factory=dict_row, autocommit=True) as database:
        cursor = database.execute(statement, parameters)
        return cursor.fetchall() if cursor.description else []


def to_decimal(money):
    return str(Decimal(money["minor"]).scaleb(-DECIMAL_PLACES.get(money["currency"], 2)))


def to_money(amount, currency):
    places = DECIMAL_PLACES.get(currency, 2)
    match = re.fullmatch(r"([0-9]{1,15})(?:\.([0-9]+))?", amount)
    if not match or len(match[2] or "") > places:
        raise Problem(400, "request.invalid", f"amount must be a decimal string with at most {places} decimal places")
    return {"minor": int(Decimal(amount).scaleb(places)), "currency": currency}


def recent_payees(account):
    """Reads through the cache, whose failure counts as a miss."""
    key = f"payees:{account}"
    with contextlib.suppress(redis.RedisError):
        if cached := CACHE.get(key):
            return json.loads(cached)
    payees = [row["payee"] for row in query(RECENT_PAYEES, account)]
    with contextlib.suppress(redis.RedisError):
        CACHE.set(key, json.dumps(payees), ex=PAYEES_TTL_S)
    return payees


class Handler(BaseHTTPRequestHandler):
    timeout = 30

    def do_GET(self):
        path = self.path.partition("?")[0]
        if path == "/health":
            self.respond(200, "text/plain", b"")
        elif path == "/mobile/":
            self.respond(200, "text/html; charset=utf-8", PAGE)
        else:
            self.dispatch(ACCOUNT_PATH, self.get_account)

    def do_POST(self):
        self.dispatch(f"{ACCOUNT_PATH}/transfers", self.transfer)

    def dispatch(self, pattern, operation):
        try:
            if not (match := re.fullmatch(pattern, self.path)):
                raise Problem(404, "not_found", "the path does not exist; an account number has 18 digits")
            try:
                status, document = operation(match[1])
            except psycopg.OperationalError as error:
                print("the database is unavailable:", error)
                raise Problem(503, "mobile.database_unavailable", "the database is unavailable; retry") from error
        except Problem as problem:
            self.respond(problem.document["status"], "application/problem+json", json.dumps(problem.document).encode(), problem.outcome)
        else:
            self.respond(status, "application/json", json.dumps(document).encode())

    def get_account(self, account):
        # This call authorizes everything below it.
        balance = self.call_bank("GET", account)[1]["balance"]
        transfers = query(RECENT_TRANSFERS, account)
        for transfer in transfers:
            if transfer["state"] == "in_transit":
                transfer["state"] = self.call_bank("GET", f"{account}/postings/{transfer['posting']}")[1]["state"]
                query("UPDATE transfers SET state = %s WHERE posting = %s AND state = 'in_transit'", transfer["state"], transfer["posting"])
        document = {"account": account, "balance": to_decimal(balance), "currency": balance["currency"]}
        return 200, document | {"payees": recent_payees(account), "transfers": transfers}

    def transfer(self, account):
        payee, amount, currency = self.read_fields("to", "amount", "currency")
        money = to_money(amount, currency)
        status, receipt = self.call_bank("POST", f"{account}/transfers", {"to": payee, "amount": money})
        # The bank has accepted the transfer, so a failure to record it must not be reported as its failure.
        try:
            if receipt.get("posting"):
                query(INSERT_TRANSFER, receipt["posting"], account, payee, to_decimal(money), receipt["state"])
                CACHE.delete(f"payees:{account}")
        except (psycopg.Error, redis.RedisError) as error:
            print(f"cannot update the history for posting {receipt['posting']}:", error)
        return status, receipt

    def read_fields(self, *names):
        """The values of string fields of the JSON request body."""
        with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
            length = int(self.headers["Content-Length"])
            if 0 <= length <= BODY_BYTES_MAX:
                body = json.loads(self.rfile.read(length))
                if all(isinstance(body[name], str) for name in names):
                    return [body[name] for name in names]
        raise Problem(400, "request.invalid", f"send a JSON object with Content-Length and the strings {', '.join(names)}")

    def call_bank(self, method, path, body=None):
        """Returns the status and document of a successful response, and raises the bank's problem otherwise."""
        headers = {name: self.headers[name] for name in FORWARDED_HEADERS if name in self.headers}
        headers["Content-Type"] = "application/json"
        try:
            with contextlib.closing(http.client.HTTPConnection(BANK.netloc, timeout=12)) as connection:
                connection.request(method, f"{BANK.path}/v1/accounts/{path}", body and json.dumps(body).encode(), headers)
                response = connection.getresponse()
                document = json.load(response)
        except (OSError, ValueError, http.client.HTTPException) as error:
            print("the bank did not respond:", type(error).__name__)
            raise Problem(502, "mobile.bank_unavailable", "the bank did not respond; retry with the same Idempotency-Key") from error
        if response.status >= 300:
            detail = document.get("detail") or document.get("title")
            raise Problem(response.status, document.get("code"), detail, response.getheader("Idempotency-Outcome"))
        return response.status, document

    def respond(self, status, content_type, body, outcome=None):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("Content-Security-Policy", PAGE_POLICY)
        if outcome:
            self.send_header("Idempotency-Outcome", outcome)
        if status == 401:
            self.send_header("WWW-Authenticate", "Bearer")
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code="-", size="-"):
        if not self.requestline.startswith("GET /health "):
            # Logs show only the last four digits of an account number.
            print(re.sub(r"[0-9]{14}(?=[0-9]{4})", "*", self.requestline), code)


class Server(ThreadingHTTPServer):
    request_queue_size = 128


def main():
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        # The lock serializes instances that start at the same time.
        database.execute("SELECT pg_advisory_xact_lock(1)")
        database.execute(SCHEMA)
    # Thread stacks count toward memory_mib.
    threading.stack_size(1 << 20)
    Server((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()


if __name__ == "__main__":
    main()
