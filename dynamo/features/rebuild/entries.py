"""The pause and the recent evictions and withdrawals, which are system entries on every node."""

from collections.abc import Iterable

import msgspec

from dynamo.features.rebuild.rules.downtime import EvictionHistory, Pause
from dynamo.features.rebuild.rules.withdrawal import WithdrawalHistory
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import ADMIN

# The prefix excludes them from backups.
PAUSE = ADMIN + "/rebuild-pause"
HISTORY = ADMIN + "/evictions"
WITHDRAWALS = ADMIN + "/withdrawals"


def read_pause(coordinator: Coordinator) -> Pause:
    return _read_entry(coordinator, PAUSE, Pause)


async def store_pause(coordinator: Coordinator, pause: Pause) -> None:
    await _store_entry(coordinator, PAUSE, pause)


def read_eviction_history(coordinator: Coordinator) -> EvictionHistory:
    return _read_entry(coordinator, HISTORY, EvictionHistory).without_expired(coordinator.wall_ms())


async def store_evictions(coordinator: Coordinator, units: Iterable[str]) -> None:
    await _store_entry(
        coordinator, HISTORY, read_eviction_history(coordinator).add(units, coordinator.wall_ms())
    )


def read_withdrawals(coordinator: Coordinator) -> WithdrawalHistory:
    return _read_entry(coordinator, WITHDRAWALS, WithdrawalHistory)


async def store_withdrawals(coordinator: Coordinator, history: WithdrawalHistory) -> None:
    if history != read_withdrawals(coordinator):
        await _store_entry(coordinator, WITHDRAWALS, history)


def _read_entry[T](coordinator: Coordinator, name: str, kind: type[T]) -> T:
    entry = coordinator.buckets.table.get(name)
    return msgspec.json.decode(entry.properties.entry, type=kind) if entry.exists else kind()


async def _store_entry(coordinator: Coordinator, name: str, content: msgspec.Struct) -> None:
    """Store an entry on a majority of the hosts."""
    coordinator.replicas.require_joined()
    properties = BucketProperties(entry=msgspec.json.encode(content))
    await coordinator.buckets.create_or_update(name, properties, change=True)
