"""Skips long runs of deleted versions in the search for a file's current version.

As in a listing (`dynamo.kernel.coordinator.skipping_scan`), the scan continues at the nearest
position up to which the nodes have only tombstones. A linearizable read must also ensure that a
majority has each tombstone on which it relies, so it asks all owners: if none has the version, then
each of the majority that stored it has its tombstone.
"""

import attrs

from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.model.formats.versions import VERSION_PREFIX
from dynamo.kernel.model.record import Record
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.peer_messages import FindDeadRange
from dynamo.runtime.steps import yield_to_reactor

RUN_MIN = 128
"""Consecutive tombstones that are returned before the nodes are asked for a dead range."""

REPLY_TIMEOUT_S = 0.5
"""The wait for a dead range. Without all replies, the scan merges the records one by one."""


@attrs.define(eq=False, repr=False)
class FileScan:
    """A merged scan of one file that may omit deleted versions."""

    _scan: MergedScan
    _complete_until: bytes = b""
    """The position up to which no tombstone is omitted."""

    _tombstone_count: int = 0
    _last_key: bytes = b""
    _has_failed: bool = False

    def skip(self, prefix: bytes) -> None:
        """Skip all keys that begin with `prefix`."""
        self._scan.skip(prefix)

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its record, None at the end. Raises `QuorumNotMet`."""
        may_skip = self._last_key >= self._complete_until and not self._has_failed
        if self._tombstone_count >= RUN_MIN and may_skip:
            self._tombstone_count = 0
            self._scan.skip_dead(await self._find_dead_range_end())
        entry = await self._scan.next()
        if entry is not None:
            self._last_key = entry[0]
            self._tombstone_count = 0 if entry[1].siblings() else self._tombstone_count + 1
        return entry

    async def _find_dead_range_end(self) -> bytes:
        """Return the position up to which the next versions are known to be deleted."""
        scan = self._scan
        first_request = scan.first_request
        end_key = first_request.prefix + b"\0" + VERSION_PREFIX + AFTER_ALL
        position = self._last_key
        while position < end_key and (nodes := self._choose_nodes()):
            op = FindDeadRange(
                first_request.bucket_id, position, end_key, DeadRule.TOMBSTONE, first_request.strict
            )
            replies, _ = await query_members(scan.view, scan.clock, nodes, op, REPLY_TIMEOUT_S)
            awaited_nodes = {name for reply in replies.values() for name in reply.awaiting}
            if len(replies) < len(nodes) or not awaited_nodes.issubset(nodes):
                self._has_failed = True
                break
            position = min(reply.last for reply in replies.values())
            if any(reply.done and reply.last == position for reply in replies.values()):
                break
            await yield_to_reactor(scan.clock)
        return position

    def _choose_nodes(self) -> list[str]:
        """Return the nodes that must agree on a dead range, or none if they cannot."""
        scan = self._scan
        view = scan.view
        nodes = set(scan.nodes)
        if scan.copies is not None:
            if view.second_ring is not None:
                return []
            partition = view.ring.partition(scan.first_request.bucket_id, scan.first_request.prefix)
            nodes.update(view.ring.owners(partition, scan.quorum.copies))
        return sorted(nodes) if all(map(view.is_healthy, nodes)) else []
