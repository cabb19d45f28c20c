"""Takes a change feed to an unmodified Debezium through moves, a failover, a major upgrade, a restore and a split.

Each write raises a counter and inserts an order with the counter's value. The warehouse must therefore see the counter's
values and the orders as 1, 2, 3 and so on. Events may repeat, but must not skip a value.

The script needs root, a running platform with PostgreSQL 18.6, and the variables that suite.py describes. After `deploy`,
any phase can run by itself, but `split` must be the last.
"""

import argparse
import json
import shutil
import sys
from datetime import datetime, timezone
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from cluster import DATA, DATA_CENTERS, dujiang, psql, unique, wait_for
from deployments import ROOT, member, report

SOURCE, CONSUMER, FEED = "till", "warehouse", "sales"
TIMEOUT = 300


def deploy():
    for project in ["tests/platform/runtime/programs/till", "examples/warehouse"]:
        copy = shutil.copytree(ROOT / project, Path(WORKSPACE.name, unique("project")), ignore=shutil.ignore_patterns("target"))
        member().run("app", "deploy", copy)

    member().run("db", "feed", "create", FEED, "--application", SOURCE, "--consumer", CONSUMER, "--tables", "counter,orders")
    member().run("wait", "feed", FEED, "--for", "condition=Ready")
    connect(SOURCE)


def connect(prefix):
    """Starts a connector. Offsets are stored by topic prefix, so a new prefix takes a new snapshot."""
    properties = json.loads(dujiang("db", "feed", "config", FEED, "-o", "json")) | {"topic.prefix": prefix}
    dujiang("config", "set", CONSUMER, "connector=" + "\n".join(f"{key}={value}" for key, value in properties.items()))
    wait_for_state("Streaming")

    # Until the snapshot is stored, `verify` would check the events of the previous connector.
    newest = "SELECT event #>> '{source,name}' FROM events ORDER BY number DESC LIMIT 1"
    wait_for("the snapshot", lambda: psql(CONSUMER, newest).strip() == prefix)
    verify()


def wait_for_state(state):
    def observe():
        return cluster.get("feed", FEED)["status"]["units"].get(SOURCE, {})

    return wait_for(f"the state {state}", observe, lambda unit: unit.get("state") == state, TIMEOUT)


def received(table):
    """The values of the newest connector's events, in the order of their arrival."""
    query = f"""SELECT event #>> '{{after,value}}' FROM events WHERE event #>> '{{source,table}}' = '{table}'
        AND event #> '{{source,name}}' = (SELECT event #> '{{source,name}}' FROM events ORDER BY number DESC LIMIT 1) ORDER BY number"""
    return [int(value) for value in psql(CONSUMER, query).split()]


def verify():
    """Waits for writes that are made after this call, and checks all events so far."""
    target = wait_for("the counter", lambda: int(psql(SOURCE, "SELECT value FROM counter"))) + 10
    counters = wait_for(f"write {target}", lambda: received("counter"), lambda values: values and values[-1] > target, TIMEOUT)
    gaps = [pair for pair in zip(counters, counters[1:]) if pair[1] > pair[0] + 1]
    assert not gaps, f"the counter's updates have gaps: {gaps}"

    # If a failover had lost a delivered order, its value would have been used again with another token.
    delivered = f"""SELECT DISTINCT (event #>> '{{after,value}}')::int, event #>> '{{after,token}}' FROM events
        WHERE event #>> '{{source,table}}' = 'orders' AND (event #>> '{{after,value}}')::int <= {target}
        AND event #> '{{source,name}}' = (SELECT event #> '{{source,name}}' FROM events ORDER BY number DESC LIMIT 1) ORDER BY 1"""
    stored = f"SELECT value, token FROM orders WHERE value <= {target} ORDER BY 1"
    differences = set(psql(CONSUMER, delivered).split()) ^ set(psql(SOURCE, stored).split())
    assert not differences, f"the orders differ: {sorted(differences)[:10]}"
    report(f"all {target} writes have arrived in order; {len(counters) - len(set(counters))} were repeated")


def home():
    return cluster.get("unit", SOURCE)["status"]["home"]


def access():
    """The consumer's credentials reach nothing but the feed."""
    login = f"user=feed.{FEED} dbname={cluster.id_of('application', SOURCE)}"
    for application, options, command, refusal in [
        (CONSUMER, "", "TABLE secrets", "permission denied"),
        (CONSUMER, "replication=database", "BASE_BACKUP", "syntax error"),
        (CONSUMER, "replication=database", "CREATE_REPLICATION_SLOT s LOGICAL pgoutput", "one permanent logical slot"),
        (CONSUMER, "replication=database", "START_REPLICATION SLOT debezium LOGICAL 0/1", "without a gap"),
        (SOURCE, "", "TABLE orders", "does not name one unit"),
    ]:
        output = dujiang("app", "exec", application, "--", "sh", "-c", f"psql '{login} {options}' -c '{command}' 2>&1 || true")
        assert refusal in output, f"{command}: {output}"


def moves():
    for _ in range(2):
        cluster.move(SOURCE, DATA_CENTERS[DATA_CENTERS.index(home()) - 1])
        verify()


def failover():
    cluster.wait_replicated()
    lost = home()
    with cluster.powered_off(lost):
        wait_for("the failover", lambda: home() != lost)
        verify()


def upgrade():
    for arguments in [[SOURCE, "--to", "18.6"], ["rollback", SOURCE], [SOURCE, "--to", "18.6"], ["finalize", SOURCE]]:
        dujiang("db", "upgrade", *arguments)
        report(f"PostgreSQL {psql(SOURCE, 'SHOW server_version').strip()}")
        verify()


def consumer_log():
    files = DATA.glob(f"dc/*/log/*{cluster.id_of('application', CONSUMER)}*")
    return "".join(file.read_text(errors="replace") for file in files)


def assert_stopped(cause):
    """Both the status and Debezium's log name the cause."""
    assert cause in wait_for_state("Stopped")["reason"]
    wait_for("Debezium's error", lambda: cause in consumer_log())
    report(dujiang("db", "feed", "status"))


def restore():
    dujiang("db", "backup", SOURCE)
    verify()
    moment = datetime.now(timezone.utc).isoformat()
    verify()

    operation = json.loads(dujiang("app", "restore", SOURCE, "--to", moment, "-o", "json"))["metadata"]["name"]
    approver = Path(WORKSPACE.name, "approver.pem")
    dujiang("operator", "create", unique("approver"), "--out", approver)
    dujiang("approve", operation, "--yes", "--identity", approver)
    dujiang("operation", "watch", operation)
    assert_stopped("was restored")

    dujiang("db", "feed", "restart", FEED)
    wait_for("the refusal of the old offset", lambda: "no longer available" in consumer_log())
    connect(unique(SOURCE))


def split():
    application = cluster.get("application", SOURCE)
    application["spec"]["hooks"] = {"split": {"prepare": "public.prepare_split", "cleanup": "public.clean_up_split"}}
    cluster.apply("Application", SOURCE, **application["spec"])
    dujiang("unit", "split", SOURCE)

    assert_stopped("was split")
    assert psql(CONSUMER, "SELECT count(*) FROM events WHERE event ->> 'op' = 'd'").strip() == "0"


PHASES = {phase.__name__: phase for phase in [deploy, verify, access, moves, failover, upgrade, restore, split]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("phases", nargs="+", choices=PHASES)
    for phase in parser.parse_args().phases:
        report(f"== {phase}")
        PHASES[phase]()

    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
