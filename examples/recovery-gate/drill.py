"""The load and the check of the recovery drill. Usage: drill.py load | check"""

import json
import os
import secrets
import sys
import time
from http.client import HTTPException
from urllib.request import urlopen

URL = os.environ["APPLICATION_URL"] + "/orders"
TIMEOUT_S = 20


def load():
    """Places about ten orders a second until the drill stops the process."""
    while True:
        order = secrets.token_hex(6)
        try:
            urlopen(URL, order.encode(), TIMEOUT_S).close()
            print("ack", order, flush=True)
        except (OSError, HTTPException) as error:
            # A request may fail while the data center is lost. The customer has then been promised nothing.
            print("failed", order, error, flush=True)
        time.sleep(0.1)


def check():
    """Fails if an acknowledged order does not exist."""
    acknowledged = set(sys.stdin.read().split())
    with urlopen(URL, timeout=TIMEOUT_S) as response:
        missing = acknowledged - set(json.load(response))

    if missing:
        sys.exit(f"{len(missing)} of {len(acknowledged)} acknowledged orders are missing")


{"load": load, "check": check}[sys.argv[1]]()
