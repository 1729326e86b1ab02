"""Persists the ring layout and this node's Paxos votes on the next one.

An acceptor (`dynamo.kernel.ring.layout.paxos`) may reply only with durable state, so each vote
reads, decides and writes in one group commit job. These writes work on a full disk; otherwise no
node could join to add capacity.
"""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.row_codec import LAYOUT, PROMISE, ROW_FORMAT
from dynamo.kernel.storage.state.node_state import NodeState, write_refill

LAYOUT_ROW = b"layout"
PROMISE_ROW = b"promise"
LOST_VOTES_ROW = b"forgot"
"""The `meta` key for `LayoutStore.votes_lost_until`."""

OUT_ROW = b"out"
"""A `meta` key that exists once this node has left the ring."""


@attrs.define(repr=False)
class LayoutStore:
    """The current layout and this node's Paxos acceptor state."""

    engine: Engine
    committer: GroupCommitter
    node_state: NodeState

    layout: Layout = NONE
    """The latest decided layout that this node has stored."""

    has_left: bool = False
    """True if this node was decommissioned or removed. Its data directory must not be reused,
    because that could resurrect deleted data."""

    votes_lost_until: int = 0
    """The node may have lost its votes up to this layout version. For those versions, its vote
    counts only if all members vote."""

    last_vote: AcceptorState = attrs.field(factory=AcceptorState)
    """The acceptor state loaded at startup."""

    def load(self) -> None:
        """Load the layout from the data directory. Raises `Corrupt`."""
        view = self.engine.view()
        self.last_vote = _read_vote(view)
        self.layout = read_layout(view)
        self.has_left = view.get("meta", OUT_ROW) is not None
        self.votes_lost_until = _read_lost_votes(view)

    def adopt(
        self,
        layout: Layout,
        *,
        needs_refill: bool = False,
        is_emptied: bool = False,
        has_left: bool = False,
        has_lost_votes: bool = False,
    ) -> Deferred[bool]:
        """Persist a decided layout. The result is False unless it is newer than the stored one.

        `needs_refill`: the node now owns keys whose data it may lack, or all of it if `is_emptied`.
        `has_left`: it is no longer a member. `has_lost_votes`: it is an existing member that lost
        its votes with its disk.
        """

        @frees_space
        def job(txn: Transaction) -> bool:
            if layout.order <= read_layout(txn).order:
                return False
            write_fact(txn, LAYOUT_ROW, LAYOUT.encode(layout))
            if needs_refill:
                write_refill(txn, is_emptied=is_emptied)
            if has_left:
                write_fact(txn, OUT_ROW, ROW_FORMAT)
            if has_lost_votes:
                record_lost_votes(txn, layout.version + 1)
            return True

        def apply(is_newer: bool) -> bool:
            if is_newer:
                self.layout = layout
                if needs_refill:
                    self.node_state.begin_refill(is_emptied=is_emptied)
                self.has_left = self.has_left or has_left
                if has_lost_votes:
                    self.votes_lost_until = max(self.votes_lost_until, layout.version + 1)
            return is_newer

        def on_committed(outcome: Any) -> Any:
            self.node_state.pending_refills -= needs_refill
            return outcome

        self.node_state.pending_refills += needs_refill
        # The caller gets its own Deferred, because cancelling must not run `on_committed` early.
        deferred: Deferred[bool] = Deferred()
        self.committer.submit(job, apply).addBoth(on_committed).chainDeferred(deferred)
        return deferred

    def mark_vote_lost(self) -> Deferred[None]:
        """Record that this node may have lost its vote on the next layout."""

        @frees_space
        def job(txn: Transaction) -> int:
            record_lost_votes(txn, read_layout(txn).version + 1)
            return _read_lost_votes(txn)

        def apply(version: int) -> None:
            self.votes_lost_until = version

        return self.committer.submit(job, apply)

    def vote(
        self, version: int, transition: Callable[[AcceptorState], AcceptorState | None]
    ) -> Deferred[tuple[AcceptorState, bool, bool]]:
        """Update the acceptor state for the next layout; `transition` returns None to reject.

        Votes on other versions are rejected. The result is (state, whether it changed, whether an
        earlier vote may have been lost).
        """

        @frees_space
        def job(txn: Transaction) -> tuple[AcceptorState, bool, bool]:
            old_state = _read_vote(txn).for_version(version)
            new_state = transition(old_state) if version == read_layout(txn).version + 1 else None
            if new_state is not None:
                write_fact(txn, PROMISE_ROW, PROMISE.encode(new_state))
            return new_state or old_state, new_state is not None, version <= _read_lost_votes(txn)

        return self.committer.submit(job)


def record_lost_votes(txn: Transaction, version: int) -> None:
    """Record in `txn` that this node may have lost its votes up to a layout version."""
    write_fact(txn, LOST_VOTES_ROW, max(version, _read_lost_votes(txn)).to_bytes(8))


def _read_lost_votes(view: View) -> int:
    return int.from_bytes(read_fact(view, LOST_VOTES_ROW) or b"")


def _read_vote(view: View) -> AcceptorState:
    data = read_fact(view, PROMISE_ROW)
    return PROMISE.decode(data) if data is not None else AcceptorState()


def read_layout(view: View) -> Layout:
    data = read_fact(view, LAYOUT_ROW)
    return LAYOUT.decode(data) if data is not None else NONE
