"""Customers who pay each other with their phones: through a DMZ gateway and the mobile service, into the bank."""

import functools
import random
import time
import uuid

from clients import CachedToken
from history import CUSTOMERS, VISITOR

# Payments cost the platform CPU time, and the demonstration should add less than a tenth of a core. But the longest pause,
# 1.5 intervals, must stay below the 5 s over which the console averages its request rate, or that rate would drop to zero.
INTERVAL_S = 3
NARRATIVES = ["早餐 Breakfast", "蔬菜 Vegetables", "茶叶 Tea", "水果 Fruit", "车费 Fare"]


def run(cli, dmz, state):
    """Makes one small payment in each interval, forever. The visitor's account is left to the visitor."""
    while not state.get("days_booked"):
        time.sleep(INTERVAL_S)
    cli.wait_for_mobile()

    accounts = state.get("accounts")
    customers = [customer for customer in CUSTOMERS if customer != VISITOR]
    tokens = {customer: CachedToken(functools.partial(cli.customer_token, customer)) for customer in customers}
    received_fen = dict.fromkeys(customers, 0)
    while True:
        # Of two customers, the one who has received more pays, so that no account ever runs empty.
        payee, payer = sorted(random.sample(customers, 2), key=received_fen.get)
        fen = random.randrange(300, 6_000, 10)
        body = {"to": accounts[payee], "amount": f"{fen // 100}.{fen % 100:02}", "currency": "CNY", "text": random.choice(NARRATIVES)}
        # DNS would spread the customers over all data centers.
        dmz.prefer_next()
        dmz.call(tokens[payer], "POST", f"/mobile/api/accounts/{accounts[payer]}/transfers", body, str(uuid.uuid4()))
        received_fen[payer] -= fen
        received_fen[payee] += fen
        time.sleep(random.uniform(0.5, 1.5) * INTERVAL_S)
