"""The bank's transfers against pgbench's TPC-B, with the same number of accounts and the same PostgreSQL settings."""

import contextlib
from collections.abc import Iterator

from .. import Unsupported
from ..comparison import Sample
from ..harness import Side, Size
from ..systems.bank import SINGLE, Bank
from ..systems.disk import disk
from ..systems.dujiang import LAUNCHERS
from ..systems.pgbench import BRANCHES, TPCB
from ..systems.postgres import ReplicatedPostgres

# The peer runs with the best of these numbers of clients.
PEER_CLIENTS = (64, 128, 256) if LAUNCHERS else (8, 16, 32, 64)
# A transaction locks its branch until the commit. With 15 ms between the regions, 20 branches would limit the peer to 1,300 per second.
PEER_BRANCHES = 2_000 if LAUNCHERS else BRANCHES
# Single transfers run with the best of these numbers. Too many clients exceed the gateway's latency target, and repeat shed requests at once.
OUR_CLIENTS = (150, 450, 900)
CALIBRATION_S = 2


@contextlib.contextmanager
def transfers(workload, size):
    with Bank(size.accounts) as bank:
        settings = bank.settings()
        settings["max_connections"] = max(int(settings["max_connections"]), max(PEER_CLIENTS) + 10)
        with ReplicatedPostgres(settings, size.accounts, branches=PEER_BRANCHES) as peer:
            yield sides(bank, peer, workload, size)


@contextlib.contextmanager
def encryption(workload, size):
    """The peer is the same platform without encryption. Each side has a file system of its own."""
    with disk(is_encrypted=True) as secret, disk(is_encrypted=False) as plain:
        with Bank(size.accounts, parent=secret) as ours, Bank(size.accounts, parent=plain, net="127.91") as peer:
            peer_data = peer.describe_data()
            peer.stop()
            yield (
                Side("Encrypted", ours.describe_data(), lambda: ours.sample_transfers(workload, size.seconds), ours.running),
                Side("Not encrypted", peer_data, lambda: peer.sample_transfers(workload, size.seconds), peer.running),
            )


@contextlib.contextmanager
def regional_commit(workload: tuple[str, int], size: Size) -> Iterator[tuple[Side, Side]]:
    """The peer is the same platform, whose commits wait only for another data center."""
    if not LAUNCHERS:
        raise Unsupported("this experiment needs the lab's delays; run `chaos --exec bench/run regional-commit`")

    with Bank(size.accounts) as bank:

        def side(domain: str) -> Side:
            def sample() -> Sample:
                bank.set_failure_domain(domain)
                return bank.sample_transfers(workload, size.seconds)

            return Side(f"failure_domain: {domain}", bank.describe_data(), sample)

        yield side("region"), side("datacenter")


def sides(bank, peer, workload, size):
    def sample_peer(clients, seconds):
        return peer.pgbench.sample(TPCB, clients, seconds, [peer.data])

    if workload == SINGLE:
        workload = max(((SINGLE[0], count) for count in OUR_CLIENTS), key=lambda each: bank.sample_transfers(each, CALIBRATION_S).value)

    with peer.running():
        clients = max(PEER_CLIENTS, key=lambda count: sample_peer(count, CALIBRATION_S).value)
        peer_data = peer.pgbench.data()
    return (
        Side(f"Dujiang with {workload[1]} clients", bank.describe_data(), lambda: bank.sample_transfers(workload, size.seconds), bank.running),
        Side(f"pgbench with {clients} clients", peer_data, lambda: sample_peer(clients, size.seconds), peer.running),
    )
