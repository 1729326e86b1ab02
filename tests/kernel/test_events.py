"""The sentences that people read about members, rings, data and problems."""

import pytest

from dynamo.features.rebuild.rules.reports import describe_countdown
from dynamo.kernel import events
from dynamo.kernel.events import Notice
from dynamo.kernel.gossip.swim.effects import Event, MemberChanged
from dynamo.kernel.gossip.swim.member import Liveness, Role
from dynamo.kernel.membership.member_notices import HostEventReporter
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.events.ring_notices import RingChangeNotifier
from dynamo.ops.problems.notices import problem_ended, problem_started_notice
from dynamo.ops.problems.rules.snapshot import Problem
from tests.support.swim_machine import record

GB = 1e9
PAUSED = Problem("task_paused", "note", "scrub", "The scrub is paused.", "It finds nothing.")
LOST = Problem("quorum_lost", "bad", "n1", "Two nodes are down.", "Writes fail.")


@pytest.mark.parametrize(
    ("told", "kind", "node", "text"),
    [
        (
            events.hints_delivered("n3", "n1", 412, 0.9),
            "hints_delivered",
            "n3",
            "n3 has received 412 hints from n1 in 0.9 s.",
        ),
        (
            events.hints_delivered("n3", "n1", 1, 0.9),
            "hints_delivered",
            "n3",
            "n3 has received 1 hint from n1 in 0.9 s.",
        ),
        (
            events.copies_repaired("n2", 1, 0.2),
            "copies_repaired",
            "n2",
            "n2 has repaired 1 corrupt replica on its disk in 0.2 s.",
        ),
        (
            events.copies_repaired("n2", 3, 0.2),
            "copies_repaired",
            "n2",
            "n2 has repaired 3 corrupt replicas on its disk in 0.2 s.",
        ),
        (events.bucket_made("b", "n1"), "bucket_made", "n1", "The bucket b was created."),
        (
            events.bucket_deleted("b", "n1"),
            "bucket_deleted",
            "n1",
            "The bucket b was deleted with all its files.",
        ),
        (
            problem_started_notice(PAUSED, "n2"),
            "problem_began",
            "n2",
            "The scrub is paused. It finds nothing.",
        ),
        (
            problem_ended(LOST, "n2", 90.0),
            "problem_ended",
            "n1",
            "Resolved after 90 s: Two nodes are down.",
        ),
        (
            problem_ended(describe_countdown(["n1"], 2.9), "n2", 90.0),
            "problem_ended",
            "rebuild",
            "Resolved after 90 s: The countdown to the automatic rebuild has ended.",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) and " " not in value else "",
)
def test_fact_is_rendered_as_an_event_message(
    told: Notice, kind: str, node: str, text: str
) -> None:
    assert (told.kind, told.node, told.text) == (kind, node, text)


def test_problems_have_the_level_of_their_severity() -> None:
    """A node reports to others only what they cannot find themselves."""
    told = [problem_started_notice(problem, "n2") for problem in (PAUSED, LOST)]
    assert [(each.level, each.own, each.quiet) for each in told] == [
        ("info", True, False),
        ("error", False, False),
    ]
    away = Problem("node_away", "warn", "n3", "n3 is away.", "")
    assert problem_started_notice(away, "n2").quiet, "its death was told already"


# Members.


def change(event: Event, after: Liveness, before: Liveness | None) -> MemberChanged:
    old = None if before is None else record("n3").with_liveness(before)
    return MemberChanged(event, record("n3").with_liveness(after), old, "why")


def test_a_death_and_a_return_are_reported() -> None:
    """A suspicion is not, because most members refute it."""
    told: list[Notice] = []
    notices = HostEventReporter(told.append)
    alive, suspect, dead, left = Liveness
    assert not notices.report_change(change("suspected", suspect, alive), 1.0)
    assert notices.report_change(change("failed", dead, suspect), 2.0)
    assert notices.report_change(change("returned", alive, dead), 44.0)
    assert not notices.report_change(change("cleared", alive, suspect), 45.0)
    assert notices.report_change(change("left", left, alive), 50.0)
    assert notices.report_change(change("replaced", alive, left), 60.0)
    assert [(each.kind, each.text) for each in told] == [
        ("died", "n3 is down: it does not respond."),
        ("returned", "n3 is back after 42 s."),
        ("stopped", "n3 was stopped."),
        ("replaced", "n3 runs with a new disk. It copies its data from the other nodes."),
    ]
    assert {(each.node, each.cause) for each in told} == {("n3", "why")}


def test_members_that_a_node_finds_when_it_starts_are_not_reported() -> None:
    told: list[Notice] = []
    notices = HostEventReporter(told.append)
    notices.report_change(change("joined", Liveness.ALIVE, None), 1.0)
    notices.report_change(change("failed", Liveness.DEAD, None), 1.0)
    assert told == []
    notices.report_change(change("returned", Liveness.ALIVE, Liveness.DEAD), 4.0)
    assert [each.text for each in told] == ["n3 is back after 3.0 s."]


def test_decommission_is_reported_with_the_ring_change() -> None:
    told: list[Notice] = []
    gone = record("n3", liveness=Liveness.LEFT, role=Role.LEAVING)
    assert not HostEventReporter(told.append).report_change(
        MemberChanged("left", gone, record("n3"), ""), 1.0
    )


# The ring.


def ring(*names: str, weight: float = 1.0) -> Ring:
    return Ring([RingMember(name, weight=weight) for name in names], 64, 3)


class Follower:
    """A node that has a gigabyte in each copy of a partition, and follows the ring."""

    def __init__(self, layout: Layout = NONE) -> None:
        self.told: list[Notice] = []
        self.layout, self.now, self.dead = layout, 0.0, ("n9",)
        self.notices = RingChangeNotifier(self.told.append, layout)

    def follow(self, layout: Layout | None, seconds: float = 0.0) -> None:
        assert layout is not None
        self.layout, self.now = layout, self.now + seconds
        second = Ring(layout.second_members, 64, 3) if layout.second_members else None
        rings = Ring(layout.members, 64, 3), second
        self.notices.follow(layout, self.now, rings, GB, self.dead)

    def change(self, to: Ring, seconds: float) -> None:
        self.follow(self.layout.change(to.members))
        self.follow(self.layout.switch_reads(), seconds)
        self.follow(self.layout.finish())

    def texts(self) -> list[tuple[str, str, str]]:
        found = [(each.kind, each.node, each.text) for each in self.told]
        self.told.clear()
        return found


def test_the_changes_of_a_ring_are_reported_at_their_begin_and_end() -> None:
    node = Follower()
    node.follow(NONE.bootstrap(ring("n1", "n2", "n3").members, 7))
    assert node.texts() == [("founded", "n1", "The cluster was bootstrapped with n1, n2 and n3.")]
    node.follow(node.layout)
    node.follow(node.layout.renew())
    assert node.texts() == []
    node.change(ring("n1", "n2", "n3", "n4"), 42.0)
    assert node.texts() == [
        ("joining", "n4", "n4 is joining the cluster. About 51 GB will move."),
        ("joined", "n4", "n4 has joined the cluster. About 51 GB moved in 42 s."),
    ]
    node.change(ring("n2", "n3", "n4"), 42.0)
    assert [text for _, _, text in node.texts()] == [
        "n1 is leaving the cluster. About 48 GB will move.",
        "n1 has left the cluster. About 48 GB moved in 42 s.",
    ]


def test_a_dead_member_is_removed() -> None:
    """A single change may have members of each kind."""
    node = Follower(NONE.bootstrap(ring("n1", "n2", "n3", "n8", "n9").members, 7))
    node.change(ring("n1", "n2", "n3", "n4", "n5"), 1.0)
    assert [text.partition(" About")[0] for _, _, text in node.texts()] == [
        "n4 and n5 are joining the cluster. n8 is leaving the cluster. n9 is being removed from "
        "the cluster.",
        "n4 and n5 have joined the cluster. n8 has left the cluster. "
        "n9 was removed from the cluster.",
    ]


def test_process_count_change_is_not_reported_as_a_share_change() -> None:
    node = Follower(NONE.bootstrap(ring("n1", "n2", "n3").members, 7))
    node.change(ring("n1", "n2", "n3", "n3/2"), 1.0)
    assert [(kind, text.partition(" About")[0]) for kind, _, text in node.texts()] == [
        ("regrouping", "n3 is changing its number of processes."),
        ("regrouped", "n3 has its new number of processes."),
    ]


def test_weight_change_reports_no_joining_nodes() -> None:
    node = Follower(NONE.bootstrap(ring("n1", "n2", "n3").members, 7))
    node.change(Ring([*ring("n1", "n2").members, RingMember("n3", weight=2.0)], 64, 3), 1.0)
    assert node.texts() == [
        ("resizing", "n3", "n3 is changing its weight or zone."),
        ("resized", "n3", "n3 has changed its weight or zone."),
    ]


def test_a_cancelled_change_is_reported() -> None:
    node = Follower(NONE.bootstrap(ring("n1", "n2", "n3").members, 7))
    node.follow(node.layout.change(ring("n1", "n2", "n3", "n4").members))
    node.follow(node.layout.change(ring("n1", "n2", "n3").members))
    assert [kind for kind, _, _ in node.texts()] == ["joining", "cancelled"]


def test_a_node_that_missed_the_change_hears_of_its_result() -> None:
    node = Follower(NONE.bootstrap(ring("n1", "n2", "n3").members, 7))
    layout = node.layout.change(ring("n1", "n2", "n3", "n4").members)
    assert layout is not None
    node.follow(layout.switch_reads().finish().change(ring("n2", "n3", "n4").members))
    assert [text.partition(" About")[0] for _, _, text in node.texts()] == [
        "n4 has joined the cluster.",
        "n1 is leaving the cluster.",
    ]


def test_joining_node_does_not_announce_existing_members() -> None:
    node = Follower()
    node.follow(NONE.bootstrap(ring("n1", "n2", "n3").members, 7).renew())
    assert node.texts() == []
