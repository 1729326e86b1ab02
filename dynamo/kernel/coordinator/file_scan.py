"""Skips long runs of deleted versions in the search for a file's current version.

As in a listing (`dynamo.kernel.coordinator.skipping_scan`), the scan continues at the nearest
position up to which the nodes have only tombstones. A linearizable read must also ensure that a
majority has each tombstone on which it relies, so it asks all owners: if none has the version, then
each of the majority that stored it has its tombstone.
"""

from __future__ import annotations

import attrs
from twisted.internet.task import deferLater

from dynamo.kernel.coordinator.scans import MergedScan
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.model.formats.versions import VERSION_PREFIX
from dynamo.kernel.model.record import Record
from dynamo.kernel.replica.fan_out import ask_members
from dynamo.kernel.wire.peer_messages import FindDeadRange

RUN_MIN = 128
"""Consecutive tombstones that are returned before the nodes are asked for a dead range."""

REPLY_S = 0.5
"""The wait for a dead range. Without all replies, the scan merges the records one by one."""


@attrs.define(eq=False)
class FileScan:
    """A merged scan of one file that may omit deleted versions."""

    _merged: MergedScan
    _complete_until: bytes = b""
    """The position up to which no tombstone is omitted."""

    _tombstones: int = 0
    _last: bytes = b""
    _has_failed: bool = False

    def skip(self, prefix: bytes) -> None:
        """Skip all keys that begin with `prefix`."""
        self._merged.skip(prefix)

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its record, None at the end. Raises `QuorumNotMet`."""
        may_skip = self._last >= self._complete_until and not self._has_failed
        if self._tombstones >= RUN_MIN and may_skip:
            self._tombstones = 0
            self._merged.skip_dead(await self._find_end())
        entry = await self._merged.next()
        if entry is not None:
            self._last = entry[0]
            self._tombstones = 0 if entry[1].siblings() else self._tombstones + 1
        return entry

    async def _find_end(self) -> bytes:
        """Return the position up to which the next versions are known to be deleted."""
        scan = self._merged
        first_request = scan.first
        end_key = first_request.prefix + b"\0" + VERSION_PREFIX + AFTER_ALL
        position = self._last
        while position < end_key and (nodes := self._choose_nodes()):
            op = FindDeadRange(
                first_request.bucket_id, position, end_key, DeadRule.TOMBSTONE, first_request.strict
            )
            replies, _ = await ask_members(scan.view, scan.clock, nodes, op, REPLY_S)
            awaited_nodes = {name for reply in replies.values() for name in reply.awaiting}
            if len(replies) < len(nodes) or not awaited_nodes.issubset(nodes):
                self._has_failed = True
                break
            position = min(reply.last for reply in replies.values())
            if any(reply.done and reply.last == position for reply in replies.values()):
                break
            await deferLater(scan.clock, 0)  # type: ignore[arg-type]  # Let other requests run.
        return position

    def _choose_nodes(self) -> list[str]:
        """Return the nodes that must agree on a dead range, or none if they cannot."""
        scan = self._merged
        view = scan.view
        nodes = set(scan.nodes)
        if scan.copies is not None:
            if view.second_ring is not None:
                return []
            partition = view.ring.partition(scan.first.bucket_id, scan.first.prefix)
            nodes.update(view.ring.owners(partition, scan.quorum.copies))
        for node in nodes:
            if not view.is_healthy(node) or view.protocol.version_of(node) < FindDeadRange.since:
                return []
        return sorted(nodes)
