"""Lists orphans: contents with fragments, but with no record and no evidence of a delete.

Each purge leader keeps those of its keys in memory, and finds them again after a restart.
That needs all members, so it also stores which of them have the fragments, for the data-loss check.
"""

from collections.abc import Iterator
from hashlib import blake2b
from heapq import nsmallest
from itertools import islice

import attrs
import msgspec

from dynamo.api.erasure_coding import PAGE_FILES, OrphanEntry
from dynamo.features.erasure_coding.messages import Content, ListOrphans, OrphansReply
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.evidence import ContentState
from dynamo.features.erasure_coding.scanner import QUEUE_MAX
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.redundancy.rules.shards import group_shards
from dynamo.kernel.redundancy.service import OrphanProvider
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.wire.redundancy_messages import OrphanedShards, ShardSet

SHARDS_ROW = b"orphaned shards"
"""The `meta` key for the last result of `list_shards` for which all members were up."""


@attrs.define
class _Orphan:
    id: str
    """Changes if a fragment is stored for another version, which voids the consent."""

    size: int
    shards: tuple[ShardSet, ...]
    has_consent: bool = False


@attrs.define(eq=False, repr=False)
class OrphanList(OrphanProvider):
    """The orphans that this member has found, and the operator's consent to free them."""

    plans: CodePlanRegistry
    _orphans: dict[Content, _Orphan] = attrs.field(factory=dict)

    def __contains__(self, content: Content) -> bool:
        return content in self._orphans

    def __iter__(self) -> Iterator[Content]:
        return iter(self._orphans)

    def update(self, content: Content, state: ContentState) -> None:
        """Add, keep or remove a content, according to what all members know about it."""
        previous = self._orphans.pop(content, None)
        if state.is_needed or state.is_deleted or not state.fragments:
            return
        identity = msgspec.msgpack.encode((content, sorted(state.dots.items())))
        orphan_id = blake2b(identity, digest_size=16).hexdigest()
        holdings = zip(state.holders, state.fragments, strict=False)
        shards = group_shards((name, k, index) for name, (k, index) in holdings)
        orphan = _Orphan(orphan_id, state.size, tuple(shards))
        if previous is not None and previous.id == orphan.id:
            orphan.has_consent = previous.has_consent
        if len(self._orphans) < QUEUE_MAX:  # The holders' next scan reports the others again.
            self._orphans[content] = orphan

    def remove(self, content: Content) -> None:
        self._orphans.pop(content, None)

    def list_stalest(self, count: int) -> list[Content]:
        """Return the orphans whose last `update` is the oldest."""
        return list(islice(self._orphans, count))

    def has_consent(self, content: Content) -> bool:
        return content in self._orphans and self._orphans[content].has_consent

    def accept_consent(self, ids: frozenset[str]) -> list[Content]:
        """Record the consent for those of the listed orphans that are unchanged. Return them."""
        contents = [content for content, orphan in self._orphans.items() if orphan.id in ids]
        for content in contents:
            self._orphans[content].has_consent = True
        return contents

    def list_sizes(self) -> list[int]:
        """Return the bytes of each orphan that awaits the operator's decision."""
        return [orphan.size for _, orphan in self._list_undecided()]

    def list_shards(self) -> OrphanedShards:
        """See `OrphanProvider`. Those that the operator has given up do not count."""
        is_complete = not self.plans.down_members(self.plans.all_members())
        stored_shards = {} if is_complete else self._read_shards()
        placements = {bucket_id: dict.fromkeys(sets) for bucket_id, sets in stored_shards.items()}
        for content, orphan in self._list_undecided():
            placements.setdefault(content[0], {})[orphan.shards] = None
        return {bucket_id: tuple(sorted(sets, key=repr)) for bucket_id, sets in placements.items()}

    async def store_shards(self) -> None:
        """Store the result of `list_shards`, if it has changed. Raises `StorageFault`."""
        if (shards := self.list_shards()) != self._read_shards():
            data = msgspec.msgpack.encode(shards)
            await self.plans.records.submit(
                lambda txn, _: write_fact(txn, SHARDS_ROW, data), frees_space=True
            )

    def _read_shards(self) -> OrphanedShards:
        data = read_optional_fact(self.plans.records.engine.view(), SHARDS_ROW)
        return msgspec.msgpack.decode(data, type=OrphanedShards) if data else {}

    def handle_list(self, op: ListOrphans) -> OrphansReply:
        remaining = ((o.id, c, o.size) for c, o in self._list_undecided() if o.id > op.after)
        entries = []
        for orphan_id, (bucket_id, key, _), size in nsmallest(PAGE_FILES, remaining):
            name = key.decode(errors="replace")
            version_id = version_id_of(name)
            entries.append(
                OrphanEntry(
                    id=orphan_id,
                    bucket=self.plans.records.buckets.by_id[bucket_id].name,
                    key=name.partition("\0")[0],
                    version_id=None if version_id == NULL else version_id,
                    size=size,
                )
            )
        return OrphansReply(tuple(entries))

    def _list_undecided(self) -> Iterator[tuple[Content, _Orphan]]:
        buckets = self.plans.records.buckets.by_id
        for content, orphan in self._orphans.items():
            if not orphan.has_consent and content[0] in buckets:
                yield content, orphan
