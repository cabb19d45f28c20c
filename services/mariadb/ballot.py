"""Decides whether a stopped member joins a running cluster, founds a cluster, or waits.

The invariant: the founder of a cluster has every acknowledged commit, and no earlier cluster acknowledges another.
Only a recovery, in which operators accept a loss, is exempt. `step` is pure; `election.py` does the I/O.

Each bootstrap of Galera begins a *term*, as in Raft. The term is part of Galera's cluster name, so
servers of different terms never connect. Members talk through the `position` of their status:

    running=7 parent=3 base=90 seqno=95 lease=4    in the primary component of term 7, which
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

For example, all members lose power in term 3. Member 1 was the writer and has 90 commits, and member 0 has 88.
Member 1 proposes term 7, member 0 promises 7, and member 1 founds term 7. Member 0 joins, and receives two commits.

A damaged member founds a cluster only to pass on commits that no intact member has. Nobody copies its files.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

# The terms after recovery number N start at N times this value, above all earlier terms.
TERMS_PER_RECOVERY = 1_000_000
# How long two members wait for the third, which may otherwise need a full copy of the data.
PATIENCE_S = 10


@dataclass(frozen=True)
class Data:
    """The last commit on a volume. `holder` is the member that held the writer's lease at that commit."""

    term: int
    seqno: int
    holder: int | None


@dataclass(frozen=True)
class History:
    """The commits of `term` continue the commits of the term `parent` from the sequence number `base`."""

    term: int
    parent: int
    base: int

    def fields(self) -> dict[str, int]:
        return {"running": self.term, "parent": self.parent, "base": self.base}


@dataclass(frozen=True)
class Stopped:
    promised: int
    data: Data | None = None
    is_damaged: bool = False
    proposal: int | None = None

    def fields(self) -> dict[str, int | None]:
        fields: dict[str, int | None] = {"promised": self.promised}
        if self.data:
            fields |= {"term": self.data.term, "seqno": self.data.seqno, "holder": self.data.holder, "damaged": 1 if self.is_damaged else None}
        return fields | {"proposes": self.proposal}


@dataclass(frozen=True)
class Founding:
    term: int


@dataclass(frozen=True)
class Running:
    history: History
    seqno: int
    is_damaged: bool = False
    cached: int = 0


Position = Stopped | Founding | Running


def parse_position(fields: Mapping[str, int]) -> Position:
    if "running" in fields:
        history = History(fields["running"], fields["parent"], fields["base"])
        return Running(history, fields["seqno"], "damaged" in fields, fields.get("cached", 0))
    if "founds" in fields:
        return Founding(fields["founds"])

    data = Data(fields["term"], fields["seqno"], fields.get("holder")) if "term" in fields else None
    return Stopped(fields["promised"], data, "damaged" in fields, fields.get("proposes"))


@dataclass(frozen=True)
class Recovery:
    number: int
    survivor: int


@dataclass(frozen=True)
class State:
    """What a member remembers. All fields but `proposal` must be on the volume before the member acts or reports."""

    # The member takes part in no lower term.
    promised: int = 0
    # The term whose history the data is a prefix of, or 0 if that term is unknown.
    branch: int = 0
    # Whether the member may serve, and found a cluster, without any peer.
    is_solo: bool = False
    proposal: int | None = None


@dataclass(frozen=True)
class Observation:
    index: int
    member_count: int
    # None if the volume is empty, or if the server cannot read the data.
    data: Data | None
    is_damaged: bool
    # The peers that report a position, by index. A position can be stale.
    peers: Mapping[int, Position]
    # Whether all members have been ready once, so that applications may have stored data.
    is_initialized: bool
    recovery: Recovery | None
    waited_s: float

    @property
    def lowest_term(self) -> int:
        return self.recovery.number * TERMS_PER_RECOVERY if self.recovery else 0


@dataclass(frozen=True)
class Wait:
    reason: str


