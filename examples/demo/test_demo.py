"""Tests of the demonstration that need no platform: /usr/bin/python3 -B -m unittest discover examples/demo"""

import collections
import datetime
import json
import logging
import os
import pathlib
import runpy
import sys
import tempfile
import threading
import unittest
from unittest import mock
from urllib.parse import parse_qsl, urlencode, urlsplit

import flask
import requests
from werkzeug.serving import make_server

import balancer
import clients
import history
import provider
from state import State

HERE = pathlib.Path(__file__).parent
sys.path.append(str(HERE.parent / "mobile"))
import sign_in

with mock.patch.dict(os.environ, SERVICE_BANK_URL="http://bank.invalid", REDIS_URL="redis://cache.invalid"):
    import app as mobile

prepare = runpy.run_path(str(HERE / "run"))["prepare"]
logging.getLogger("werkzeug").setLevel(logging.ERROR)
os.environ["no_proxy"] = "*"


class WithDirectory(unittest.TestCase):
    def setUp(self):
        self.data = self.enterContext(tempfile.TemporaryDirectory())


class WaitingForMobile(unittest.TestCase):
    def wait(self, applications):
        cli = clients.Cli("dujiang", "data")
        with mock.patch.object(cli, "run", return_value=json.dumps(applications)):
            cli.wait_for_mobile()

    def test_returns_for_a_running_service(self):
        self.wait([{"metadata": {"name": "mobile"}, "spec": {}}])

    def test_reports_a_missing_or_suspended_service(self):
        for applications in [], [{"metadata": {"name": "mobile"}, "spec": {"suspended": True}}]:
            with self.assertRaisesRegex(RuntimeError, "is not running"):
                self.wait(applications)

    def test_reports_why_the_service_has_failed_to_start(self):
        condition = {"type": "Updated", "status": "False", "reason": "No module named 'flask'"}
        with self.assertRaisesRegex(RuntimeError, "No module named 'flask'"):
            self.wait([{"metadata": {"name": "mobile"}, "spec": {}, "status": {"conditions": [condition]}}])


class Preparation(WithDirectory):
    def prepare(self, may_seed):
        return prepare({"data": self.data, "may_seed": may_seed, "arguments": {"bank": ["--cut-off", "22:00", "--bic", "X"]}})

    def test_declines_a_platform_that_has_run_without_it(self):
        self.assertIn("declined", self.prepare(False))

    def test_does_not_resume_seeding_after_a_start_without_it(self):
        self.prepare(True)
        State(self.data).update(days_booked=3)
        self.assertIn("declined", self.prepare(False))

    def test_keeps_its_first_day_and_password_once_seeded(self):
        first = self.prepare(True)
        self.assertEqual(first["arguments"]["bank"], ["--bic", "X", "--first-day", history.first_day().isoformat()])
        password = State(self.data).get("password")
        State(self.data).update(is_seeded=True)
        with mock.patch.object(history, "DAYS", 40):
            self.assertEqual(self.prepare(False), first)
        self.assertEqual(State(self.data).get("password"), password)


class FakeBank:
    """Keeps the requests by idempotency key, and fails once at the request number `fail_at`, after executing it."""

    def __init__(self, open_day, fail_at=None):
        self.open_day = open_day
        self.fail_at = fail_at
        self.requests = {}
        self.cli = mock.Mock()

    def business_day_paths(self):
        return []

    def advance(self, _paths, target):
        self.open_day = max(self.open_day, target)
        return self.open_day

    def call(self, method, path, body, key):
        assert self.requests.setdefault(key, (path, body, self.open_day)) == (path, body, self.open_day)
        if len(self.requests) == self.fail_at:
            self.fail_at = None
            raise ConnectionError
        return {"account": key}


class History(WithDirectory):
    def seed(self, bank, data=None):
        state = State(data or self.data)
        state.update(first_day=history.first_day().isoformat())
        history.seed(bank, mock.Mock(), state, balancer.Progress())

    def test_interrupted_seeding_books_the_same_requests_on_the_same_days(self):
        complete = FakeBank(history.first_day())
        self.seed(complete)
        for fail_at in 1, 20, 45, len(complete.requests):
            with self.subTest(fail_at), tempfile.TemporaryDirectory() as data:
                bank = FakeBank(history.first_day(), fail_at)
                self.assertRaises(ConnectionError, self.seed, bank, data)
                self.seed(bank, data)
                self.assertEqual(bank.requests, complete.requests)

    def test_adds_nothing_to_a_bank_that_follows_the_calendar(self):
        bank = FakeBank(datetime.date.today())
        self.assertRaises(RuntimeError, self.seed, bank)
        self.assertEqual(bank.requests, {})

    def test_every_debit_is_covered_without_any_incoming_transfer(self):
        balances = collections.Counter()
        for day in range(history.DAYS):
            for customer, resource, body in history.requests_of(day, dict.fromkeys(history.CUSTOMERS)):
                balances[customer] += body["amount"]["minor"] * (1 if resource in ("deposits", "loans") else -1)
                self.assertGreater(balances[customer], 200_000, (day, customer))

    def test_business_day_changes_at_the_cut_off_in_china(self):
        for now, day in ("2026-03-01T13:59Z", 1), ("2026-03-01T14:00Z", 2), ("2026-03-01T16:01Z", 2):
            self.assertEqual(history.due_day(datetime.datetime.fromisoformat(now), "22:00"), datetime.date(2026, 3, day))


