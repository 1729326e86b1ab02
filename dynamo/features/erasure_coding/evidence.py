"""Stores the evidence that erasure-coded files were deleted, and collects it from all members.

That no member has a record proves nothing, because it may be on a volume that is missing. So a
fragment names the versions for which it was stored, and is freed once each is known to be deleted.
"""

from collections.abc import Iterable, Sequence
from functools import reduce

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import PeerProtocolError
from dynamo.features.erasure_coding.messages import (
    Content,
    ContentStatesReply,
    ReadContentStates,
)
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.evidence import ContentState, combine_states
from dynamo.features.erasure_coding.rules.scheme import large_versions
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.model.record import Record, join_contexts
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import (
    fragment_rows,
    proposal_rows,
    record_rows,
    set_aside,
    superseded_contents,
)
from dynamo.kernel.storage.records.fragment_rows import row_key_prefix


@attrs.define(eq=False, repr=False)
class ContentSurvey:
    """Both sides of the requests for what the members know about some contents."""

    plans: CodePlanRegistry
    rounds: PurgeRounds

    async def collect(self, contents: Sequence[Content]) -> dict[Content, ContentState]:
        """Return what the participants of a purge know together. Raises their errors."""
        if not contents:
            return {}
        names = self.rounds.participants()
        states: dict[Content, list[ContentState]] = {content: [] for content in contents}
        batch = tuple(states)
        replies = await self.rounds.collect_replies(names, ReadContentStates(batch))
        for name, reply in zip(names, replies, strict=True):
            if len(reply.states) != len(batch):
                raise PeerProtocolError(name, "did not answer about fragments")
            for content, state in zip(batch, reply.states, strict=True):
                states[content].append(replace(state, holders=(name,) * len(state.fragments)))
        return {content: combine_states(states[content]) for content in batch}

    def handle_read(self, op: ReadContentStates) -> Deferred[ContentStatesReply]:
        return self.plans.records.read_in_thread(
            lambda view: ContentStatesReply(tuple([self._read_state(view, c) for c in op.contents]))
        )

    def _read_state(self, view: View, content: Content) -> ContentState:
        prefix = row_key_prefix(*content)
        fragments = _read_fragments(view, prefix)
        return ContentState(
            is_set_aside=set_aside.needs_fragments(view, *content),
            is_needed=not is_unneeded(view, content),
            fragments=tuple([(fragment.k, fragment.index) for fragment in fragments]),
            size=sum(map(self._estimate_bytes, fragments)),
            dots=_join_dots(fragments),
            evidence=superseded_contents.read_evidence(view, prefix),
        )

    def _estimate_bytes(self, fragment: Fragment) -> int:
        """Measure the first and the last chunk, and take the others to be like the first."""
        measure = self.plans.records.chunks.measure
        if not (chunks := fragment.own_chunks):
            return 0
        return measure(chunks[0]).stored * (len(chunks) - 1) + measure(chunks[-1]).stored


def list_dropped_contents(
    bucket_id: bytes, key: bytes, old: Record, new: Record
) -> dict[Content, bool]:
    """Return the large contents that a record has lost, with True for those that were superseded.

    The others have only left this member, or were set aside.
    """
    remaining_chunks = [version.chunks for version in new.versions]
    return {
        (bucket_id, key, content_id(v.chunks)): new.context.get(v.actor, 0) >= v.counter
        for v in large_versions(key, old)
        if v.chunks not in remaining_chunks
    }


def record_change(txn: Transaction, bucket_id: bytes, key: bytes, old: Record, new: Record) -> None:
    """Store the evidence for what a commit deletes or overwrites, in that commit."""
    for content, is_superseded in list_dropped_contents(bucket_id, key, old, new).items():
        if is_superseded:
            superseded_contents.add_evidence(txn, row_key_prefix(*content), new.context)


def adopt_evidence(txn: Transaction, contents: Iterable[Content]) -> None:
    """Record a delete that names no versions, as one of those that the local fragments name."""
    for content in contents:
        prefix = row_key_prefix(*content)
        superseded_contents.add_evidence(txn, prefix, read_dots(txn, prefix))


def read_dots(view: View, prefix: bytes) -> dict[str, int]:
    """Return the versions that the local fragments of a content name."""
    return _join_dots(_read_fragments(view, prefix))


def has_version(view: View, table: str, content: Content) -> bool:
    record = record_rows.read_stored(view, table, *content[:2]).record
    return any(v.chunks and content_id(v.chunks) == content[2] for v in record.versions)


def is_unneeded(view: View, content: Content) -> bool:
    """Return True if nothing on this disk is, or may become, a version with this content."""
    if set_aside.needs_fragments(view, *content):
        return False
    record_id = content[:2]
    return not proposal_rows.has_proposal(view, *record_id) and not any(
        record_rows.read_stored(view, table, *record_id).is_corrupt
        or has_version(view, table, content)
        for table in record_rows.TABLES
    )


def _read_fragments(view: View, prefix: bytes) -> list[Fragment]:
    rows = fragment_rows.scan_row_keys(view, prefix)
    return [fragment for row in rows if (fragment := fragment_rows.read_intact_row(view, row))]


def _join_dots(fragments: Iterable[Fragment]) -> dict[str, int]:
    return reduce(join_contexts, [dict(fragment.dots) for fragment in fragments], {})
