"""Ring changes on the cluster of `tests.support.nodes`, and checks of their results."""

from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock, patch

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.kernel.membership.layout.ring_changes import HostRemovalService
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.ring.layout.layout import Layout
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode


def changes(node: TestNode, copies: int = 1) -> HostRemovalService:
    """Return the ring changes that an operator can ask this node for. `copies` is N."""
    return HostRemovalService(node.view.layouts, node.view, Mock(max_copies=lambda default: copies))


class Asked:
    """A requested ring change, which continues while time passes."""

    def __init__(self, change: Coroutine[Any, Any, Layout]) -> None:
        self.outcome: list[Any] = []
        Deferred.fromCoroutine(change).addBoth(self.outcome.append)

    @property
    def done(self) -> bool:
        return bool(self.outcome)

    @property
    def failed(self) -> bool:
        return self.done and isinstance(self.outcome[0], Failure)

    def result(self) -> Layout:
        """Return the new layout, or raise the error of the request."""
        assert self.done, "not answered yet"
        if isinstance(self.outcome[0], Failure):
            self.outcome[0].raiseException()
        assert isinstance(self.outcome[0], Layout)
        return self.outcome[0]


def ask(
    cluster: GossipCluster, change: Coroutine[Any, Any, Layout], seconds: float = 20.0
) -> Layout:
    """Wait for a requested change. Return the new layout, or raise the error of the request."""
    asked = Asked(change)
    cluster.until(lambda: asked.done, "the change is answered", seconds)
    return asked.result()


def layouts(cluster: GossipCluster) -> set[Layout]:
    """Return the layouts of all running nodes that were not removed from the ring."""
    return {node.view.layout for node in cluster.up if not node.layout_store.has_left}


def one_ring(cluster: GossipCluster, *names: str) -> bool:
    """Return True if the ring has exactly these members, and all of them serve with one layout.

    Without names, the ring must have all running nodes that were not removed.
    """
    inside = [node for node in cluster.up if not node.layout_store.has_left]
    members = set(names) or {node.name for node in inside}
    return len(layouts(cluster)) == 1 and all(
        node.view.layout.stage == "steady"
        and node.ring() == members
        and node.view.second_ring is None
        and node.view.joined
        and node.view.layouts.acked_layout(node.name) == node.view.layout.version
        for node in inside
    )


def settle(cluster: GossipCluster, *names: str, seconds: float = 60.0) -> None:
    """Wait until the ring has exactly these members, and then one second more for gossip."""
    cluster.until(lambda: one_ring(cluster, *names), f"the ring is {names or 'whole'}", seconds)
    cluster.pass_time(1)


@attrs.define
class Ledger:
    """All layouts that nodes have used during a test."""

    adopted: dict[tuple[int, int], dict[Layout, set[str]]] = attrs.field(factory=dict)
    """The nodes that have used each layout, by the layout's birth and version."""

    def births(self) -> set[int]:
        return {birth for birth, _ in self.adopted}

    def check(self) -> None:
        """Check that no two different layouts have the same birth and version."""
        for (birth, version), seen in self.adopted.items():
            assert len(seen) == 1, f"layout {version} of {birth} is two: {seen}"


@contextmanager
def watched() -> Iterator[Ledger]:
    """Record every layout that a node uses, and check at the end that they do not conflict."""
    ledger, take = Ledger(), LayoutService.apply

    def noted(self: LayoutService, layout: Layout) -> None:
        if layout.version:
            seen = ledger.adopted.setdefault((layout.birth, layout.version), {})
            seen.setdefault(layout, set()).add(self.me.name)
        take(self, layout)

    with patch.object(LayoutService, "apply", noted):
        yield ledger
    ledger.check()
