"""The parts into which a node divides `limits.memory_bytes`.

Each part can be freed whatever the parts above it do, on this node or another:

1. A client's chunk may wait for the memory of a transfer, and for peers.
2. A transfer, such as a repair, waits only for peers.
3. A peer's chunk waits for no third node, because it goes straight to the disk or comes from there.

So two nodes whose memory is full of each other's chunks can still free it.
"""

from __future__ import annotations

from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.settings import LimitsConfig
from dynamo.runtime.memory_budget import MemoryBudget, ReservedBudget

PEERS_PART = 0.25
"""The part that is reserved for requests of peers."""

TRANSFERS_PART = 0.125
"""The part that is reserved for the chunks that this node copies or computes."""

TRANSFERS_PATIENCE = 3
"""Time limits of requests for which a transfer waits. Others may each wait for a silent peer."""


class MemoryParts:
    """The budgets of one node."""

    def __init__(self, limits: LimitsConfig, clock: IReactorTime) -> None:
        whole, timeout = limits.memory_bytes, limits.request_timeout
        for_peers, for_transfers = int(whole * PEERS_PART), int(whole * TRANSFERS_PART)
        self.clients = MemoryBudget(clock, whole - for_peers - for_transfers, timeout)
        self.peers = MemoryBudget(clock, for_peers, timeout)
        patience_s = TRANSFERS_PATIENCE * timeout
        self.transfers = ReservedBudget(clock, for_transfers, patience_s, self.clients)
