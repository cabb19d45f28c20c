"""Mobile banking: a customer's accounts, deposits and loans, statements, and transfers.

The service has no credentials for the bank. It forwards the customer's access token with every call, and reads its own
database and cache only after the bank has accepted that token for the account. A native app sends the token itself; a
browser signs in (sign_in.py) and sends a session cookie. Amounts are decimal strings.
"""

import contextlib
import http.client
import json
import os
import re
import threading
import unicodedata
import uuid
from decimal import Decimal
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import flask
import psycopg
import redis
import waitress
from werkzeug.exceptions import HTTPException

import database
import sign_in

BANK = urlsplit(os.environ["SERVICE_BANK_URL"])
# A gateway holds a call while the bank's unit fails over.
BANK_TIMEOUT_S = 25
CACHE = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=0.5)
PAGE_POLICY = "default-src 'self'; img-src data:; frame-ancestors 'none'"
FORWARDED_HEADERS = ("Idempotency-Key", "traceparent", "tracestate")
# The bank's currencies that do not have two decimal places.
DECIMAL_PLACES = {"JPY": 0, "KRW": 0, "VND": 0, "BHD": 3, "KWD": 3}
PAYEES_TTL_S = 60

SAVE_PAYEE = """
    INSERT INTO payees (account, payee, holder, amount) VALUES (%s, %s, %s, %s) ON CONFLICT (account, payee)
    DO UPDATE SET holder = coalesce(excluded.holder, payees.holder), amount = excluded.amount, paid_at = now()"""
RECENT_PAYEES = """
    SELECT payee AS account, coalesce(holder, name) AS name, holder, amount::text FROM payees
    WHERE account = %s ORDER BY paid_at DESC LIMIT 5"""

app = sign_in.App(__name__, static_url_path="/mobile/static")
app.config["MAX_CONTENT_LENGTH"] = 4096
app.register_blueprint(sign_in.routes, url_prefix="/mobile")


class Problem(Exception):
    """An error response (RFC 9457). `outcome` is the bank's Idempotency-Outcome."""

    def __init__(self, status, code, detail, outcome=None):
        super().__init__(detail)
        self.outcome = outcome
        self.document = {"status": status, "code": code, "detail": detail}


def respond(document, status=200, content_type="application/json"):
    return flask.Response(json.dumps(document), status, content_type=content_type)


def to_decimal(money):
    return str(Decimal(money["minor"]).scaleb(-DECIMAL_PLACES.get(money["currency"], 2)))


def to_money(amount, currency):
    places = DECIMAL_PLACES.get(currency, 2)
    match = re.fullmatch(r"([0-9]{1,15})(?:\.([0-9]+))?", amount)
    if not match or len(match[2] or "") > places:
        raise Problem(400, "request.invalid", f"amount must be a decimal string with at most {places} decimal places")
    return {"minor": int(Decimal(amount).scaleb(places)), "currency": currency}


def to_account_number(typed: str) -> str:
    """Removes the spaces, invisible marks and full-width forms of a number that a person has typed or pasted."""
    characters = unicodedata.normalize("NFKC", typed)
    number = "".join(character for character in characters if not character.isspace() and unicodedata.category(character) != "Cf")
    if not re.fullmatch("[0-9]{18}", number):
        raise Problem(400, "account.number_invalid", "an account number has 18 digits and nothing else")
    return number


def session():
    """The browser's session, with `customer` and `access_token`."""
    if "session" not in flask.g:
        flask.g.session = sign_in.current_session()
    if not flask.g.session:
        raise Problem(401, "token.required", "sign in, or send the header `Authorization: Bearer TOKEN`")
    return flask.g.session


def call_bank(method, path, body=None):
    """Returns the status and document of a successful response, and raises the bank's problem otherwise."""
    received = flask.request.headers
    headers = {name: received[name] for name in FORWARDED_HEADERS if name in received}
    headers["Authorization"] = received.get("Authorization") or f"Bearer {session()['access_token']}"
    headers["Content-Type"] = "application/json"
    try:
        with contextlib.closing(http.client.HTTPConnection(BANK.netloc, timeout=BANK_TIMEOUT_S)) as connection:
            connection.request(method, f"{BANK.path}/v1/{path}", body and json.dumps(body).encode(), headers)
            response = connection.getresponse()
            document = json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        print("the bank did not respond:", type(error).__name__)
        raise Problem(502, "mobile.bank_unavailable", "the bank did not respond; retry with the same Idempotency-Key") from error

    if response.status >= 300:
        detail = document.get("detail") or document.get("title")
        raise Problem(response.status, document.get("code"), detail, response.getheader("Idempotency-Outcome"))
    return response.status, document


