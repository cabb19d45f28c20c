"""A seeded simulation of three MariaDB members, which run the real `ballot.step`.

The rest is a model: of Galera, of the supervision in `start.py`, and of the lease in `status.py`. A tick is one second.
Each member's process is a generator, and can crash at every `yield`, which follows each write to its volume.

A run has a period of faults, and then a calm period in which the service must acknowledge a commit.
"""

import random
import sys
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "mariadb"))

import ballot

FAULTS_S = 400
START_LIMIT_S = 90
# How long a server tries to reach a primary component.
NON_PRIMARY_LIMIT_S = 15
REPORT_AGE_MAX_S = 30


class Violation(AssertionError):
    pass


class Commit(NamedTuple):
    """A transaction, with the lease's row after that transaction. `serial` is unique in a run."""

    serial: int
    term: int
    holder: int | None
    is_solo: bool
    epoch: int


Log = tuple[Commit, ...]


def contains(log: Log, prefix: Log) -> bool:
    return log[: len(prefix)] == prefix


class Report(NamedTuple):
    position: ballot.Position
    lease_epoch: int | None = None


@dataclass
class Volume:
    state: ballot.State = ballot.State()
    # The durable commits. Empty if the volume has no data that the server can read.
    log: Log = ()
    is_damaged: bool = False


@dataclass
class Cluster:
    """A primary component. Its members have received all of `log`, but may have stored less."""

    log: Log
    members: set[int]
    synced: set[int]


@dataclass
class Member:
    index: int
    volume: Volume = field(default_factory=Volume)
    process: Iterator[None] | None = None
    starts_at: int = 0
    # The term that the process proposes, or in which its server takes part.
    term: int | None = None
    report: Report | None = None
    # The member's report at each past tick.
    reports: list[Report | None] = field(default_factory=list)