@dataclass(frozen=True)
class Create:
    """Create the data of a new service as a solo member, and begin another election."""


@dataclass(frozen=True)
class Found:
    history: History


@dataclass(frozen=True)
class Join:
    history: History
    # Whether the member keeps its data and asks only for the later commits. Otherwise a peer sends all files.
    is_incremental: bool
    # Whether the member removes its damaged data before the server starts.
    discards_data: bool


Action = Wait | Create | Found | Join


def step(state: State, seen: Observation) -> tuple[State, Action]:
    """One round of the election. The member repeats this step while the action is `Wait`."""
    data = seen.data
    is_current = data is not None and data.term >= seen.lowest_term

    if data and not is_current and seen.recovery and seen.recovery.survivor == seen.index:
        return found(replace(state, is_solo=True), data, next_term(state, seen))
    if data and is_current and state.is_solo:
        return found(state, data, next_term(state, seen))

    floor = max(state.promised, seen.lowest_term, 1)
    running = [peer for peer in seen.peers.values() if isinstance(peer, Running) and peer.history.term >= floor]
    if running:
        return join(state, seen, running)
    if any(isinstance(peer, Founding) and peer.term >= floor for peer in seen.peers.values()):
        return wait(state, "Another member is starting the cluster.")

    stopped = [peer for peer in seen.peers.values() if isinstance(peer, Stopped)]
    may_begin_service = not seen.is_initialized and seen.index == 0 and len(stopped) == seen.member_count - 1
    if may_begin_service and not data:
        return state, Create()

    if data and is_current:
        # The peers' first copies were interrupted, so no peer can vote. No application has stored anything yet.
        if may_begin_service and not any(peer.data for peer in stopped):
            return found(replace(state, is_solo=True), data, next_term(state, seen))
        return vote(state, seen, data)

    if seen.is_initialized:
        return wait(state, "This member has no current data, and waits for a running member to copy from.")
    return wait(state, "The new service waits until all its members have started.")


def own_position(state: State, seen: Observation) -> Stopped:
    return Stopped(state.promised, seen.data, seen.is_damaged, state.proposal)


def wait(state: State, reason: str) -> tuple[State, Wait]:
    """Waits, and withdraws this member's proposal."""
    return replace(state, proposal=None), Wait(reason)


def found(state: State, data: Data, term: int) -> tuple[State, Found]:
    return State(promised=term, branch=term, is_solo=state.is_solo), Found(History(term, state.branch, data.seqno))


def join(state: State, seen: Observation, running: list[Running]) -> tuple[State, Action]:
    history = max(running, key=lambda peer: peer.history.term).history
    intact = [peer for peer in running if peer.history.term == history.term and not peer.is_damaged]
    discards_data = seen.is_damaged and bool(intact)
    if discards_data and not any(has_commits_of(peer, seen.data) for peer in intact):
        return wait(state, "This member's data is damaged, and stays until an intact member has all its commits.")

    # Galera chooses the donor, so every damaged peer must be able to send the missing commits without its files.
    kept = None if discards_data else seen.data
    if not all(can_catch_up(state.branch, kept, peer) for peer in running if peer.is_damaged):
        return wait(state, "A damaged member runs, and this member must not copy its files; restore a backup, or accept a loss with a recovery.")

    is_incremental = is_prefix(state.branch, kept, history)
    return State(promised=history.term, branch=history.term if is_incremental else 0), Join(history, is_incremental, discards_data)


