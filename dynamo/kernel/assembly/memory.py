"""Splits `limits.memory_bytes` into three budgets, ordered to prevent distributed deadlock.

1. A client request may wait for transfer memory and for peers.
2. A transfer, such as a repair, waits only for peers.
3. A peer request waits only for the local disk.
"""

from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.settings import LimitsConfig
from dynamo.runtime.memory_budget import MemoryBudget, ReservedBudget

PEERS_PART = 0.25
"""Fraction of memory reserved for peer requests."""

TRANSFERS_PART = 0.125
"""Fraction of memory reserved for repair, rebalancing and erasure coding."""

TRANSFER_TIMEOUT_FACTOR = 3
"""A transfer's maximum wait for memory, in request timeouts; earlier transfers may each time
out."""


class MemoryBudgets:
    """The memory budgets for clients, peers and background transfers."""

    def __init__(self, limits: LimitsConfig, clock: IReactorTime) -> None:
        total_bytes = limits.memory_bytes
        timeout = limits.request_timeout
        peer_bytes = int(total_bytes * PEERS_PART)
        transfer_bytes = int(total_bytes * TRANSFERS_PART)
        self.clients = MemoryBudget(clock, total_bytes - peer_bytes - transfer_bytes, timeout)
        self.peers = MemoryBudget(clock, peer_bytes, timeout)
        wait_s = TRANSFER_TIMEOUT_FACTOR * timeout
        self.transfers = ReservedBudget(clock, transfer_bytes, wait_s, self.clients)
