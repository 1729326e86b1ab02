"""The check for a second process that runs under this node's name on a copy of its data directory.

Gossip cannot tell the two apart, because both have the same identity. Each takes the other's
messages for its own. So a node that hears of itself at another address asks the process there. If
that process has this node's name, the one that started earlier goes on and the other stops
serving. If both started at nearly the same time, either may stop. After a plain move to another
address, nobody answers at the old one.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger

TIED_S = 0.5
"""If two processes started within this many seconds, the random ids of their starts decide."""

log = make_logger()


def must_yield(mine: NodeInfo, other: NodeInfo) -> bool:
    """Return True if the process described by `mine` has to stop in favour of the other one."""
    ahead = mine.uptime - other.uptime
    return ahead < 0 if abs(ahead) > TIED_S else mine.boot > other.boot


@attrs.define(eq=False)
class DuplicateNodeCheck:
    """The search for another process under this node's name."""

    about_me: Callable[[], NodeInfo]
    """Returns this node's `NodeInfo`."""
    remote: Callable[[str, str], Peer]
    """Returns a `Peer` for a name and an address."""
    timeout: float
    """Limit for the question, in seconds."""
    yield_to: Callable[[str], object]
    """Ends this node's part in the cluster, in favour of the process at the given address."""

    def look(self, address: str) -> None:
        """Ask the process at `address`, because others say that this node is there."""
        asked = Deferred.fromCoroutine(self._look(address))
        asked.addErrback(
            lambda f: log.failure(
                "The search for another process under this node's name failed", failure=f
            )
        )

    async def _look(self, address: str) -> None:
        try:
            other = await self.remote("", address).hello(self.timeout)
        except (DynamoError, ValueError):
            return  # No other process of this cluster answers there.
        mine = self.about_me()
        same = (other.name, other.cluster_name) == (mine.name, mine.cluster_name)
        if not same or other.boot == mine.boot:
            return
        stops = must_yield(mine, other)
        log.error(
            "Another process runs as {name} at {address}, on a copy of this data directory. "
            "{which} process stops serving. Give it a node.name of its own, and set its "
            "node.data_dir to a new folder. Keep the old folder.",
            name=mine.name,
            address=address,
            which="This" if stops else "That",
        )
        if stops:
            self.yield_to(address)
