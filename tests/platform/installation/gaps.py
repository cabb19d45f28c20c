"""Plays the bank's officers and channels after a loss. The load's journal is the channel's own record of its payments."""

import json
from datetime import datetime, timedelta, timezone
from pathlib import Path

import payments
from commands import run
from servers import ADDRESSES

GATEWAY = f"https://{ADDRESSES['guiyang-1a']}:8443"
LOAD_SUBJECT = "dujiang-load"
COUNTERPARTY = "999999999999"
SURVIVING_PAYOUTS = "SELECT concat_ws(',', account, amount_minor, currency, posting) FROM public.payouts WHERE route = '{route}'"
SURVIVING_REQUESTS = """
    SELECT concat_ws(',', account, CASE kind WHEN 'deposit' THEN -amount_minor ELSE amount_minor END, currency, posting) FROM public.postings
    WHERE kind IN ('deposit', 'transfer', 'transfer_out') AND idempotency_key IS NOT NULL"""


def token(kind, subject, scopes):
    claims = ["--claim", f"principal_type={kind}", "--claim", "member=0000"]
    return run("dujiang", "app-token", "bank", "--subject", subject, "--oauth-scope", scopes, *claims).strip()


def send(bearer, method, path, key, body, *options):
    headers = ["-H", f"authorization: Bearer {bearer}", "-H", f"idempotency-key: {key}", *options]
    run("curl", "-sS", "--fail-with-body", "--retry", 5, "--cacert", "ca.pem", "-X", method, *headers, "--json", json.dumps(body), GATEWAY + path)


def register_officers():
    provisioning = token("channel", "provisioning", "staff:write")
    for name in ["gu", "shen"]:
        send(provisioning, "PUT", f"/v1/members/0000/officers/{name}", name, {"name": name, "role": "head_office", "branch": "0000"})
    write_officer_tokens()


def write_officer_tokens():
    """Writes the files that the runbook names."""
    for name in ["gu", "shen"]:
        Path(f"{name}.jwt").write_text(token("officer", name, "corrections:write,orders:approve,gaps:dismiss"))


def acknowledged_payments():
    """The first attempts of the last load's acknowledged payments to other banks."""
    acknowledged = payments.acknowledged()
    load = payments.events("header")[-1]["run"]
    attempts = [line for line in payments.events("sent") if line["attempt"] == 1 and line["request"]["do"] == "payment"]
    return [line for line in attempts if line["key"].startswith(load) and line["key"] in acknowledged]


def surviving_payouts(route):
    return ledger_records(SURVIVING_PAYOUTS.format(route=route))


def ledger_records(query):
    return [line for unit in payments.UNITS for line in run("dujiang", "db", "psql", unit, "--", "-Atc", query).splitlines()]


def write_records(omitted=None):
    """Only the load has paid. The ledger stands in for the simulated clearing system, and for the requests of earlier loads."""
    exports = {"counter": [], "atm": [], "legacy": [], "drill": surviving_payouts("cash"), "clearing": surviving_payouts("clearing")}
    exports["drill"] += ledger_records(SURVIVING_REQUESTS)
    for line in acknowledged_payments():
        request = line["request"]
        exports["drill"].append(f"{request['from']},{request['amount']['minor']},{request['amount']['currency']},channel/0000/{LOAD_SUBJECT} {line['key']}")

    now = datetime.now(timezone.utc)
    period = f"{(now - timedelta(days=2)).isoformat()},{now.isoformat()}"
    lines = []
    for source, records in exports.items():
        if source != omitted:
            lines += [*records, f"end,{source},{period},{len(records)}"]

    Path("records.csv").write_text("\n".join(lines))


def failed_verification():
    """The output of a verification, which must fail."""
    findings = run("sh", "-c", "! dujiang-bank-tools discrepancies check --records records.csv 2>&1")
    print(findings, flush=True)
    return findings


def repeat_payments():
    """With the original subject, keys and IDs, so that only the lost ones are booked."""
    channel = token("channel", LOAD_SUBJECT, "payments:write,gaps:write")
    receipts = {line["key"]: line["outcome"] for line in payments.events("ended") if line["outcome"]["name"] == "acknowledged"}
    for line in acknowledged_payments():
        request = line["request"]
        body = {"bank": COUNTERPARTY, "account": request["to"], "name": "Er Lang", "amount": request["amount"]}
        original = receipts[line["key"]]["posting"]
        send(channel, "POST", f"/v1/accounts/{request['from']}/payments", line["key"], body, "-H", f"original-posting: {original}")
