"""The I/O of the election: reads the volume and the peers' positions, and stores what `ballot.py` decides."""

import os
import time
from typing import Any

import ballot
import damage
import member
import volume


def peers(cluster: dict[str, Any]) -> dict[int, ballot.Position]:
    return {index: ballot.parse_position(fields) for index, fields in member.peer_positions(cluster).items()}


def store(old: ballot.State, new: ballot.State) -> None:
    if new.is_solo and not old.is_solo:
        member.write_json(member.SOLO_FILE, True, durable=True)
    if old.is_solo and not new.is_solo:
        volume.remove(member.SOLO_FILE)
    if (new.promised, new.branch) != (old.promised, old.branch):
        volume.update_record(promised=new.promised, branch=new.branch)


class Election:
    """One member's part in the election. `data` is the result of `volume.inspect`."""

    def __init__(self, data: dict[str, Any] | None) -> None:
        record = volume.record()
        self.state = ballot.State(record["promised"], record["branch"], os.path.exists(member.SOLO_FILE))
        self.data = ballot.Data(data["term"], data["seqno"], data["holder"]) if data else None
        self.started = time.monotonic()

    def step(self) -> tuple[ballot.Action, ballot.Stopped]:
        """Returns the action, and the position that the member reports while it waits. A vote is durable by then."""
        cluster = member.read_cluster()
        recovery = cluster.get("recovery")
        seen = ballot.Observation(
            index=member.INDEX,
            member_count=len(member.ADDRESSES),
            data=self.data,
            is_damaged=damage.exists(),
            peers=peers(cluster),
            is_initialized=cluster["initialized"],
            recovery=ballot.Recovery(recovery["number"], recovery["survivor"]) if recovery else None,
            waited_s=time.monotonic() - self.started,
        )

        state, action = ballot.step(self.state, seen)
        store(self.state, state)
        self.state = state
        return action, ballot.own_position(state, seen)
