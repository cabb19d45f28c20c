"""Takes examples/spring-cloud through deployments, moves, the loss of a data center, traffic policies and a canary.

An order passes Spring Cloud Gateway, Feign, Dubbo, Triple, two databases and Kafka. The example turns off the retries of Feign and Dubbo, and
gateways do not resend an order.

The script needs root, a running platform, and the variables that suite.py describes. After `deploy`, any phase can run by itself.
"""

import argparse
import contextlib
import json
import random
import shutil
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True

import cluster
from applications import WORKSPACE
from clients import Client, Load
from cluster import DATA, DATA_CENTERS, EXIT_FAILED, HOME, dujiang, run, unique, wait_for
from deployments import ROOT, THINK_TIME, member, replace, report
from existing import MOVES, REQUEST_ERRORS
from pipelines import ANALYSIS, STAFF, STAFF_STEP, git_server

APPLICATIONS = ["gateway", "orders", "stock", "pricing"]
WITH_DATABASE = ["orders", "stock"]
RECOVERY_TIMEOUT = 600
# A status takes CPU time from the starting JVMs.
STATUS_INTERVAL = 3
PRICE_LIST = "pricing/src/main/java/shop/pricing/PriceList.java"
FREIGHT_RATES = "pricing/src/main/java/shop/pricing/FreightRates.java"
STOCK_MAPPER = "stock/src/main/java/shop/stock/StockMapper.java"
# The calls that `orders` makes: the callee and the path.
CALLS = {
    "Feign": ("stock", "/stock/products"),
    "Dubbo": ("pricing", "/shop.pricing.api.PriceService"),
    "Triple": ("pricing", "/shop.pricing.api.FreightService"),
}

DRILL_LOAD = """
while sleep 0.3; do
    id=drill-$(date +%s%N)
    curl -sf -m 20 -o /dev/null -X PUT --json '{"sku": "tea", "quantity": 1}' $APPLICATION_URL/orders/$id && echo ack $id
done
"""
DRILL_CHECK = """
for id in $(cat); do
    until echo "$shipped" | grep -q $id; do sleep 1; shipped=$(curl -sf $APPLICATION_URL/stock/shipments); done
done
"""


class Shop:
    """The deployed example, and the orders that it has acknowledged."""

    def __init__(self, data_centers):
        self.client = Client("shop.localhost")
        self.data_centers = data_centers
        self.gateways = data_centers
        self.acknowledged = []

    def copy(self, *edits):
        """Copies the example. An edit is a file, a text in the file, and the replacement."""
        project = Path(WORKSPACE.name, unique("shop"))
        shutil.copytree(ROOT / "examples/spring-cloud", project, ignore=shutil.ignore_patterns("target"))
        for file, old, new in edits:
            replace(project / file, old, new)

        if len(self.data_centers) == 1:
            replace(project / "dujiang.yaml", "\napplications:", f"data_centers: [{HOME}]\napplications:")
            replace(project / "dujiang.yaml", "database: true", "database: { durability: asynchronous }")
        else:
            # The Java agent doubles the CPU time of a start, and twelve JVMs share this machine.
            replace(project / "dujiang.yaml", "opentelemetry: true", "opentelemetry: false")
        return project

    def send_order(self, dc=HOME, headers=None):
        """Orders one packet of tea, and returns the response. Avoids the gateway of `dc` unless it is in `gateways`."""
        order = unique("order")
        client = self.client.via(dc if dc in self.gateways else self.gateways[0])
        headers = {"Content-Type": "application/json", **(headers or {})}

        response = client.request(f"/orders/{order}", json.dumps({"sku": "tea", "quantity": 1}), headers, method="PUT")
        if response.status == 200:
            self.acknowledged.append(order)
        return response

    def order(self, dc=HOME, headers=None):
        """Places an order that must succeed, and returns its total in fen."""
        return self.send_order(dc, headers).json()["totalFen"]

    def wait_for_orders(self):
        target = len(self.acknowledged) + 10
        wait_for("ten more orders", lambda: len(self.acknowledged) >= target, timeout=RECOVERY_TIMEOUT)

    def verify(self):
        """Every acknowledged order is stored, and every stored order is shipped, which only its event in Kafka causes."""
        client = self.client.via(self.gateways[-1])
        acknowledged = set(self.acknowledged)
        stored = {order["id"] for order in wait_for("the orders", lambda: client.request("/orders").json())}
        assert acknowledged <= stored, f"lost orders: {acknowledged - stored}"

        def unshipped():
            return stored - set(client.request("/stock/shipments").json())

        wait_for("the events", unshipped, lambda missing: not missing, RECOVERY_TIMEOUT)
        report(f"all {len(acknowledged)} acknowledged orders are stored and shipped")

    @contextlib.contextmanager
    def in_use(self, tolerated=()):
        """Orders through one gateway after another. Any error fails the block, unless its type is tolerated."""

        def send(dc):
            try:
                self.order(dc)
            except REQUEST_ERRORS as error:
                report(f"an order via {dc} failed: {str(error)[:500]}")
                if not isinstance(error, tolerated):
                    raise

        with Load(send, THINK_TIME) as load:
            yield load
        self.verify()