class SignIn(WithDirectory):
    """The mobile service's client against the real provider."""

    def setUp(self):
        super().setUp()
        server = make_server("127.0.0.1", 0, None)
        self.issuer = f"http://127.0.0.1:{server.server_port}"
        client = provider.Client("mobile", "client secret", "http://localhost/mobile/callback")
        server.app = provider.create_app(self.issuer, client, "li", "right", self.issue_token)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)

        self.file = pathlib.Path(self.data, "settings.json")
        self.settings = dict(zip(sign_in.SETTINGS, [self.issuer, client.id, client.redirect_uri, client.secret]))
        self.file.write_text(json.dumps(self.settings))
        self.enterContext(mock.patch.dict(os.environ, CONFIG_FILE=str(self.file), SECRETS_FILE=str(self.file)))
        self.sessions = {}
        self.enterContext(mock.patch.object(sign_in.database, "query", self.query))
        self.enterContext(mock.patch("builtins.print"))

        app = sign_in.App("mobile")
        app.register_blueprint(sign_in.routes, url_prefix="/mobile")
        app.add_url_rule("/mobile/session", "session", lambda: flask.jsonify(sign_in.current_session()))
        self.browser = app.test_client()

    def issue_token(self, user, scopes):
        self.token_scopes = scopes
        return f"token of {user}", 60

    def query(self, statement, digest, *values):
        if statement == sign_in.CREATE:
            self.sessions[digest] = values[:2]
        elif statement == sign_in.DELETE:
            self.sessions.pop(digest, None)
        return [self.sessions[digest]] if digest in self.sessions else []

    def authorize(self, password="right", **changes):
        """Starts a sign-in, with changed parameters, and returns the parameters of the provider's redirect."""
        url, _, query = self.browser.get("/mobile/sign-in").location.partition("?")
        query = urlencode(dict(parse_qsl(query)) | changes)
        response = requests.post(f"{url}?{query}", {"user": "li", "password": password}, allow_redirects=False)
        return dict(parse_qsl(urlsplit(response.headers.get("Location", "")).query))

    def session_after(self, parameters):
        self.assertEqual(self.browser.get("/mobile/callback", query_string=parameters).status_code, 303)
        return self.browser.get("/mobile/session").json

    def test_password_opens_a_session_until_sign_out(self):
        self.assertEqual(self.session_after(self.authorize()), ["li", "token of li"])
        self.browser.post("/mobile/sign-out")
        self.assertEqual(self.sessions, {})

    def test_token_has_only_the_requested_scopes(self):
        cases = {"openid": [], "openid accounts:read": ["accounts:read"], sign_in.SCOPES: ["accounts:read", "payments:write"]}
        for requested, granted in cases.items():
            with self.subTest(requested):
                self.session_after(self.authorize(scope=requested))
                self.assertEqual(self.token_scopes, granted)

    def test_provider_refuses_a_scope_that_customers_do_not_have(self):
        self.assertEqual(self.authorize(scope="openid cash:write").get("error"), "invalid_scope")

    def test_authorization_header_does_not_break_a_sign_in(self):
        self.assertEqual(self.browser.get("/mobile/sign-in", headers={"Authorization": "Bearer x"}).status_code, 302)

    def test_provider_issues_no_code_for_a_bad_request(self):
        for changes in {"password": "wrong"}, {"code_challenge_method": "plain"}, {"code_challenge": ""}, {"nonce": ""}, {"client_id": "shop"}, {"redirect_uri": "http://evil/"}:
            self.assertNotIn("code", self.authorize(**changes), changes)

    def test_tampered_sign_in_opens_no_session(self):
        for changes in {"state": "other"}, {"nonce": "other"}, {"code_challenge": "x" * 43}:
            parameters = self.authorize(**changes)
            self.assertIn("code", parameters)
            self.assertIsNone(self.session_after(parameters), changes)

    def test_code_is_useless_without_the_client_secret(self):
        self.file.write_text(json.dumps(self.settings | {"oidc-client-secret": "guess"}))
        self.assertIsNone(self.session_after(self.authorize()))

    def test_id_token_of_another_issuer_opens_no_session(self):
        self.file.write_text(json.dumps(self.settings | {"oidc-issuer": f"{self.issuer}/"}))
        self.assertIsNone(self.session_after(self.authorize()))

    def test_removing_the_provider_ends_sessions(self):
        self.session_after(self.authorize())
        self.file.write_text("{}")
        self.assertIsNone(self.browser.get("/mobile/session").json)
        self.assertEqual(self.browser.get("/mobile/sign-in").location, "/mobile/#notConfigured")