def read_bank(path):
    return call_bank("GET", path)[1]


def confirm_payee(number: str, name: str) -> dict[str, str]:
    """Returns the holder's masked name. The bank refuses if the account does not exist, or has another holder than `name`."""
    query = "?" + urlencode({"name": name}, errors="replace") if name else ""
    return read_bank(f"accounts/{number}/payee{query}")


def recent_payees(account):
    """Reads through the cache, whose failure counts as a miss."""
    key = f"saved-payees:{account}"
    with contextlib.suppress(redis.RedisError):
        if cached := CACHE.get(key):
            return json.loads(cached)
    payees = database.query(RECENT_PAYEES, account)
    with contextlib.suppress(redis.RedisError):
        CACHE.set(key, json.dumps(payees), ex=PAYEES_TTL_S)
    return payees


def describe_deposit(account):
    deposit = read_bank(f"accounts/{account['account']}/time-deposit")
    return {"principal": to_decimal(deposit["principal"]), "currency": account["currency"], "term": deposit.get("term")}


def unpaid_minor(instalment: dict[str, int]) -> int:
    scheduled = instalment["principal_minor"] + instalment["interest_minor"]
    return scheduled - instalment["principal_paid_minor"] - instalment["interest_paid_minor"]


def describe_loan(account):
    loan = read_bank(f"accounts/{account['account']}/loan")
    unpaid = [row for row in loan["schedule"] if unpaid_minor(row) > 0]
    description = {name: to_decimal(loan[name]) for name in ("principal", "outstanding")}
    description |= {name: loan[name] for name in ("rate", "is_credit_line")}
    description |= {"currency": account["currency"], "instalments": len(loan["schedule"]), "unpaid": len(unpaid)}

    # Only the bank's total has the penalty interest, and all instalments that are due.
    due = loan["due"]["total"]
    if loan["days_overdue"] > 0:
        description["overdue"] = {"days": loan["days_overdue"], "amount": to_decimal(due)}
    elif due["minor"] > 0:
        description["next"] = {"due": loan["next_accrual_day"], "amount": to_decimal(due)}
    elif unpaid:
        description["next"] = {"due": unpaid[0]["due"], "amount": to_decimal(due | {"minor": unpaid_minor(unpaid[0])})}
    return description


def describe_entry(entry: dict[str, Any]) -> dict[str, Any]:
    description = {name: entry.get(name) for name in ("kind", "text", "counterparty", "posting")}
    amounts = {"amount": to_decimal(entry["amount"]), "balance": to_decimal(entry["balance_after"])}
    return description | amounts | {"day": entry["booking_day"], "at": entry["created_at"]}


@app.url_value_preprocessor
def check_account(_endpoint, values):
    if values and "account" in values and not re.fullmatch("[0-9]{18}", values["account"]):
        raise Problem(404, "not_found", "an account number has 18 digits")


@app.get("/health")
def health():
    return ""


@app.get("/mobile/")
def page():
    return app.send_static_file("index.html")


@app.get("/mobile/api/customer")
def get_customer():
    """Everything that the signed-in customer holds."""
    if "Authorization" in flask.request.headers:
        raise Problem(400, "request.invalid", "only a signed-in browser can read this; with a token, read /mobile/api/accounts/ACCOUNT")

    customer = read_bank(f"customers/{quote(session()['customer'], safe='')}")
    holdings = {"name": customer["name"], "accounts": [], "deposits": [], "loans": []}
    for account in customer["accounts"]:
        if account["state"] == "closed":
            continue
        # A product's code starts with its general ledger class, such as personal-term.
        ledger_class = account["product"].partition(".")[0]
        if ledger_class.endswith("-current"):
            holdings["accounts"].append(describe_account(account))
        elif ledger_class.endswith("-loan"):
            holdings["loans"].append(describe_loan(account))
        else:
            holdings["deposits"].append(describe_deposit(account))
    return respond(holdings)


