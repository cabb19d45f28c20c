"""Tests of the election of the class `mariadb`. DUJIANG_MARIADB_SEEDS sets the number of simulated runs."""

import os
import sys
import unittest
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "mariadb"))

import ballot
from ballot import Data, Found, Founding, History, Join, Observation, Position, Running, State, Stopped, Wait
from mariadb_simulation import Simulation, Violation

SEEDS = int(os.environ.get("DUJIANG_MARIADB_SEEDS", "80"))


class SimulationTest(unittest.TestCase):
    def test_invariants_hold_under_faults(self) -> None:
        for seed in range(SEEDS):
            Simulation(seed).run()

    def assert_detected(self, rule: str, broken: Callable[..., object], violation: str) -> None:
        with mock.patch.object(ballot, rule, broken), self.assertRaisesRegex(Violation, violation):
            for seed in range(1000):
                Simulation(seed).run()

    def test_detects_a_founder_without_votes(self) -> None:
        self.assert_detected("have_voted", lambda *_: True, "two clusters|lacks an acknowledged commit")

    def test_detects_an_election_without_the_writer(self) -> None:
        with mock.patch.object(ballot, "choose_candidate", lambda _voters, _damaged, latest: latest):
            self.assert_detected("is_writer_missing", lambda *_: False, "lacks an acknowledged commit")

    def test_detects_a_joiner_with_other_commits(self) -> None:
        self.assert_detected("is_prefix", lambda _branch, data, _history: data is not None, "keeps commits that its cluster lacks")


TERM_3 = History(term=3, parent=0, base=0)
IN_TERM_3 = State(promised=3, branch=3)
DATA = Data(term=3, seqno=90, holder=0)


def observation(peers: dict[int, Position], is_damaged: bool = False) -> Observation:
    """What member 0 sees. That member was the writer of term 3."""
    return Observation(index=0, member_count=3, data=DATA, is_damaged=is_damaged, peers=peers, is_initialized=True, recovery=None, waited_s=0)


class RulesTest(unittest.TestCase):
    def test_damaged_data_stays_until_a_peer_has_stored_its_commits(self) -> None:
        _, action = ballot.step(IN_TERM_3, observation({1: Running(TERM_3, seqno=89)}, is_damaged=True))
        self.assertIsInstance(action, Wait)

        for peer in [Running(TERM_3, seqno=90), Running(History(term=7, parent=3, base=80), seqno=81)]:
            state, action = ballot.step(IN_TERM_3, observation({1: peer}, is_damaged=True))
            self.assertEqual((state.branch, action), (0, Join(peer.history, is_incremental=False, discards_data=True)))

    def test_damaged_data_is_not_replaced_while_a_damaged_peer_could_be_the_donor(self) -> None:
        peers: dict[int, Position] = {1: Running(TERM_3, seqno=95), 2: Running(TERM_3, seqno=95, is_damaged=True, cached=1)}
        self.assertIsInstance(ballot.step(IN_TERM_3, observation(peers, is_damaged=True))[1], Wait)
        self.assertEqual(ballot.step(IN_TERM_3, observation(peers))[1], Join(TERM_3, is_incremental=True, discards_data=False))

    def test_intact_writer_stands_in_for_a_damaged_member(self) -> None:
        peers: dict[int, Position] = {1: Stopped(6, replace(DATA, seqno=91), is_damaged=True), 2: Stopped(6, DATA)}
        _, action = ballot.step(replace(IN_TERM_3, proposal=6), observation(peers))
        self.assertEqual(action, Found(History(term=6, parent=3, base=90)))

    def test_only_a_new_service_starts_with_two_empty_peers(self) -> None:
        seen = observation({1: Stopped(3), 2: Stopped(0)})
        self.assertIsInstance(ballot.step(IN_TERM_3, seen)[1], Wait)
        self.assertEqual(
            ballot.step(IN_TERM_3, replace(seen, is_initialized=False)),
            (State(promised=6, branch=6, is_solo=True), Found(History(term=6, parent=3, base=90))),
        )

    def test_positions_keep_their_format(self) -> None:
        positions: dict[str, Position] = {
            "promised=0": Stopped(0),
            "promised=3 term=3 seqno=90": Stopped(3, replace(DATA, holder=None)),
            "promised=3 term=3 seqno=90 holder=0 damaged=1 proposes=6": Stopped(3, DATA, is_damaged=True, proposal=6),
            "founds=7": Founding(7),
            "running=3 parent=0 base=0 seqno=95 lease=4": Running(TERM_3, seqno=95),
            "running=3 parent=0 base=0 seqno=95 damaged=1 cached=40": Running(TERM_3, seqno=95, is_damaged=True, cached=40),
        }
        for text, position in positions.items():
            fields = {name: int(value) for name, value in (field.split("=") for field in text.split())}
            self.assertEqual(ballot.parse_position(fields), position)
            if isinstance(position, Stopped):
                self.assertEqual({name: value for name, value in position.fields().items() if value is not None}, fields)
            if isinstance(position, Running):
                self.assertLessEqual(position.history.fields().items(), fields.items())