class Simulation:
    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.now = 0
        self.members = [Member(index) for index in range(3)]
        # By (reader, sender): the age of the report that the reader sees, or None if the reports are lost.
        self.ages: dict[tuple[int, int], int | None] = {(reader, sender): 1 for reader in range(3) for sender in range(3) if reader != sender}
        self.clusters: dict[int, Cluster] = {}
        self.founded: set[int] = set()
        self.is_initialized = False
        self.recovery: ballot.Recovery | None = None
        self.serial = 0
        self.acknowledged: Log = ()
        self.acknowledged_at = -1
        self.events: list[str] = []

    def note(self, event: str) -> None:
        self.events.append(f"{self.now:4} s: {event}")

    def require(self, condition: bool, violation: str) -> None:
        if not condition:
            raise Violation("\n".join([f"seed {self.seed}: {violation}", *self.events[-30:]]))

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    # ---- The run

    def run(self) -> None:
        fault_rate = self.random.choice([0.05, 0.15, 0.3])
        for _ in range(FAULTS_S):
            if self.chance(fault_rate):
                self.inject_fault()
            self.tick()
            # A service that waits for its operators would waste the rest of the run.
            if self.now % 50 == 0 and self.acknowledged_at < self.now - 50 and self.needs_operators():
                self.recover()

        self.note("the faults stop")
        self.ages = dict.fromkeys(self.ages, 1)
        if not self.starts_in_time():
            self.require(self.needs_operators(), "no cluster has started in time")
            self.recover()
            self.require(self.starts_in_time(), "no cluster has started in time after a recovery")

    def tick(self) -> None:
        for member in self.members:
            if member.process is None and self.now >= member.starts_at:
                member.process = self.main(member)
            if member.process and next(member.process, "exited"):
                self.kill(member, down_s=1)

        for member in self.members:
            member.reports.append(member.report)
        self.now += 1

    def starts_in_time(self) -> bool:
        """Whether a commit is acknowledged after all stale reports and doomed servers have gone."""
        settled_at = self.now + NON_PRIMARY_LIMIT_S
        for _ in range(START_LIMIT_S):
            self.tick()
            if self.acknowledged_at > settled_at:
                return True
        return False

    def needs_operators(self) -> bool:
        """Whether the volumes justify a wait: two volumes or the writer's volume are lost, or a damaged volume has the last commit."""
        volumes = [member.volume for member in self.members if member.volume.log]
        if len(volumes) < 2:
            return self.is_initialized

        latest = max(volumes, key=lambda volume: (volume.log[-1].term, len(volume.log), not volume.is_damaged))
        holder = latest.log[-1].holder
        return latest.is_damaged or holder is not None and not self.members[holder].volume.log

    def recover(self) -> None:
        """The operators accept a loss. If no volume is intact, they restore a backup on one member."""
        survivor = max(self.members, key=lambda member: (not member.volume.is_damaged, len(member.volume.log)))
        self.note(f"recovery with the survivor {survivor.index}")
        self.recovery = ballot.Recovery(self.recovery.number + 1 if self.recovery else 1, survivor.index)
        self.acknowledged = ()
        for member in self.members:
            self.kill(member, down_s=1)
            if member is not survivor:
                member.volume = Volume()
        if survivor.volume.is_damaged or not survivor.volume.log:
            survivor.volume = Volume(log=self.new_database())

    # ---- Faults

    def inject_fault(self) -> None:
        member = self.random.choice(self.members)
        kind = self.random.choices(["crash", "power failure", "restart", "eviction", "reports", "damage", "lost volume"], [5, 2, 2, 1, 8, 1, 1])[0]
        self.note(f"{kind} at member {member.index}")

        match kind:
            case "crash":
                self.kill(member, self.down_s())
            case "power failure":
                for other in self.members:
                    self.kill(other, self.down_s())
            case "restart":
                self.stop_server(member)
                self.kill(member, self.down_s())
            case "eviction":
                self.leave(member, is_graceful=False)
            case "reports":
                for link in self.ages:
                    if self.chance(0.5):
                        self.ages[link] = self.random.choice([1, 1, 3, None, self.random.randint(1, REPORT_AGE_MAX_S)])
            case "damage" if self.is_initialized and member.volume.log:
                member.volume.is_damaged = True
                if self.chance(0.5):
                    for other in self.members:
                        self.kill(other, self.down_s())
                elif member.index not in self.cluster_of(member).synced:
                    # Only a start or a query finds damage.
                    self.kill(member, self.down_s())
            case "lost volume" if self.is_initialized:
                if self.chance(0.3):
                    self.kill(member, self.down_s())
                    member.volume = Volume(member.volume.state, is_damaged=True)
                elif self.may_forget_vote(member):
                    self.kill(member, self.down_s())
                    member.volume = Volume()

    def down_s(self) -> int:
        return self.random.choice([1, 1, 2, 5, 30])

    def may_forget_vote(self, member: Member) -> bool:
        """The election's one assumption: a vote is not lost with its volume while a peer is still active in an earlier term."""
        return all(other.term is None or other.term >= member.volume.state.promised for other in self.members if other is not member)

    def kill(self, member: Member, down_s: int) -> None:
        self.leave(member, is_graceful=False)
        member.process = member.report = member.term = None
        member.starts_at = self.now + down_s

    # ---- Galera

    def cluster_of(self, member: Member) -> Cluster:
        """The member's primary component, or a component without members."""
        cluster = self.clusters.get(member.term or 0)
        return cluster if cluster and member.index in cluster.members else Cluster((), set(), set())

    def leave(self, member: Member, is_graceful: bool) -> None:
        cluster = self.cluster_of(member)
        cluster.members.discard(member.index)
        cluster.synced.discard(member.index)
        # One of two members is no majority, unless the other member has announced that it leaves.
        if not cluster.synced or len(cluster.members) < 2 and not is_graceful:
            cluster.members.clear()
            cluster.synced.clear()

    def commit(self, member: Member, row: Commit) -> None:
        """The member stores its own commit, and all earlier commits. Its peers have only received the commit."""
        cluster = self.cluster_of(member)
        self.serial += 1
        cluster.log += (row._replace(serial=self.serial),)
        member.volume.log = cluster.log

    def new_database(self) -> Log:
        self.serial += 1
        return (Commit(self.serial, term=0, holder=0, is_solo=True, epoch=0),)

    def receive_state(self, member: Member, action: ballot.Join) -> Generator[None, None, bool]:
        """Connects to the term's cluster, and copies commits or files. Returns whether the member is synced."""
        for _ in range(NON_PRIMARY_LIMIT_S):
            cluster = self.clusters.get(action.history.term)
            if cluster and cluster.synced:
                break
            yield
        else:
            return False

        volume = member.volume
        cluster.members.add(member.index)
        if action.is_incremental:
            self.require(contains(cluster.log, volume.log), f"member {member.index} keeps commits that its cluster lacks")
            volume.log = cluster.log[: self.random.randint(len(volume.log), len(cluster.log))]
        else:
            donors = [self.members[index] for index in sorted(cluster.synced) if not self.members[index].volume.is_damaged]
            if not donors:
                return False
            donors[0].volume.log = cluster.log
            volume.log = ()
        yield

        if member.index not in cluster.members:
            return False
        volume.log = cluster.log
        cluster.synced.add(member.index)
        yield
        return True

    # ---- A member's process

    def reports_for(self, member: Member) -> dict[int, Report]:
        reports = {}
        for sender in self.members:
            age = self.ages.get((member.index, sender.index))
            if age is not None and age <= self.now and (report := sender.reports[-age]):
                reports[sender.index] = report
        return reports

    def peers_of(self, member: Member) -> dict[int, ballot.Position]:
        return {index: report.position for index, report in self.reports_for(member).items()}

    def main(self, member: Member) -> Iterator[None]:
        volume = member.volume
        if not volume.log:
            volume.state = replace(volume.state, branch=0)

        action = yield from self.elect(member)
        member.report = None
        if isinstance(action, ballot.Create):
            self.require(not self.is_initialized, "an empty member has created a second database")
            volume.state = replace(volume.state, is_solo=True)
            yield
            volume.log = self.new_database()
            return

        if isinstance(action, ballot.Found):
            member.report = Report(ballot.Founding(action.history.term))
            yield
            self.clusters[action.history.term] = Cluster(volume.log, {member.index}, {member.index})
            yield
            if not self.cluster_of(member).members:
                return
            is_solo = volume.state.is_solo
            self.commit(member, Commit(0, action.history.term, member.index if is_solo else None, is_solo, volume.log[-1].epoch + 1))
            yield
        else:
            if action.discards_data:
                self.check_discard(member)
                volume.log, volume.is_damaged = (), False
                yield
            if not (yield from self.receive_state(member, action)):
                return

        volume.state = replace(volume.state, branch=action.history.term)
        yield from self.serve(member, action.history)

    def elect(self, member: Member) -> Generator[None, None, ballot.Create | ballot.Found | ballot.Join]:
        volume = member.volume
        data = ballot.Data(volume.log[-1].term, len(volume.log), volume.log[-1].holder) if volume.log else None
        state = volume.state
        started_at = self.now

        while True:
            seen = ballot.Observation(member.index, 3, data, volume.is_damaged, self.peers_of(member), self.is_initialized, self.recovery, self.now - started_at)
            state, action = ballot.step(state, seen)
            member.term = action.history.term if isinstance(action, ballot.Found | ballot.Join) else state.proposal
            if not isinstance(action, ballot.Wait):
                self.note(f"member {member.index} with {data}: {action}")

            if state.is_solo != volume.state.is_solo:
                volume.state = replace(volume.state, is_solo=state.is_solo)
                yield
            if isinstance(action, ballot.Found):
                self.check_founder(member, seen, action.history.term)
            if (state.promised, state.branch) != (volume.state.promised, volume.state.branch):
                volume.state = replace(state, proposal=None)
                yield

            if not isinstance(action, ballot.Wait):
                return action
            member.report = Report(ballot.own_position(state, seen))
            yield

    def serve(self, member: Member, history: ballot.History) -> Iterator[None]:
        cluster = self.cluster_of(member)
        confirmed_epoch = None
        is_writer = False

        while member.index in cluster.members:
            peers = self.peers_of(member)
            if ballot.is_superseded(history.term, peers) or member.volume.is_damaged and ballot.has_intact_peer(history.term, peers):
                self.stop_server(member)
                return

            # The status script runs every two seconds.
            if (self.now + member.index) % 2 == 0:
                lease = cluster.log[-1]
                position = ballot.Running(history, len(cluster.log), member.volume.is_damaged, cached=1)
                member.volume.log = cluster.log
                is_writer = False
                if len(cluster.members) < 2 and not lease.is_solo:
                    member.report = Report(position)
                else:
                    member.report = Report(position, lease.epoch)
                    self.is_initialized |= len(cluster.synced) == 3
                    self.commit(member, lease)
                    if self.is_confirmed(member, lease):
                        confirmed_epoch = lease.epoch
                    is_writer = self.hold_lease(member, lease, is_confirmed=confirmed_epoch == lease.epoch)

            if is_writer and self.is_initialized:
                self.commit(member, cluster.log[-1])
                self.acknowledge(history.term, cluster.log)
            yield

        member.report = None
        for _ in range(NON_PRIMARY_LIMIT_S):
            yield

    def is_confirmed(self, member: Member, lease: Commit) -> bool:
        return any(
            isinstance(position, ballot.Running) and position.history.term == lease.term and epoch == lease.epoch
            for position, epoch in self.reports_for(member).values()
        )

    def hold_lease(self, member: Member, lease: Commit, is_confirmed: bool) -> bool:
        """Claims a free or expired lease. Returns whether the member may acknowledge commits."""
        if lease.holder != member.index:
            has_expired = lease.holder not in self.cluster_of(member).members and self.chance(0.3)
            if not lease.is_solo and (lease.holder is None or has_expired):
                self.commit(member, lease._replace(holder=member.index, epoch=lease.epoch + 1))
            return False

        if is_confirmed and lease.is_solo:
            member.volume.state = replace(member.volume.state, is_solo=False)
            self.commit(member, lease._replace(is_solo=False))
        return is_confirmed or lease.is_solo

    def stop_server(self, member: Member) -> None:
        cluster = self.cluster_of(member)
        if member.index in cluster.synced:
            lease = cluster.log[-1]
            if lease.holder == member.index and not lease.is_solo:
                self.commit(member, lease._replace(holder=None))
            member.volume.log = cluster.log
        self.leave(member, is_graceful=True)

    # ---- Invariants

    def check_founder(self, member: Member, seen: ballot.Observation, term: int) -> None:
        volume = member.volume
        self.require(term not in self.founded, f"two clusters: term {term} was founded twice")
        self.founded.add(term)
        self.require(bool(volume.log), "an empty member has won")
        # A later founder already has the commits, and this cluster will never get a second member.
        if term == max(self.founded):
            self.require(contains(volume.log, self.acknowledged), "the founder lacks an acknowledged commit")

        if volume.is_damaged and not volume.state.is_solo:
            for peer in seen.peers.values():
                if isinstance(peer, ballot.Stopped) and peer.data and not peer.is_damaged:
                    is_behind = (peer.data.term, peer.data.seqno) < (volume.log[-1].term, len(volume.log))
                    self.require(is_behind, "a damaged member has won, although an intact member has all its commits")

    def acknowledge(self, term: int, log: Log) -> None:
        self.require(term == max(self.founded), f"two clusters: term {term} acknowledges a commit after a later term was founded")
        self.require(contains(log, self.acknowledged), "the writer lacks an acknowledged commit")
        self.acknowledged, self.acknowledged_at = log, self.now

    def check_discard(self, member: Member) -> None:
        """A member must not delete the last copy of a commit, unless the peers' copies were lost after their reports."""
        others = [other.volume.log for other in self.members if other is not member]
        if contains(member.volume.log, self.acknowledged) and all(others):
            self.require(any(contains(log, self.acknowledged) for log in others), "the last copy of an acknowledged commit was discarded")
