"""The ring's layout as this node knows it, and the node's votes on the next layout, both on disk.

Layouts are decided by Paxos (`dynamo.kernel.ring.layout.paxos`). An acceptor may only answer what
is already on its disk. So each vote is one job of the group commit that reads, decides and writes.

All of this also works on a full disk. Otherwise no node could join to make room.
"""

from __future__ import annotations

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
from dynamo.kernel.storage.state.node_state import REFILL, NodeState
from dynamo.kernel.storage.state.store_format import BARRIER, SIZED_MEMBERS, raise_format

LAYOUT_ROW = b"layout"
PROMISE_ROW = b"promise"
FORGOT_ROW = b"forgot"
"""The row of `meta` with `LayoutStore.forgot_until`."""

OUT_ROW = b"out"
"""The row of `meta` that exists if this node was in the ring and no longer is."""


@attrs.define
class LayoutStore:
    """The present layout and the state of this node as a Paxos acceptor."""

    engine: Engine
    committer: GroupCommitter
    node_state: NodeState

    layout: Layout = NONE
    """The latest decided layout that this node has stored."""

    out: bool = False
    """True if this node has left the ring for good or was removed. Its data directory may contain
    data that was deleted since, so it must not be used again."""

    forgot_until: int = 0
    """Up to this layout version the node may have voted and forgotten it. Its vote on such a
    version counts only if all members vote."""

    last_vote: AcceptorState = attrs.field(factory=AcceptorState)
    """The vote that this node had stored when it started."""

    def load(self) -> None:
        """Load the layout from the data directory. Raises `Corrupt`."""
        view = self.engine.view()
        self.last_vote = _vote(view)
        self.layout = _layout(view)
        self.out = view.get("meta", OUT_ROW) is not None
        self.forgot_until = _forgot(view)

    def adopt(
        self, layout: Layout, *, refill: bool = False, out: bool = False, forgot: bool = False
    ) -> Deferred[bool]:
        """Store a decided layout. The Deferred fires with False if the node has this one or a later
        one.

        `refill` says that the node now owns keys whose data it may not have. `out` says that it is
        no longer a member. `forgot` says that it was a member before and has lost its votes with
        its disk.
        """

        @frees_space
        def job(txn: Transaction) -> bool:
            if layout.order <= (before := _layout(txn)).order:
                return False
            if layout.has_further_members:
                txn.put("meta", BARRIER, ROW_FORMAT)
            elif before.has_further_members:
                txn.delete("meta", BARRIER)
            if layout.has_disks:
                raise_format(txn, SIZED_MEMBERS)
            write_fact(txn, LAYOUT_ROW, LAYOUT.encode(layout))
            if refill:
                write_fact(txn, REFILL, ROW_FORMAT)
            if out:
                write_fact(txn, OUT_ROW, ROW_FORMAT)
            if forgot:
                note_forgot(txn, layout.version + 1)
            return True

        def take(news: bool) -> bool:
            if news:
                self.layout = layout
                if refill:
                    self.node_state.begin_refill()
                self.out = self.out or out
                if forgot:
                    self.forgot_until = max(self.forgot_until, layout.version + 1)
            return news

        def landed(outcome: Any) -> Any:
            self.node_state.refills_coming -= refill
            return outcome

        self.node_state.refills_coming += refill
        # The caller gets a Deferred of its own, because cancelling must not run `landed` early.
        told: Deferred[bool] = Deferred()
        self.committer.submit(job, take).addBoth(landed).chainDeferred(told)
        return told

    def forget(self) -> Deferred[None]:
        """Store that this node may have forgotten its vote on the next layout."""

        @frees_space
        def job(txn: Transaction) -> int:
            note_forgot(txn, _layout(txn).version + 1)
            return _forgot(txn)

        def take(version: int) -> None:
            self.forgot_until = version

        return self.committer.submit(job, take)

    def vote(
        self, version: int, change: Callable[[AcceptorState], AcceptorState | None]
    ) -> Deferred[tuple[AcceptorState, bool, bool]]:
        """Change this node's vote on a layout version with `change`, which returns None to refuse.

        Only the version after the present layout can be voted on. The Deferred fires with three
        values: the vote that now holds, True if it was changed, and True if the node may have
        forgotten an earlier one.
        """

        @frees_space
        def job(txn: Transaction) -> tuple[AcceptorState, bool, bool]:
            was = _vote(txn).about(version)
            new = change(was) if version == _layout(txn).version + 1 else None
            if new is not None:
                write_fact(txn, PROMISE_ROW, PROMISE.encode(new))
            return new or was, new is not None, version <= _forgot(txn)

        return self.committer.submit(job)


def note_forgot(txn: Transaction, version: int) -> None:
    """Store that this node may have forgotten votes up to a layout version, inside a job."""
    write_fact(txn, FORGOT_ROW, max(version, _forgot(txn)).to_bytes(8))


def _forgot(view: View) -> int:
    return int.from_bytes(read_fact(view, FORGOT_ROW) or b"")


def _vote(view: View) -> AcceptorState:
    said = read_fact(view, PROMISE_ROW)
    return PROMISE.decode(said) if said is not None else AcceptorState()


def _layout(view: View) -> Layout:
    said = read_fact(view, LAYOUT_ROW)
    return LAYOUT.decode(said) if said is not None else NONE
