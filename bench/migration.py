"""Measures the load and reconciliation of a million accounts, and the pause of a small and a large wave."""

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from backup import timed
from dujiang import NET, ROOT, Dujiang

ACCOUNTS, WAVE_CUSTOMERS = 1_000_000, (500, 50_000)
EXAMPLE = ROOT / "examples/mainframe"
TABLES = "customers", "accounts", "postings", "entries", "legacy_numbers"
SCOPES = "accounts:read,payments:write,ledger:read,catalog:write,legacy-credits:write"
BALANCE_MINOR, ACCRUED_MINOR = 500_000, 27


def packed(number, size):
    return bytes.fromhex(f"{abs(number):0{2 * size - 1}}{'d' if number < 0 else 'c'}")


def write_extract(directory):
    """One current account with accrued interest for each customer, in the layouts of the example but without cards."""
    directory.mkdir()
    name, amounts = bytes.fromhex("0e5bcf5bcf0f").ljust(22, b"\x40"), packed(BALANCE_MINOR, 8) + packed(ACCRUED_MINOR, 6) + b"\x40" * 27 + bytes(5) + b"\x0f"
    with (directory / "CUSTOMERS").open("wb") as customers, (directory / "MASTER").open("wb") as master:
        for serial in range(ACCOUNTS):
            customers.write(f"{serial:09}".encode("cp037") + name)
            master.write(f"6210330002{serial:09}{serial:09}00020001C".encode("cp037") + amounts)
    totals = {"2011": BALANCE_MINOR, "2231": ACCRUED_MINOR, "1001": -BALANCE_MINOR - ACCRUED_MINOR}
    (directory / "LEDGER").write_bytes(b"".join(f"00020001{code}".encode("cp037") + packed(ACCOUNTS * minor, 9) for code, minor in totals.items()))
    for dataset in "FREEZES", "SCHEDULE":
        (directory / dataset).touch()
    (directory / "copybooks").symlink_to(EXAMPLE / "copybooks")
    rules = (EXAMPLE / "mapping.yaml").read_text().split("\nfallback:")[0].split("  - type: ")
    (directory / "mapping.yaml").write_text("  - type: ".join([rules[0], *(it for it in rules if it.startswith(("customer", "account", "ledger")))]))


def start(platform):
    platform.up()
    platform.wait_healthy()
    platform.run("operator", "create", "checker", "--out", str(platform.data.with_name("checker.pem")))


def approve(platform, *request):
    operation = json.loads(platform.run(*request, "-o", "json"))["metadata"]["name"]
    platform.run("approve", operation, "--yes", "--identity", str(platform.data.with_name("checker.pem")))
    return json.loads(platform.run("operation", "watch", operation, "--timeout", "30m", "-o", "json"))


def load():
    """Seconds of the load, the reconciliation, and a COPY of the same rows into tables with the same indexes and no triggers."""
    with Dujiang() as platform:
        start(platform)
        write_extract(extract := platform.data.with_name("extract"))
        job = ["bench", "--application", "bank", "--mapping", str(extract / "mapping.yaml"), str(extract), "--out", str(extract)]
        seconds = {step: timed(lambda: platform.run("mainframe", step, *job)) for step in ("load", "reconcile")}

        def psql(unit, statement):
            commands = [word for table in TABLES for word in ("-c", statement.format(table=table, file=extract / f"{unit}-{table}"))]
            subprocess.run([platform.program, "db", "psql", unit, "--write", "--data", platform.data, "--", "-q", "-v", "ON_ERROR_STOP=1",
                            "-c", "SET statement_timeout = 0", *commands], check=True)

        for unit in (units := platform.units()):
            approve(platform, "db", "request-write", unit, "--reason", "benchmark")
            psql(unit, "\\copy (SELECT * FROM {table}) TO '{file}'")
            psql(unit, "CREATE TABLE bare_{table} (LIKE {table} INCLUDING ALL)")
        with ThreadPoolExecutor() as pool:
            seconds["copy"] = timed(lambda: list(pool.map(lambda unit: psql(unit, "\\copy bare_{table} FROM '{file}'"), units)))
        return seconds


def wave(customers):
    """Milliseconds for which a wave holds its requests, under the example's payments."""
    with Dujiang() as platform:
        start(platform)
        token, system, legacy = platform.data.with_name("token"), platform.data.with_name("system.json"), f"{NET}.41.1"
        token.write_text(platform.run("app-token", "bank", "--subject", "bench", "--claim", "principal_type=channel", "--claim", "member=0000", "--oauth-scope", SCOPES))
        client = ["--gateways", ",".join(f"{host}:{port}" for host, port in platform.gateways()), "--ca", platform.data / "ca.pem", "--token-file", token]
        script = lambda name, *args: [sys.executable, "-B", EXAMPLE / name, *args, *client]
        subprocess.run(script("bank.py", "products"), check=True, stdout=subprocess.DEVNULL)
        with subprocess.Popen(script("adapter.py", "--listen", f"{legacy}:8470", "--customers", str(customers))) as adapter:
            try:
                spec = {"address": legacy, "health_port": 8470, "backend": {"port": 8470, "legacy_of": "bank"}}
                system.write_text(json.dumps({"kind": "ExternalSystem", "metadata": {"name": "legacy-core"}, "spec": spec}))
                platform.run("apply", "-f", str(system))
                platform.run("mainframe", "wave", "plan", "bench", "--application", "bank", "--source", "legacy-core", "--selector", "0002",
                             "--mapping", str(EXAMPLE / "mapping.yaml"))
                while subprocess.run(["curl", "-s", "-o", "/dev/null", f"{legacy}:8470"], check=False).returncode:
                    time.sleep(0.2)
                with subprocess.Popen(script("bank.py", "payments", "--legacy", f"{legacy}:8470"), stdout=subprocess.PIPE, text=True) as payments:
                    try:
                        payments.stdout.readline()
                        result = approve(platform, "mainframe", "wave", "start", "bench")["status"]["result"]
                    finally:
                        payments.terminate()
                    print(" ", payments.stdout.read().strip(), file=sys.stderr)
                assert payments.returncode == 0, "a payment failed, or was lost or doubled"
                return result["pause_ms"]
            finally:
                adapter.terminate()
