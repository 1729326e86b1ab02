"""Requests between nodes with different layouts, and the layouts and votes that a node stores."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from dynamo.http.site import site
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW, OUT_ROW, PROMISE_ROW, LayoutStore
from dynamo.kernel.storage.state.node_state import REFILL, NodeState
from dynamo.kernel.wire import control_messages, peer_messages
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.peer_messages import ErrorReply
from dynamo.node.messages import PEER_MESSAGES
from sim.world.memory_engine import MemoryEngine
from tests.support.http import Client, request_bytes
from tests.support.messages import Loner, peer_api

BUCKET_ID = b"bucket-1"
LAYOUT = NONE.bootstrap([RingMember("n1"), RingMember("n2")], 3)

BY_RING = [
    peer_messages.Read(BUCKET_ID, b"k", True),
    peer_messages.Merge(BUCKET_ID, b"k", EMPTY, False),
    peer_messages.Reserve(BUCKET_ID, b"k", b"write", None),
    peer_messages.Scan(BUCKET_ID, b"", b"", 10),
]
BY_NAME = [
    control_messages.LayoutRead(),
    control_messages.LayoutPrepare(2, (1, "n2")),
    control_messages.LayoutAccept((1, "n2"), LAYOUT),
    control_messages.LayoutLearn(LAYOUT),
    peer_messages.BucketList(""),
]


class Local:
    """A replica that notes the requests that reach it."""

    def __init__(self) -> None:
        self.asked: list[Any] = []

    def handle_batch(self, ops: list[Any]) -> list[Any]:
        self.asked += ops
        return [control_messages.LayoutReply(NONE)] * len(ops)


def sent(
    ops: list[Any], mine: int, theirs: int | None, min_layout: int = 0
) -> tuple[list[Any], list[Any]]:
    """Send requests from a node with layout `theirs` to a node with layout `mine`. Return the
    requests that reached the replica, and the replies. If `theirs` is None, the sender does not say
    who it is."""
    local: Any = Local()
    face = peer_api(local, me=Loner(Layout(mine), min_layout))
    client = Client(site(face.app, reactor=Clock(), wall_clock=lambda: 0.0, body_limit=1 << 20))
    origin = None if theirs is None else MessageOrigin("n2", 1, "b", 1, 1, 1, theirs)
    client.send(request_bytes("POST", "/peer/ops", encode_batch(ops, origin)))
    (answer,) = client.responses()
    assert answer.status == 200
    return local.asked, PEER_MESSAGES.replies.decode(answer.body)[1]


@pytest.mark.parametrize("op", BY_RING, ids=lambda op: type(op).__name__)
@pytest.mark.parametrize(("mine", "theirs"), [(5, 3), (3, 5), (1, 9), (9, 1)])
def test_a_sender_two_or_more_layouts_apart_is_rejected(op: Any, mine: int, theirs: int) -> None:
    """The whole batch is refused, with the reason."""
    ops = [BY_NAME[0], op, op]
    asked, replies = sent(ops, mine, theirs)
    assert asked == []
    assert len(replies) == len(ops)
    for reply in replies:
        assert isinstance(reply, ErrorReply)
        assert reply.code == "not_ready"
        assert reply.detail == (
            f"This node uses layout {mine} of the ring, and the sender uses layout {theirs}."
        )


@pytest.mark.parametrize("op", BY_RING, ids=lambda op: type(op).__name__)
@pytest.mark.parametrize(
    ("mine", "theirs"), [(5, 5), (5, 4), (5, 6), (0, 7), (7, 0), (0, 0), (7, None)]
)
def test_a_sender_with_a_neighbouring_layout_or_none_is_answered(
    op: Any, mine: int, theirs: int | None
) -> None:
    asked, replies = sent([op], mine, theirs)
    assert len(asked) == 1
    assert not isinstance(replies[0], ErrorReply)


@pytest.mark.parametrize(("min_layout", "refused"), [(3, False), (4, False), (5, True)])
def test_a_sender_below_the_minimum_layout_is_rejected(min_layout: int, refused: bool) -> None:
    """All running members had already gone on to a later layout."""
    asked, replies = sent([BY_RING[0]], 5, 4, min_layout)
    assert (asked == [], isinstance(replies[0], ErrorReply)) == (refused, refused)


@pytest.mark.parametrize("op", BY_NAME, ids=lambda op: type(op).__name__)
def test_a_member_with_an_old_layout_can_still_learn_and_vote(op: Any) -> None:
    asked, replies = sent([op], 9, 2)
    assert asked == [op]
    assert not isinstance(replies[0], ErrorReply)


# On disk.


class Disk:
    """An engine that can be opened again and again. The next commits raise `fault`."""

    def __init__(self) -> None:
        self.tables: Any = None
        self.fault: Exception | None = None
        self.commits = 0

    def open(self) -> LayoutStore:
        engine = MemoryEngine(self.tables)
        self.tables = engine.tables
        committer = GroupCommitter(engine, self._run)
        node_state = NodeState(engine, committer)
        node_state.load()
        layout_store = LayoutStore(engine, committer, node_state)
        layout_store.load()
        return layout_store

    def _run(self, call: Callable[[], Any]) -> Deferred[Any]:
        self.commits += 1
        return succeed(call()) if self.fault is None else fail(self.fault)


def now(deferred: Deferred[Any]) -> Any:
    found: list[Any] = []
    deferred.addCallback(found.append)
    return found[0]


def test_promises_and_accepted_values_survive_a_restart() -> None:
    disk = Disk()
    layout_store = disk.open()
    said, yes, _ = now(layout_store.vote(1, lambda p: p.prepare((4, "n2"))))
    assert (said, yes) == (AcceptorState(1, (4, "n2")), True)
    layout_store = disk.open()
    said, yes, _ = now(layout_store.vote(1, lambda p: p.prepare((3, "n1"))))
    assert (said, yes) == (AcceptorState(1, (4, "n2")), False)
    assert now(layout_store.vote(1, lambda p: p.add_accept((3, "n1"), LAYOUT)))[1] is False
    assert now(layout_store.vote(1, lambda p: p.add_accept((4, "n2"), LAYOUT)))[1] is True
    said, yes, _ = now(disk.open().vote(1, lambda p: p.prepare((5, "n1"))))
    assert (said, yes) == (AcceptorState(1, (5, "n1"), (4, "n2"), LAYOUT), True)


@given(st.integers(1, 6), st.integers(0, 8))
def test_a_node_votes_only_on_the_next_version(present: int, version: int) -> None:
    """Earlier versions are decided, and later ones cannot be proposed yet. A refused vote stores
    nothing."""
    layout_store = Disk().open()
    now(layout_store.adopt(Layout(present, 3, LAYOUT.members)))
    asked: list[AcceptorState] = []

    def change(promise: AcceptorState) -> AcceptorState | None:
        asked.append(promise)
        return promise.prepare((1, "n1"))

    said, yes, _ = now(layout_store.vote(version, change))
    assert yes is (version == present + 1)
    assert len(asked) == (1 if yes else 0)
    assert said.version == version
    assert (layout_store.engine.view().get("meta", PROMISE_ROW) is not None) is yes


def test_a_promise_for_one_version_does_not_bind_the_next() -> None:
    disk = Disk()
    layout_store = disk.open()
    now(layout_store.vote(1, lambda p: p.add_accept((9, "n2"), LAYOUT)))
    now(layout_store.adopt(LAYOUT))
    said, yes, _ = now(disk.open().vote(2, lambda p: p.prepare((1, "n1"))))
    assert (said, yes) == (AcceptorState(2, (1, "n1")), True)


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(1, 3)), min_size=1, max_size=8))
def test_only_a_later_layout_is_adopted(orders: list[tuple[int, int]]) -> None:
    """Layouts are ordered by version, and then by birth."""
    disk = Disk()
    layout_store, highest = disk.open(), (0, 0)
    for version, birth in orders:
        news = now(layout_store.adopt(Layout(version, birth, LAYOUT.members)))
        assert news is ((version, birth) > highest)
        highest = max(highest, (version, birth))
        assert layout_store.layout.order == highest
    assert disk.open().layout == layout_store.layout


@pytest.mark.parametrize("refill", [True, False])
@pytest.mark.parametrize("out", [True, False])
def test_a_layout_and_its_consequences_are_stored_in_one_commit(refill: bool, out: bool) -> None:
    """After a crash between two commits, the node would not know that it lacks data. It would
    answer that the data does not exist."""
    disk = Disk()
    layout_store = disk.open()
    assert now(layout_store.adopt(LAYOUT, needs_refill=refill, has_left=out))
    assert disk.commits == 1
    assert (layout_store.node_state.is_refilling, layout_store.has_left) == (refill, out)
    again = disk.open()
    assert (again.layout, again.node_state.is_refilling, again.has_left) == (LAYOUT, refill, out)
    now(again.adopt(Layout(2, 3, LAYOUT.members)))
    assert (again.node_state.is_refilling, again.has_left) == (refill, out), (
        "a later layout does not undo this"
    )


def test_a_layout_that_could_not_be_stored_has_no_effect() -> None:
    disk = Disk()
    layout_store = disk.open()
    disk.fault = OSError("no space left")
    failed: list[Any] = []
    layout_store.adopt(LAYOUT, needs_refill=True, has_left=True).addErrback(failed.append)
    assert len(failed) == 1
    assert (layout_store.layout, layout_store.node_state.is_refilling, layout_store.has_left) == (
        NONE,
        False,
        False,
    )
    disk.fault = None
    rows = [layout_store.engine.view().get("meta", row) for row in (LAYOUT_ROW, REFILL, OUT_ROW)]
    assert rows == [None, None, None]
    assert now(layout_store.adopt(LAYOUT))


def test_an_older_layout_does_not_start_a_recovery() -> None:
    layout_store = Disk().open()
    now(layout_store.adopt(Layout(5, 3, LAYOUT.members)))
    assert not now(layout_store.adopt(LAYOUT, needs_refill=True, has_left=True))
    assert (layout_store.node_state.is_refilling, layout_store.has_left) == (False, False)
    assert layout_store.engine.view().get("meta", REFILL) is None