def deploy(shop):
    with cluster.in_scope(cluster.PLATFORM):
        dujiang("service", "install", ROOT / "services/kafka")

    service = {"kind": "Service", "metadata": {"name": "events"}, "spec": {"class": "kafka", "data_centers": shop.data_centers}}
    member().run("apply", "-f", "-", stdin=json.dumps(service))
    member().run("app", "deploy", shop.copy())

    for dc in shop.data_centers:
        assert shop.order(dc) == 6800 + 800
    shop.verify()


def set_document(owner, data_id, text):
    path = Path(WORKSPACE.name, data_id)
    path.write_text(text)
    member().run("config", "document", "set", owner, path)


def configuration(shop):
    """`orders` has version 3 of the Nacos client, and `stock` has version 2. The delays include Spring's own refresh."""
    before = programs()
    for owner, prefix, key, field, readers in [
        ("orders", "orders", "notice", "notice", ["orders"]),
        ("stock", "stock", "notice", "notice", ["stock"]),
        ("shared-config", "shop", "name", "shop", WITH_DATABASE),
    ]:
        value = unique("峨眉")
        set_document(owner, f"{prefix}.yaml", f"{prefix}:\n  {key}: {value}\n")
        stored_at = time.monotonic()

        for dc in shop.data_centers:
            for reader in readers:
                wait_for(f"{reader} in {dc} to refresh", lambda: shop.client.via(dc).request(f"/{reader}/notice").json()[field] == value)
        report(f"{prefix}.yaml was in use in every data center after {time.monotonic() - stored_at:.1f} s")

    assert programs() == before, "a JVM was restarted"


def redeploy(shop):
    """Changes a price. Only the Dubbo provider is replaced."""
    price = random.randrange(7000, 9000)
    before = programs()

    with shop.in_use():
        member().run("app", "deploy", shop.copy((PRICE_LIST, "6800L", f"{price}L")))
        assert {shop.order(dc) for dc in shop.data_centers} == {price + 800}
        wait_for("the old JVMs to exit", lambda: len(before - programs()) == len(shop.data_centers))


def restart(shop):
    """Replaces the instances that `redeploy` leaves running."""
    with shop.in_use():
        for application in ["stock", "orders", "gateway"]:
            member().run("app", "restart", application)


def failed_build(shop):
    before = programs()
    with shop.in_use():
        output = member().run("app", "deploy", shop.copy((PRICE_LIST, "6800L", "TEA_PRICE")), status=EXIT_FAILED)

    error = output.rpartition("Maven reports")
    assert error[1] and "PriceList.java" in error[2] and "cannot find symbol" in error[2], "the error does not quote Maven"
    assert programs() == before


def home_of(unit):
    return cluster.get("unit", unit)["status"]["home"]


def moves(shop):
    """The two databases take turns, so a move holds both the gateway's calls and Feign's calls."""
    with shop.in_use() as load:
        for step in range(MOVES):
            unit = WITH_DATABASE[step % 2]
            dc = DATA_CENTERS[DATA_CENTERS.index(home_of(unit)) - 1]
            cluster.move(unit, dc)
            report(f"{unit} moved to {dc}")
            load.wait_for_requests()


def ready_applications(dc):
    """The names of the applications that have a ready instance in the data center."""
    time.sleep(STATUS_INTERVAL)
    instances = json.loads(dujiang("status", "-o", "json"))["agents"][dc]["instances"]
    return {name.partition("--")[0] for name, instance in instances.items() if "--" in name and instance["ready"]}


