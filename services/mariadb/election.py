"""Decides whether a stopped member joins a running cluster, founds a cluster, or waits.

Each bootstrap of Galera begins a *term*, as in Raft. The term is part of Galera's cluster name, so
servers of different terms never connect. Members talk through the `position` of their status:

    running=7 parent=3 base=90 lease=4             in the primary component of term 7, which
                                                   continues term 3 from sequence number 90
    promised=3 term=3 seqno=90 holder=1 proposes=7 stopped, with data
    founds=7                                       elected, and starting its server
    promised=0                                     stopped, with an empty volume
    damaged=1 cached=40                            added with a damaged file; `cached` is the oldest
                                                   commit that a running server can send to a joiner

The stopped member with the highest (term, seqno) proposes a term. A peer votes by storing that term
as `promised`, and never takes part in a lower term afterwards. A vote therefore stays true however
stale the status is. Two members are enough if the third member was not the writer: only the writer
acknowledges commits, and a member becomes the writer only when a peer has stored that fact.

A damaged member founds a cluster only to pass on commits that no intact member has. Nobody copies its files.
"""

import os
import time

import member
import volume
from member import INDEX

MEMBERS = len(member.ADDRESSES)
# The terms after recovery number N start at N times this value, above all earlier terms.
TERMS_PER_RECOVERY = 1_000_000
# How long two members wait for the third, which may otherwise need a full copy of the data.
PATIENCE_S = 10


def lowest_term(cluster):
    recovery = cluster.get("recovery")
    return recovery["number"] * TERMS_PER_RECOVERY if recovery else 0


def next_term(cluster, positions):
    """Returns a term above all known terms. The remainder by 3 is the index, so no two members choose the same term."""
    known = [position.get(field, 0) for position in positions for field in ("promised", "founds", "running", "term")]
    highest = max(lowest_term(cluster), *known)
    return (highest // 3 + 1) * 3 + INDEX


def is_superseded(term, cluster):
    """Whether a peer has moved on to a later term, so that a server of `term` must stop."""
    peers = member.peer_positions(cluster).values()
    return any(max(peer.get("promised", 0), peer.get("running", 0)) > term for peer in peers)


def is_prefix(data: dict | None, history: dict[str, int]) -> bool:
    """Whether this member's data has only transactions of a running term's history.

    Galera compares only sequence numbers. A member that went further than the founder in an earlier term has
    different transactions under the same numbers.
    """
    branch = volume.record()["branch"]
    if not data or branch == 0:
        return False
    return branch == history["running"] or branch == history["parent"] and data["seqno"] <= history["base"]


def has_intact_peer(term: int, cluster: dict) -> bool:
    return any(peer.get("running") == term and "damaged" not in peer for peer in member.peer_positions(cluster).values())


class Election:
    """One member's part in the election. `step` is called repeatedly, until it returns a decision."""

    def __init__(self, data):
        self.data = data
        self.proposal = None
        self.started = time.monotonic()
        self.reason = "The member is looking for its peers."

    def position(self):
        position = {"promised": volume.record()["promised"]}
        if self.data:
            position |= {field: self.data[field] for field in ("term", "seqno", "holder", "damaged")}
        return position | {"proposes": self.proposal}

    def step(self, cluster):
        """Returns ("join", a peer's position), ("found", a term), ("create", None), or None to wait."""
        peers = member.peer_positions(cluster)
        own = self.position()
        fresh_term = next_term(cluster, [own, *peers.values()])

        if self.data and self.is_new_survivor(cluster):
            member.write_json(member.SOLO_FILE, True, durable=True)
            return "found", fresh_term

        is_current = self.data and self.data["term"] >= lowest_term(cluster)
        if is_current and os.path.exists(member.SOLO_FILE):
            return "found", fresh_term

        floor = max(own["promised"], lowest_term(cluster), 1)
        running = [peer for peer in peers.values() if peer.get("running", 0) >= floor]
        if running:
            latest = max(running, key=lambda peer: peer["running"])
            if all(self.can_catch_up(peer) for peer in running if "damaged" in peer):
                return "join", latest
            return self.wait("A damaged member runs, and this member must not copy its files; restore a backup, or accept a loss with a recovery.")

        if any(peer.get("founds", 0) >= floor for peer in peers.values()):
            return self.wait("Another member is starting the cluster.")

        if is_current:
            return self.vote(cluster, peers | {INDEX: own}, fresh_term)

        if cluster["initialized"]:
            return self.wait("This member has no current data, and waits for a running member to copy from.")

        stopped_peers = [peer for peer in peers.values() if "promised" in peer]
        if INDEX == 0 and not self.data and len(stopped_peers) == MEMBERS - 1:
            return "create", None
        return self.wait("The new service waits until all its members have started.")

    def can_catch_up(self, peer: dict[str, int]) -> bool:
        """Whether the peer can send the commits that this member lacks, so that no file is copied."""
        return is_prefix(self.data, peer) and 0 < peer.get("cached", 0) <= self.data["seqno"] + 1

    def is_new_survivor(self, cluster):
        recovery = cluster.get("recovery")
        return recovery and recovery["survivor"] == INDEX and self.data["term"] < lowest_term(cluster)

    def vote(self, cluster, positions, fresh_term):
        voters = {index: position for index, position in positions.items() if position.get("term", -1) >= lowest_term(cluster)}
        if len(voters) < 2:
            return self.wait("No other member with data is reachable; start one, or accept a loss with a recovery.")

        best = max(voters, key=lambda index: (voters[index]["term"], voters[index]["seqno"], not voters[index].get("damaged"), -index))
        holder = voters[best].get("holder")
        if holder is not None and holder not in voters:
            return self.wait(
                f"Member {holder} was the writer and may have commits that no other member has; "
                "start that member, or accept a loss with a recovery."
            )

        # An intact writer has every acknowledged commit.
        intact = [index for index in voters if not voters[index].get("damaged") and voters[index]["term"] == voters[best]["term"]]
        if best not in intact and holder in intact and voters[holder].get("holder") == holder:
            best = holder

        if len(voters) < MEMBERS and time.monotonic() - self.started < PATIENCE_S:
            return self.wait("Two members wait briefly for the third member.")

        if best != INDEX:
            proposal = voters[best].get("proposes", 0)
            if proposal > voters[INDEX]["promised"]:
                volume.update_record(promised=proposal)
            return self.wait(f"Member {best} has the latest data, and is about to start the cluster.")

        promises = [position["promised"] for position in voters.values()]
        if self.proposal is None or max(promises) > self.proposal:
            self.proposal = fresh_term

        # Every member that was compared must have voted: only a vote proves that its position is final.
        if all(voters[index]["promised"] == self.proposal for index in voters if index != INDEX):
            return "found", self.proposal

        self.reason = "This member has the latest data, and waits for the votes of its peers."
        return None

    def wait(self, reason):
        self.proposal = None
        self.reason = reason
        return None