def vote(state: State, seen: Observation, data: Data) -> tuple[State, Action]:
    stopped = {index: peer for index, peer in seen.peers.items() if isinstance(peer, Stopped)} | {seen.index: own_position(state, seen)}
    voters = {index: voter.data for index, voter in stopped.items() if voter.data and voter.data.term >= seen.lowest_term}
    if len(voters) < 2:
        return wait(state, "No other member with data is reachable; start one, or accept a loss with a recovery.")

    damaged = {index for index in voters if stopped[index].is_damaged}
    latest = latest_voter(voters, damaged)
    if is_writer_missing(voters, latest):
        return wait(
            state,
            f"Member {voters[latest].holder} was the writer and may have commits that no other member has; start that member, or accept a loss with a recovery.",
        )
    if len(voters) < seen.member_count and seen.waited_s < PATIENCE_S:
        return wait(state, "Two members wait briefly for the third member.")

    candidate = choose_candidate(voters, damaged, latest)
    if candidate != seen.index:
        promised = max(state.promised, stopped[candidate].proposal or 0)
        return wait(replace(state, promised=promised), f"Member {candidate} has the latest data, and is about to start the cluster.")

    proposal = state.proposal
    if proposal is None or any(stopped[index].promised > proposal for index in voters):
        proposal = next_term(state, seen)
    if have_voted([stopped[index] for index in voters if index != seen.index], proposal):
        return found(state, data, proposal)
    return replace(state, proposal=proposal), Wait("This member has the latest data, and waits for the votes of its peers.")


def latest_voter(voters: Mapping[int, Data], damaged: set[int]) -> int:
    return max(voters, key=lambda index: (voters[index].term, voters[index].seqno, index not in damaged, -index))


def is_writer_missing(voters: Mapping[int, Data], latest: int) -> bool:
    holder = voters[latest].holder
    return holder is not None and holder not in voters


def choose_candidate(voters: Mapping[int, Data], damaged: set[int], latest: int) -> int:
    """An intact writer has every acknowledged commit, so that writer stands in for a damaged member with later commits."""
    holder = voters[latest].holder
    if latest not in damaged or holder is None or holder in damaged:
        return latest
    return holder if voters[holder].term == voters[latest].term and voters[holder].holder == holder else latest


def have_voted(peers: list[Stopped], proposal: int) -> bool:
    """Every peer that was compared must have voted: only a vote proves that its position is final."""
    return all(peer.promised == proposal for peer in peers)


def next_term(state: State, seen: Observation) -> int:
    """Returns a term above all known terms. The remainder by 3 is the index, so no two members choose the same term."""
    known = [highest_term(position) for position in (own_position(state, seen), *seen.peers.values())]
    return (max(seen.lowest_term, *known) // 3 + 1) * 3 + seen.index


def highest_term(position: Position) -> int:
    match position:
        case Stopped(promised, data):
            return max(promised, data.term if data else 0)
        case Founding(term):
            return term
        case Running(history):
            return history.term


def is_prefix(branch: int, data: Data | None, history: History) -> bool:
    """Whether the data has only transactions of a running term's history.

    Galera compares only sequence numbers. A member that went further than the founder in an earlier term has
    different transactions under the same numbers.
    """
    if not data or branch == 0:
        return False
    return branch == history.term or branch == history.parent and data.seqno <= history.base


def can_catch_up(branch: int, data: Data | None, peer: Running) -> bool:
    """Whether the peer can send the commits that the data lacks, so that no file is copied."""
    return data is not None and is_prefix(branch, data, peer.history) and 0 < peer.cached <= data.seqno + 1


def has_commits_of(peer: Running, data: Data | None) -> bool:
    """Whether the peer has stored every acknowledged commit of the data.

    A running peer has received these commits. But the report can be stale, and the peer may have lost power before it stored them.
    """
    return data is None or (peer.history.term, peer.seqno) >= (data.term, data.seqno)


def is_superseded(term: int, peers: Mapping[int, Position]) -> bool:
    """Whether a peer has moved on to a later term, so that a server of `term` must stop."""
    return any(
        isinstance(peer, Stopped) and peer.promised > term or isinstance(peer, Running) and peer.history.term > term for peer in peers.values()
    )


def has_intact_peer(term: int, peers: Mapping[int, Position]) -> bool:
    return any(isinstance(peer, Running) and peer.history.term == term and not peer.is_damaged for peer in peers.values())