def loss(shop):
    """Both primaries, a Kafka broker and a third of the JVMs are killed. The orders are checked before the data center returns."""
    lost = home_of("orders")
    cluster.move("stock", lost)
    cluster.wait_replicated()
    dujiang("wait", "service", "events", "--for", "condition=Replicated", "--timeout", "5m")

    # The orders end before the outage does, because the returning JVMs need the CPUs.
    with contextlib.ExitStack() as outage, shop.in_use(tolerated=REQUEST_ERRORS):
        shop.wait_for_orders()
        outage.enter_context(cluster.powered_off(lost))
        wait_for("both failovers", lambda: lost not in map(home_of, WITH_DATABASE))
        shop.gateways = [dc for dc in DATA_CENTERS if dc != lost]
        shop.wait_for_orders()

    wait_for(f"the JVMs in {lost}", lambda: ready_applications(lost), set(APPLICATIONS).issubset, RECOVERY_TIMEOUT)
    shop.gateways = DATA_CENTERS
    with shop.in_use():
        pass


def drill(_shop):
    """The team's own drill of the whole shop. The check waits for each order's event."""
    assert "survived the loss of" in member().run("app", "drill", "gateway", "--load", DRILL_LOAD, "--check", DRILL_CHECK)


def new_trace():
    """A trace ID, and the header that makes the platform record the trace."""
    trace_id = uuid.uuid4().hex
    return trace_id, {"traceparent": f"00-{trace_id}-00f067aa0ba902b7-01"}


def trace(shop):
    trace_id, headers = new_trace()
    shop.order(headers=headers)
    # The application, the kind of span, and a text in the span.
    expected = [
        ("gateway", "server", "PUT"),
        ("orders", "server", "/orders/{id}"),
        ("stock", "server", "/stock/products/{sku}"),
        ("pricing", "server", "unitPrice"),
        ("pricing", "server", "freight"),
        ("orders", "client", "INSERT INTO orders"),
        ("orders", "producer", "kafka"),
        ("stock", "consumer", "kafka"),
        ("stock", "client", "INSERT INTO shipments"),
    ]

    def missing():
        spans = json.loads(dujiang("trace", trace_id, "-o", "json"))
        return [
            (name, kind, text)
            for name, kind, text in expected
            if not any(span["process"].startswith(f"{name}--") and span["kind"] == kind and text in json.dumps(span) for span in spans)
        ]

    wait_for("all spans", missing, lambda spans: not spans)
    assert "unitPrice" in member().run("trace", trace_id)


@contextlib.contextmanager
def rate_limited(shop, protocol, headers=None):
    """Limits one of `CALLS` to one call per second. Yields the response to an order whose call the policy has rejected."""
    callee, prefix = CALLS[protocol]

    def rejections():
        with ThreadPoolExecutor(4) as pool:
            responses = pool.map(lambda _: shop.send_order(headers=headers), range(4))
        return [response for response in responses if response.status != 200]

    member().run("traffic", "set", "limit", "--application", callee, "--caller", "orders", "--prefix", prefix, "--rate", "1")
    try:
        yield wait_for(f"a rejected {protocol} call", rejections)[0]
    finally:
        member().run("delete", "trafficpolicy", "limit")
    wait_for("the end of the limit", lambda: not rejections())


def policies(shop):
    for protocol in CALLS:
        with rate_limited(shop, protocol) as rejection:
            report(f"{protocol}: {rejection.body}")
            assert "policy.rate_limited" in rejection.body
            wait_for("an order within the limit", shop.order)
    shop.verify()


def variables_of(process):
    return dict(entry.partition("=")[::2] for entry in (process / "environ").read_text().split("\0"))


def programs():
    """The /proc directories of the shop's JVMs."""
    ids = {cluster.id_of("application", name) for name in APPLICATIONS}
    found = cluster.find_processes(lambda process, words: words[0].endswith("java") and variables_of(process).get("OTEL_SERVICE_NAME") in ids)
    assert found
    return set(found)