class Tokens(unittest.TestCase):
    def test_command_asks_for_exactly_the_given_scopes(self):
        cli = clients.Cli("dujiang", "data")
        for scopes, expected in ([], []), (["accounts:read"], ["--oauth-scope=accounts:read"]):
            with mock.patch.object(cli, "run") as run:
                cli.customer_token("li", scopes)
            self.assertEqual([option for option in run.call_args.args if "scope" in option], expected)


class Balancer(unittest.TestCase):
    def test_forwards_the_token_but_no_unlisted_header(self):
        dmz = mock.Mock()
        dmz.request.return_value = mock.Mock(data=b"", status=200, headers={})
        site = balancer.create_app(dmz, balancer.Progress(is_done=True)).test_client()

        site.get("/mobile/api/accounts/1", headers={"Authorization": "Bearer x", "X-Forwarded-For": "10.0.0.1"})
        dmz.request.assert_called_once_with("GET", "/mobile/api/accounts/1", {"Authorization": "Bearer x"}, None)


class MobileApi(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch("builtins.print"))
        self.phone = mobile.app.test_client()
        self.headers = {"Authorization": "Bearer x", "Content-Type": "application/json"}

    def test_malformed_transfer_is_a_bad_request(self):
        for body in "[" * 4000, "[" * 5000, '{"a":' * 2000, "9" * 5000, b"\xff", "", "null", '{"to": 1}':
            with self.subTest(start=body[:8], length=len(body)):
                response = self.phone.post(f"/mobile/api/accounts/{'0' * 18}/transfers", data=body, headers=self.headers)
                self.assertEqual(response.status_code, 400)

    def test_customer_overview_does_not_ask_for_the_token_that_was_sent(self):
        response = self.phone.get("/mobile/api/customer", headers=self.headers)
        self.assertEqual((response.status_code, response.json["code"]), (400, "request.invalid"))

    def bank(self, *responses: dict | Exception) -> mock.Mock:
        """Makes the bank answer the service's calls with these documents or problems, in order."""
        answers = [response if isinstance(response, Exception) else (200, response) for response in responses]
        return self.enterContext(mock.patch.object(mobile, "call_bank", side_effect=answers))

    def test_transfer_to_another_name_is_not_sent(self):
        bank = self.bank(mobile.Problem(422, "account.name_mismatch", "held under another name"))
        body = {"to": "０３９９ 6000 0000 0000 31", "name": "王建国", "amount": "1.00", "currency": "CNY"}
        response = self.phone.post(f"/mobile/api/accounts/{'0' * 18}/transfers", json=body, headers=self.headers)

        self.assertEqual((response.status_code, response.headers["Idempotency-Outcome"]), (422, "unknown"))
        bank.assert_called_once_with("GET", f"accounts/039960000000000031/payee?{urlencode({'name': '王建国'})}")

    def test_statement_continues_before_the_cursor(self):
        entry = {"kind": "transfer", "text": "Tea", "posting": "p", "counterparty": {"account": "2"}}
        amounts = {"amount": history.cny(-1250), "balance_after": history.cny(100)}
        bank = self.bank({"entries": [entry | amounts | {"booking_day": "2027-01-04", "created_at": "2027-01-03T15:00:00Z"}], "next_before": 7})
        response = self.phone.get(f"/mobile/api/accounts/{'0' * 18}/statement?before=9%26limit=1", headers=self.headers)

        bank.assert_called_once_with("GET", f"accounts/{'0' * 18}/entries?before=9%26limit%3D1")
        shown = entry | {"amount": "-12.50", "balance": "1.00", "day": "2027-01-04", "at": "2027-01-03T15:00:00Z"}
        self.assertEqual(response.json, {"entries": [shown], "next_before": 7})

    def describe_loan(self, schedule: list[tuple[str, int, int]], due_minor: int = 0, days_overdue: int = 0) -> dict:
        unpaid = {"principal_paid_minor": 0, "interest_paid_minor": 0}
        rows = [{"due": due, "principal_minor": principal, "interest_minor": interest} | unpaid for due, principal, interest in schedule]
        loan = {"principal": history.cny(3_000_000), "outstanding": history.cny(3_000_000), "rate": "4%", "is_credit_line": False}
        self.bank(loan | {"schedule": rows, "due": {"total": history.cny(due_minor)}, "days_overdue": days_overdue})
        return mobile.describe_loan({"account": "1", "currency": "CNY"})

    def test_overdue_amount_includes_the_penalty(self):
        loan = self.describe_loan([("2026-02-01", 120_000, 11_547)], due_minor=131_764, days_overdue=9)
        self.assertEqual((loan["overdue"], loan.get("next")), ({"days": 9, "amount": "1317.64"}, None))

    def test_instalment_of_only_interest_is_counted(self):
        loan = self.describe_loan([(f"2026-{month:02}-01", 3_000_000 if month == 12 else 0, 10_000) for month in range(1, 13)])
        self.assertEqual((loan["unpaid"], loan["next"]), (12, {"due": "2026-01-01", "amount": "100.00"}))
