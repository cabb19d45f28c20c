"""The list of benchmarks. Each is the part bench/NAME in verify/parts.toml, and has a row in the table of ../README.md."""

from functools import partial

from ..comparison import at_least, at_most
from ..harness import Benchmark, Size
from ..systems import routed
from ..systems.bank import BULK, SINGLE
from . import cutovers, java, large_unit, ledger, many_units, services, traffic

# The targets for the bytes that one payment adds to the primaries, and to their WAL.
PAYMENT_BYTES_MAX = {"Storage": 450, "WAL": 1_000}

BENCHMARKS = {
    "transfers": Benchmark(
        "Single transfers per second, against pgbench",
        partial(ledger.transfers, SINGLE),
        at_least(3),
        Size(100_000),
        bytes_max=PAYMENT_BYTES_MAX,
    ),
    # Opening the accounts takes minutes, so the samples are short.
    "transfers-million": Benchmark(
        "Single transfers per second among a million accounts, against pgbench",
        partial(ledger.transfers, SINGLE),
        at_least(3),
        Size(1_000_000, seconds=5),
        bytes_max=PAYMENT_BYTES_MAX,
    ),
    "bulk-transfers": Benchmark(
        "Transfers per second in requests of 1,000, against pgbench", partial(ledger.transfers, BULK), at_least(7), Size(100_000)
    ),
    # A round takes about a minute, and no cache affects the expiry of a lease.
    "failover": Benchmark(
        "Write gap in seconds after the loss of a data center, against Patroni",
        cutovers.failover,
        at_most(0.05),
        Size(10_000, seconds=3),
        warms_up=False,
    ),
    "move-loaded": Benchmark(
        "Write gap in seconds of a planned move at half of the peak, against Patroni", cutovers.loaded_move, at_most(0.2), Size(100_000)
    ),
    "major-upgrade": Benchmark(
        "Write gap in seconds of a major upgrade, against pg_upgrade --link",
        cutovers.major_upgrade,
        at_most(1),
        Size(10_000, seconds=3),
        warms_up=False,
    ),
    "gateway": Benchmark("HTTPS requests per second, against HAProxy", traffic.gateway, at_least(1.25), Size(0), proxy_target=at_least(2)),
    "database-endpoint": Benchmark(
        "Reads per second through the sidecar, against PgBouncer", traffic.database_endpoint, at_least(1), Size(100_000, seconds=5)
    ),
    "mariadb": Benchmark(
        "Transactions per second of a MariaDB service, against Galera with TLS", services.mariadb_transactions, at_least(0.85), Size(100_000)
    ),
    "kafka": Benchmark(
        "Acknowledged messages per second of a Kafka service, against Kafka with TLS", services.kafka_messages, at_least(0.85), Size(0, seconds=5)
    ),
    # Each side's first build is its warm-up.
    "java-deploy": Benchmark(
        "Seconds to deploy a change of Java code, against mvn package, the program's start and 15 s",
        java.deployment,
        at_most(1),
        Size(0, seconds=3),
        warms_up=False,
    ),
    "java-calls": Benchmark(
        "Microseconds added to a Feign call and to a Dubbo call, against two HAProxy hops", java.calls, at_most(1), Size(0, seconds=2)
    ),
}

# The experiments, which are not parts of `make verify`. The experiments for docs/operate/sizing.md would take too long.
EXPERIMENTS = {
    "encryption": Benchmark(
        "Single transfers per second on an encrypted disk, against a plain disk", partial(ledger.encryption, SINGLE), at_least(0.9), Size(20_000)
    ),
    "failover-silent": Benchmark(
        "Write gap in seconds after a data center has fallen silent, against Patroni",
        partial(cutovers.failover, is_silent=True),
        at_most(0.1),
        Size(10_000, seconds=3),
        warms_up=False,
    ),
    "regional-commit": Benchmark(
        "Single transfers per second with commits in both regions, 15 ms apart, against commits in two data centers",
        partial(ledger.regional_commit, SINGLE),
        at_least(0.85),
        Size(20_000),
    ),
    "mariadb-routed": Benchmark(
        "Transactions per second of a MariaDB service, against Galera on routed hosts with WireGuard",
        partial(services.mariadb_transactions, peer_network=partial(routed.hosts, 4)),
        at_least(1),
        Size(100_000),
    ),
    "large-unit": Benchmark(
        "Single transfers per second in one unit whose data is four times its memory, against pgbench",
        large_unit.start,
        at_least(2),
        Size(5_000_000, seconds=20),
    ),
    "many-units": Benchmark(
        "Longest write gap in seconds among many units after the loss of a data center, against three units",
        many_units.start,
        at_most(2),
        Size(0, units=32),
        warms_up=False,
    ),
}