def describe_account(account):
    """Adds the available balance and the saved payees to an account that the bank has returned for this customer's token."""
    number = account["account"]
    funds = read_bank(f"accounts/{number}/holds")
    amounts = {name: to_decimal(funds[name]) for name in ("balance", "available")}
    return {"account": number} | amounts | {"currency": account["currency"], "payees": recent_payees(number)}


@app.get("/mobile/api/accounts/<account>")
def get_account(account):
    return respond(describe_account(read_bank(f"accounts/{account}")))


@app.get("/mobile/api/accounts/<account>/statement")
def get_statement(account):
    """One page of entries, newest first. `next_before` is the query parameter `before` of the next, earlier page."""
    before = flask.request.args.get("before")
    page = read_bank(f"accounts/{account}/entries" + (f"?{urlencode({'before': before})}" if before else ""))
    return respond({"entries": [describe_entry(entry) for entry in page["entries"]], "next_before": page.get("next_before")})


@app.get("/mobile/api/payee")
def get_payee() -> flask.Response:
    """The account in the query, with its holder's masked name, for the customer to confirm."""
    query = flask.request.args
    return respond(confirm_payee(to_account_number(query.get("account", "")), query.get("name", "").strip()))


@app.get("/mobile/api/accounts/<account>/transfers/<uuid:posting>")
def get_transfer(account: str, posting: uuid.UUID) -> flask.Response:
    """The current state of a transfer: in_transit, completed, or reversed with the reason."""
    document = read_bank(f"accounts/{account}/postings/{posting}")
    return respond({name: document.get(name) for name in ("posting", "state", "reason")})


@app.post("/mobile/api/accounts/<account>/transfers")
def transfer(account):
    try:
        # Requiring JSON keeps a form on another site from posting here with the customer's cookie.
        body = flask.request.get_json()
    except RecursionError as error:
        raise Problem(400, "request.invalid", "the JSON is nested too deeply; send one object of strings") from error

    fields = {"text": "", "name": ""} | body if isinstance(body, dict) else {}
    if not all(isinstance(fields.get(name), str) for name in ("to", "amount", "currency", "text", "name")):
        raise Problem(400, "request.invalid", "send a JSON object with the strings to, amount and currency, and optionally text and name")

    money = to_money(fields["amount"], fields["currency"])
    payee = to_account_number(fields["to"])
    holder = fields["name"].strip()
    if holder:
        try:
            confirm_payee(payee, holder)
        except Problem as problem:
            # The bank has not seen the Idempotency-Key, so this refusal says nothing about an earlier attempt.
            problem.outcome = "unknown"
            raise

    status, receipt = call_bank("POST", f"accounts/{account}/transfers", {"to": payee, "amount": money, "text": fields["text"]})
    # The bank has accepted the transfer, so a failure to save the payee must not be reported as the transfer's failure.
    try:
        database.query(SAVE_PAYEE, account, payee, holder or None, to_decimal(money))
        CACHE.delete(f"saved-payees:{account}")
    except (psycopg.Error, redis.RedisError, UnicodeError) as error:
        print("cannot save the payee:", error)
    return respond(receipt, status)


@app.errorhandler(Problem)
def report_problem(problem):
    response = respond(problem.document, problem.document["status"], "application/problem+json")
    if problem.outcome:
        response.headers["Idempotency-Outcome"] = problem.outcome
    if response.status_code == 401:
        response.headers["WWW-Authenticate"] = "Bearer"
    return response


@app.errorhandler(HTTPException)
def report_http_error(error):
    return report_problem(Problem(error.code, f"mobile.{error.name.lower().replace(' ', '_')}", error.description))


@app.errorhandler(psycopg.OperationalError)
def report_database_error(error):
    print("the database is unavailable:", error)
    return report_problem(Problem(503, "mobile.database_unavailable", "the database is unavailable; retry"))


@app.after_request
def finish(response):
    response.headers["Cache-Control"] = "no-store"
    response.headers["Content-Security-Policy"] = PAGE_POLICY
    if flask.request.path != "/health":
        # Logs show no query, which can hold an authorization code, and only the last four digits of an account number.
        print(flask.request.method, re.sub(r"[0-9]{14}(?=[0-9]{4})", "*", quote(flask.request.path)), response.status_code)
    return response


if __name__ == "__main__":
    database.create_schema()
    # Thread stacks count toward memory_mib.
    threading.stack_size(1 << 20)
    waitress.serve(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), threads=16)
