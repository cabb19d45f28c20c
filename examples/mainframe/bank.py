#!/usr/bin/env python3
"""Clients of the bank for the migration example: launches its products, and sends payments between legacy numbers."""

import argparse
import collections
import http.client
import itertools
import json
import random
import signal
import ssl
import sys
import threading
import time
import urllib.request
import uuid
from pathlib import Path

SETTLE_TIMEOUT = 120


def add_gateway_options(parser):
    parser.add_argument("--gateways", required=True, metavar="ADDRESS:PORT,...")
    parser.add_argument("--ca", required=True, help="the platform's CA certificate")
    parser.add_argument("--token-file", required=True, type=Path)


class Gateways:
    def __init__(self, options):
        self.addresses, self.token = options.gateways.split(","), options.token_file.read_text().strip()
        self.tls, self.local = ssl.create_default_context(cafile=options.ca), threading.local()

    def call(self, method, path, body=None, key=None):
        """Repeats a request with the same key, at the next gateway, until its outcome is known."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json", "Idempotency-Key": key or str(uuid.uuid4())}
        may_have_executed = False
        for address in itertools.cycle(random.sample(self.addresses, len(self.addresses))):
            connection = getattr(self.local, "connection", None) or http.client.HTTPSConnection(address, timeout=45, context=self.tls)
            try:
                connection.request(method, path, body and json.dumps(body), headers)
                response, self.local.connection = connection.getresponse(), connection
                content = json.load(response)
                is_transient = response.status >= 500 or response.status in (408, 429) or content.get("code") == "idempotency.in_progress"
                # The adapter refunds a rejected credit, so an expired token must not hide an earlier attempt.
                if not is_transient and not (may_have_executed and response.getheader("Idempotency-Outcome") == "unknown"):
                    return response.status, content
            except (OSError, http.client.HTTPException, ValueError):
                pass
            may_have_executed = True
            connection.close()
            self.local.connection = None
            time.sleep(0.1)

    def business_day(self):
        """The open day of the unit with the first slot."""
        return self.call("GET", "/v1/accounts/000000000000000007/business-day")[1]["open"]


def launch_products(gateways, _):
    for code, product in json.loads(Path(__file__).with_name("products.json").read_text()).items():
        for action, body in ("versions", product), ("launches", {"version": 1, "from": gateways.business_day()}):
            status, response = gateways.call("POST", f"/v1/products/{code}/{action}", body, f"{code}-{action}")
            if status != 201:
                sys.exit(f"error: {code}: {response}")
        print(code, "launched")


def send_payments(gateways, options):
    """Pays until SIGTERM. Then every balance must be its first one plus the acknowledged payments."""
    listed = (json.load(urllib.request.urlopen(f"http://{options.legacy}/demo/{member}/accounts")) for member in options.members.split(","))
    accounts = [tuple(numbers) for member in listed for numbers in member[: options.accounts]]
    balance = lambda numbers: gateways.call("GET", f"/v1/accounts/{numbers[0]}")[1]["balance"]["minor"]
    expected, sent, statuses = {numbers: balance(numbers) for numbers in accounts}, [], collections.Counter()
    stop, lock, waits = threading.Event(), threading.Lock(), [0.0]

    def pay():
        while not stop.wait(options.interval):
            # Some requests are repeated much later, as after a lost response.
            is_repeat, (payer, payee), minor = bool(sent) and random.random() < 0.2, random.sample(accounts, 2), random.randint(1, 999)
            body = {"to": random.choice(payee), "amount": {"minor": minor, "currency": "CNY"}}
            request = random.choice(sent) if is_repeat else (f"/v1/accounts/{random.choice(payer)}/transfers", body, str(uuid.uuid4()))
            started, (status, response) = time.monotonic(), gateways.call("POST", *request)
            with lock:
                waits.append(time.monotonic() - started)
                statuses["acknowledged" if status < 300 else response["code"]] += 1
                if status < 300 and not is_repeat:
                    expected[payer], expected[payee] = expected[payer] - minor, expected[payee] + minor
                    sent.append(request)

    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    threads = [threading.Thread(target=pay) for _ in range(8)]
    for thread in threads:
        thread.start()
    print("paying", flush=True)
    for thread in threads:
        thread.join()
    deadline = time.monotonic() + SETTLE_TIMEOUT
    while (wrong := [numbers[0] for numbers in accounts if balance(numbers) != expected[numbers]]) and time.monotonic() < deadline:
        time.sleep(0.5)
    failures = {code: count for code, count in statuses.items() if code != "acknowledged"}
    print(f"{len(sent)} payments, {sum(failures.values())} failed, {len(wrong)} wrong balances; the longest request took {max(waits):.1f} s")
    if wrong or failures:
        sys.exit(f"error: {failures} {wrong}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["products", "payments"])
    parser.add_argument("--legacy", metavar="ADDRESS:PORT", help="the adapter, which lists the accounts")
    parser.add_argument("--members", default="0002,0003")
    parser.add_argument("--accounts", type=int, default=30, help="per member")
    parser.add_argument("--interval", type=float, default=0.2, help="seconds between the payments of each of eight clients")
    add_gateway_options(parser)
    options = parser.parse_args()
    {"products": launch_products, "payments": send_payments}[options.command](Gateways(options), options)


if __name__ == "__main__":
    main()
