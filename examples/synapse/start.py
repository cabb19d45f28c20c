"""Writes Synapse's configuration from the environment, and starts Synapse. Anybody can register with this example."""

import json
import os
import sys
from pathlib import Path

listener = {"port": int(os.environ["PORT"]), "bind_addresses": [os.environ["HOST"]], "type": "http", "resources": [{"names": ["client"]}]}
unlimited = {"per_second": 100, "burst_count": 1000}
configuration = {
    "server_name": "synapse.localhost",
    "listeners": [listener],
    "database": {"name": "psycopg2", "args": {"dsn": os.environ["DATABASE_URL"]}},
    "signing_key": f"ed25519 main {os.environ['SIGNING_KEY']}",
    "trusted_key_servers": [],
    "report_stats": False,
    "enable_media_repo": False,
    "enable_registration": True,
    "enable_registration_without_verification": True,
    "rc_message": unlimited,
    "rc_registration": unlimited,
}

path = Path(os.environ["TMPDIR"], "homeserver.yaml")
path.write_text(json.dumps(configuration))
os.execv(sys.executable, [sys.executable, "-m", "synapse.app.homeserver", "--config-path", path])