def secrets(shop):
    """Feign's exceptions quote the URL, and the libraries log their settings. Neither may reveal a password."""
    passwords = {value for process in programs() for name, value in variables_of(process).items() if name.endswith("PASSWORD")}
    assert passwords

    # The notice shows that the program has received the password.
    def wait_for_password(expected):
        wait_for("the password", lambda: shop.client.request("/orders/notice").json()["notice"] == expected)

    first_password = unique("password")
    for password in [first_password, unique("password")]:
        passwords.add(password)
        set_document("orders", "orders.yaml", f"mail:\n  password: {password}\norders:\n  notice: ${{mail.password}}\n")
        wait_for_password(password)

    previous_version = cluster.get("config", "orders")["status"]["history"][1]["version"]
    member().run("config", "rollback", "orders", str(previous_version))
    wait_for_password(first_password)

    trace_id, headers = new_trace()
    with rate_limited(shop, "Feign", headers) as rejection:
        texts = {"Feign's exception": rejection.body, "the document": dujiang("config", "document", "get", "orders", "orders.yaml")}

    texts["the trace"] = wait_for("the spans", lambda: dujiang("trace", trace_id, "-o", "json"), lambda text: "INSERT INTO" in text)
    wait_for("the logged exception", lambda: dujiang("logs", "--trace", trace_id, "--level", "error"), lambda text: "FeignException" in text)

    logs = {path: path.read_text(errors="replace") for path in DATA.glob("dc/*/log/*.log")}
    assert any("FeignException" in text for text in logs.values())
    leaks = [place for place, text in (texts | logs).items() if any(secret in text for secret in passwords)]
    assert not leaks, f"a password is in {leaks}"


@contextlib.contextmanager
def canary(project, application):
    """Gives the project's version of the application to the staff only."""
    stage = {"name": "dev", "application": application, "environment": "dev", "analysis": ANALYSIS, "steps": [STAFF_STEP]}
    source = {"url": f"git://{git_server()}/{project.name}", "application": application}
    pipeline = unique(application)
    cohorts = {"staff": {"header": "x-channel", "values": ["staff"]}}

    cluster.apply("Pipeline", pipeline, source=source, stages=[stage | {"automatic": True}], cohorts=cohorts)
    dujiang("pipeline", "run", pipeline)

    def rollout():
        return json.loads(dujiang("rollout", "status", pipeline, "-o", "json"))["status"]

    status = wait_for("the canary", rollout, lambda seen: seen["state"] == "failed" or (seen.get("result") or {}).get("steps"), RECOVERY_TIMEOUT)
    assert status["state"] != "failed", status["events"][-1]["reason"]

    try:
        yield
    finally:
        dujiang("rollout", "undo", pipeline, "--stage", "dev")
        wait_for("the canary to stop", lambda: dujiang("delete", "pipeline", pipeline, "--yes"))


def cohort(shop):
    """The canaries are two calls away from the client's header. Each of the three calls changes the total in a different way."""
    stable_total = shop.order()
    project = shop.copy((PRICE_LIST, "6800L", "100L"), (FREIGHT_RATES, "= 800", "= 10"), (STOCK_MAPPER, "name, grams", "name, 3000 AS grams"))
    canary_total = 100 + 3 * 10
    for command in ["init -qb main", "add -A", "-c user.name=li -c user.email=li@bank.example commit -qm Discounts"]:
        run("git", *command.split(), cwd=project)

    with canary(project, "pricing"), canary(project, "stock"):
        wait_for("both canaries", lambda: shop.order(headers=STAFF), lambda total: total == canary_total, RECOVERY_TIMEOUT)
        for _ in range(10):
            assert (shop.order(headers=STAFF), shop.order()) == (canary_total, stable_total)

    wait_for("the stable versions", lambda: shop.order(headers=STAFF) == stable_total)
    shop.verify()


PHASES = {phase.__name__: phase for phase in [deploy, configuration, redeploy, restart, failed_build, moves, loss, drill, trace, policies, secrets, cohort]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--small", action="store_true", help="one data center with the Java agent, which `trace`, `secrets` and `cohort` need")
    parser.add_argument("phases", nargs="+", choices=PHASES)
    arguments = parser.parse_args()

    shop = Shop([HOME] if arguments.small else DATA_CENTERS)
    try:
        for phase in arguments.phases:
            report(f"== {phase}")
            PHASES[phase](shop)
    except Exception:
        print(dujiang("get", "applications"))
        raise

    report("passed")


if __name__ == "__main__":
    with WORKSPACE:
        main()
