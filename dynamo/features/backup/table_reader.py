"""Reads the bucket table for a backup, from one snapshot and without blocking the reactor."""

from collections.abc import Container, Iterable
from itertools import islice

import attrs
import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Corrupt, NotReady
from dynamo.features.backup.permissions.table import read_permissions
from dynamo.features.backup.rules.manifest import RevocationSegment
from dynamo.features.backup.rules.protocol import CatalogWanted
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.disk.engine import View
from dynamo.runtime.steps import yield_to_reactor

SEGMENT_STATES_MAX = 1024
"""The target size of a segment. Fewer tombstones than this are listed in the catalog itself."""

RESPONSE_STATES_MAX = 20_000
"""A response includes no further segment once it has this many states."""

STEP_STATES = 500

_DAMAGED_MESSAGE = "This node is restoring a corrupt row of its buckets and keys. Try again."


@attrs.define
class TableExport:
    """The result of `read_table`."""

    states: list[Bucket]
    """The states that are in no segment, sorted by name."""

    segments: tuple[RevocationSegment, ...] = ()


def needs_segments(table: BucketTable, view: View) -> bool:
    """Return True if there are too many tombstones for a catalog. Raises `Corrupt`."""
    return table.is_indexed and index.BY_DAY.read_sum(view).items > SEGMENT_STATES_MAX


async def read_table(
    table: BucketTable, clock: IReactorTime, request: CatalogWanted | None
) -> TableExport:
    """Read all states. If `request` is given, many tombstones are put into segments.

    Raises `NotReady` if it discovers corruption, so that the retry gets the state from a peer.
    """
    reader = _TableSnapshotReader(table, table.engine.snapshot(), dict(table.uncommitted), clock)
    damaged_before = set(table.damaged_names)
    try:
        if request is not None and needs_segments(table, reader.view):
            export = await reader.read_segmented(request.known)
        else:
            export = TableExport(await reader.read_states(table.scan(reader.view)))
    except Corrupt as error:
        table.drop_index(error)
        raise NotReady(_DAMAGED_MESSAGE) from error
    if not table.damaged_names <= damaged_before:
        raise NotReady(_DAMAGED_MESSAGE)
    return export


@attrs.frozen(repr=False)
class _TableSnapshotReader:
    table: BucketTable
    view: View
    unstored: dict[str, Bucket]
    clock: IReactorTime

    async def read_segmented(self, known_digests: Container[int] | None) -> TableExport:
        segments = []
        budget = RESPONSE_STATES_MAX
        for prefix, total in index.BY_DAY.cover_range(self.view, SEGMENT_STATES_MAX):
            content = b""
            if known_digests is not None and total.digest not in known_digests and budget > 0:
                budget -= total.items
                states = self._look_up_states(index.list_by_day(self.view, prefix))
                if len(states) != total.items:  # Later backups would reuse the segment.
                    raise Corrupt("A state that it lists is lost.")
                await yield_to_reactor(self.clock)
                content = msgspec.msgpack.encode(read_permissions(states, self.table))
                await yield_to_reactor(self.clock)
            segments.append(RevocationSegment(total.digest, content))
        resident_states = self._look_up_states(index.list_resident_names(self.view))
        return TableExport(await self.read_states(resident_states), tuple(segments))

    async def read_states(self, stored_states: Iterable[Bucket]) -> list[Bucket]:
        """Return these states and those that are in effect without being stored."""
        states = {}
        state_iterator = iter(stored_states)
        while batch := list(islice(state_iterator, STEP_STATES)):
            states.update({state.name: state for state in batch})
            if len(batch) == STEP_STATES:
                await yield_to_reactor(self.clock)
        for name, state in self.unstored.items():
            states[name] = state.merge(states.get(name, state))
        return [states[name] for name in sorted(states)]

    def _look_up_states(self, names: Iterable[str]) -> list[Bucket]:
        return [state for name in names if (state := self.table.read(self.view, name))]
