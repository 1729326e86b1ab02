"""The sending side of native cluster-to-cluster replication (see `rules.offers`).

1. Offer each version's metadata to the target, with the content if it is small.
2. From each reply, decide whether the target is up to date, outdated, or in conflict.
3. Offer the outdated versions again, with their content and the timestamp to overwrite.

Audits and comparisons stop after step 2. Before step 1, `null_history` sets aside the versions
that a versioned target keeps as history.
"""

from collections.abc import Awaitable, Sequence
from contextlib import aclosing
from functools import partial
from hashlib import blake2b
from typing import NamedTuple

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.api.mirrors import Difference
from dynamo.config.schema import KEEP_S
from dynamo.errors import DynamoError, MissingChunks, NotReady
from dynamo.features.deliveries.interfaces import ERROR_CHARS_MAX, DeliveryFailed
from dynamo.features.encryption.service import Encryption, key_kind
from dynamo.features.mirrors.mismatches import (
    Mismatch,
    is_outage,
    mark_hidden,
    merge_mismatches,
    mismatch_from_damage,
    mismatch_from_error,
    mismatch_from_ruling,
)
from dynamo.features.mirrors.null_history import NullHistoryPlan, NullHistoryReview
from dynamo.features.mirrors.read_copies import ContentComparer, copy_from_reply
from dynamo.features.mirrors.rules.last_copies import OverwriteGuard, TargetCopy
from dynamo.features.mirrors.rules.null_versions import is_alias, make_alias, make_alias_site
from dynamo.features.mirrors.rules.offers import (
    BODY_BYTES_MAX,
    OFFERS_MAX,
    RESOURCE,
    Greeting,
    Offer,
    Offers,
    Reply,
    is_echo,
    make_offer,
)
from dynamo.features.mirrors.s3_client.remote_bucket import (
    RemoteBucketClient,
    make_payload,
    piece_bytes,
    read_payload,
)
from dynamo.features.mirrors.source_bucket import (
    ABSENT,
    FileToSync,
    SourceBucketReader,
    SourceVersion,
    SyncTask,
    find_newest_live,
)
from dynamo.features.mirrors.target_history import TargetHistory
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.import_order import Rank, rank_version
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, encode_parts
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    NULL,
    is_delete_marker,
    is_version_id,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, wall_ms_of
from dynamo.runtime.outcomes import gather_in_batches
from dynamo.text.shortening import shorten_message

LONG_JOIN_PARTS = 1000
"""The number of parts from which the target may need longer than the usual timeout to join them."""

EAGER_BYTES_MAX = 16 * 1024
"""Content up to this size is included in the first request, which saves a round trip."""

_replies_decoder = msgspec.msgpack.Decoder(list[Reply])


class HandshakeOutdated(DeliveryFailed):
    """The target's mirror configuration has changed, so the handshake must be repeated."""


class _PendingResend(NamedTuple):
    """A version to send again, this time with its content."""

    file: FileToSync
    original: SourceVersion

    overwrite_stamp: int | None = None
    is_forced: bool = False
    """True to overwrite the target's version even if it appears identical."""


@attrs.define(eq=False, repr=False)
class ClusterSyncBatch:
    """Replicates or compares one batch of files using the native protocol."""

    source: SourceBucketReader
    guard: OverwriteGuard
    task: SyncTask
    comparer: ContentComparer | None
    target: RemoteBucketClient
    history: TargetHistory
    encryption: Encryption
    site: str
    """The globally unique id of the source bucket."""

    greeting: Greeting
    _mismatches: dict[str, Mismatch] = attrs.field(factory=dict)
    _current_ranks: dict[str, Rank] = attrs.field(factory=dict)
    """By key, the rank of the version or delete marker that the target should serve."""

    _aliases: dict[str, tuple[int, str]] = attrs.field(factory=dict)
    """By key, the timestamp and the alias of a version `null` that has one on the target."""

    @property
    def _keeps_earlier_null(self) -> bool:
        """True if the target's `null` is history. One with mirrors would pass the aliases on."""
        return self.greeting.has_versions and not self.greeting.has_mirrors

    @property
    def _is_dry_run(self) -> bool:
        return self.task in ("audit", "compare")

    async def sync_files(self, files: Sequence[FileToSync]) -> dict[str, Mismatch]:
        """Replicate or compare these files, and return the mismatches by key."""
        originals = await self._list_versions_to_offer(files)
        resends: list[_PendingResend] = []
        for start in range(0, len(originals), OFFERS_MAX):
            batch = originals[start : start + OFFERS_MAX]
            replies = await self.send_offers([self._first_offer(original) for _, original in batch])
            if any(reply.has_mirrors not in (None, self.greeting.has_mirrors) for reply in replies):
                raise HandshakeOutdated(
                    "The mirror configuration of the target bucket has changed.", is_down=True
                )
            pairs = zip(batch, replies, strict=True)
            outcomes = await gather_in_batches(
                self._isolate_failure(original, self._handle_reply(file, original, reply))
                for (file, original), reply in pairs
            )
            resends += [
                resend for resend in outcomes if resend is not None and not self._is_dry_run
            ]
        # Batch small files and send them first, so that large ones do not delay them.
        resend_batch: list[_PendingResend] = []
        for resend in sorted(resends, key=lambda resend: resend.original.version.size):
            size = sum(pending.original.version.size for pending in (*resend_batch, resend))
            if resend_batch and (size > BODY_BYTES_MAX or len(resend_batch) == OFFERS_MAX):
                await self._resend_batch(resend_batch)
                resend_batch = []
            resend_batch.append(resend)
        await self._resend_batch(resend_batch)
        return self._mismatches

    async def _list_versions_to_offer(
        self, files: Sequence[FileToSync]
    ) -> list[tuple[FileToSync, SourceVersion]]:
        histories = await gather_in_batches(self._read_versions(file) for file in files)
        if self.greeting.has_versions and versioning_of(self.source.bucket.properties):
            replies = await self._describe_nulls(files, histories)
            histories = await gather_in_batches(
                self._set_history_aside(file, history, replies.get(file.key))
                for file, history in zip(files, histories, strict=True)
            )
        return [
            (file, original)
            for file, history in zip(files, histories, strict=True)
            for original in history
            if self._is_offered(file, original)
        ]

    async def _read_versions(self, file: FileToSync) -> list[SourceVersion]:
        """Return a file's versions and tombstones, and a placeholder for each unknown target id."""
        try:
            originals = await self.source.read_versions(file)
        except DynamoError as error:
            self._record_mismatch(file.key, mismatch_from_error(error, 0))
            return []
        current = find_newest_live(originals)
        if current and (
            not is_delete_marker(current.version) or self._is_replicated(file, current)
        ):
            self._current_ranks[file.key] = current.rank
        unknown_ids = sorted(
            filter(is_version_id, file.target_versions - {original.id for original in originals})
        )
        return originals + [
            SourceVersion(file.key, version_id, ABSENT) for version_id in unknown_ids
        ]

    async def _describe_nulls(
        self, files: Sequence[FileToSync], histories: Sequence[list[SourceVersion]]
    ) -> dict[str, Reply]:
        """Return by key what the target would reply to an offer of the version `null`."""
        offers = [
            self._metadata_offer(original)
            for file, history in zip(files, histories, strict=True)
            for original in history
            if self._keeps_earlier_null and original.id == NULL
            if self._is_replicated(file, original)
        ]
        replies: list[Reply] = []
        for start in range(0, len(offers), OFFERS_MAX):
            replies += await self._post_offers(offers[start : start + OFFERS_MAX], is_trial=True)
        return {offer.key: reply for offer, reply in zip(offers, replies, strict=True)}

    async def _set_history_aside(
        self, file: FileToSync, originals: list[SourceVersion], reply: Reply | None
    ) -> list[SourceVersion]:
        """Deal with the target's copies of `null`, and return the versions left to offer."""
        null = next((original for original in originals if original.id == NULL), None)
        if null is not None and reply is not None and reply.verdict == "refused":
            self._record_result(null, reply)
            return [original for original in originals if original is not null]
        earlier_null = reply if null and reply and _would_replace_content(null, reply) else None
        has_unknown_ids = any(
            original.version is ABSENT and original.id != NULL for original in originals
        )
        # A change names no target versions, but its delete may concern or expose the history.
        # So may a difference that the audit has found.
        is_delete = (null and null.version.deleted) or not find_newest_live(originals)
        may_concern_history = self.task == "follow" and (is_delete or file.is_missed)
        if not originals or not (earlier_null or has_unknown_ids or may_concern_history):
            return originals
        rank = self._current_ranks.get(file.key)
        review = NullHistoryReview(file.key, originals, rank, self.history, self.guard, self.site)
        work = self._follow_review(file, review, earlier_null)
        return await self._isolate_failure(null or originals[0], work) or []

    async def _follow_review(
        self, file: FileToSync, review: NullHistoryReview, earlier_null: Reply | None
    ) -> list[SourceVersion]:
        plan = await review.make_plan(earlier_null)
        for mismatch in plan.mismatches:
            self._record_mismatch(file.key, mismatch)
        if plan.marker_stamp or plan.erased_ids:
            await self._delete_history(file, plan)
        if plan.needs_alias:
            self._aliases[file.key] = review.null.version.stamp, review.alias
        if plan.current_copy_id and self.task != "follow":
            await self._verify_plain_copy(review.null, plan.current_copy_id)
            has_own_null = NULL in file.target_versions and not earlier_null
            if not has_own_null and self._target_id(review.null) not in plan.settled_ids:
                plan.settled_ids.add(NULL)  # The target needs no second copy.
        return [original for original in review.originals if original.id not in plan.settled_ids]

    async def _verify_plain_copy(self, original: SourceVersion, target_version: str) -> None:
        if self.comparer is not None and (
            reason := await self.comparer.find_difference(original, target_version)
        ):
            self._record_mismatch(original.key, Mismatch("different", reason=reason))

    async def _delete_history(self, file: FileToSync, plan: NullHistoryPlan) -> None:
        """Hide what the target must not serve, and then erase what was deleted by its id."""
        if self._is_dry_run:
            self._record_mismatch(file.key, Mismatch("extra", is_due=True))
        if self._is_dry_run or not file.may_delete():
            return
        if stamp := plan.marker_stamp:
            version_id = make_alias(self.site, stamp)
            # Lifecycle rules count the age of the hidden version from the marker's own timestamp.
            now_stamp = (self.target.wall_ms() + self.guard.offset_ms) << LOGICAL_BITS
            marker = Offer(
                key=file.key, version_id=version_id, stamp=max(stamp, now_stamp), body=b""
            )
            (reply,) = await self.send_offers([replace(marker, meta={DELETE_MARKER: ""})])
            if reply.verdict not in ("has", "stored"):
                raise DeliveryFailed(
                    _shorten_reason(reply) or "The target refused a delete marker."
                )
        for version_id in plan.erased_ids:
            await self.target.request("DELETE", file.key, {"versionId": version_id}, accept=(404,))
        self._record_mismatch(file.key, Mismatch("extra", is_repaired=True))

    def _target_id(self, original: SourceVersion) -> str:
        if original.id != NULL or original.key not in self._aliases:
            return original.id
        stamp, alias = self._aliases[original.key]
        is_replaced = original.version.stamp != stamp
        return make_alias(self.site, original.rank[0]) if is_replaced else alias

    def _target_version(self, original: SourceVersion) -> str:
        return self._target_id(original) if self.greeting.has_versions else ""

    def _is_offered(self, file: FileToSync, original: SourceVersion) -> bool:
        is_delete = original.version.deleted or is_delete_marker(original.version)
        return self._is_replicated(file, original) and (not is_delete or file.may_delete())

    def _is_replicated(self, file: FileToSync, original: SourceVersion) -> bool:
        version = original.version
        deletes = self.guard.deletes
        if is_delete_marker(version):
            # A delete marker with version id `null` would overwrite data.
            return deletes == "all" or (deletes == "markers" and original.id != NULL)
        if version.deleted and not self._is_dry_run and deletes == "none":
            return False
        if self.task in ("compare", "repair") or not version.notes:
            return True
        # Send a recent file back if the site it came from lacks it. An old file may have been
        # deleted there and its tombstone purged.
        is_young = wall_ms_of(version.stamp) > self.greeting.now_ms - KEEP_S * 1000
        if file.is_missed and is_young:
            return True
        return not is_echo(
            version, make_offer(original.key, original.id, version), self.greeting.site
        )

    async def _handle_reply(
        self, file: FileToSync, original: SourceVersion, reply: Reply
    ) -> _PendingResend | None:
        """Handle the target's first reply: record any mismatch, and return what to send next."""
        if reply.verdict == "has" and self.task in ("compare", "repair"):
            return await self._verify_copy(original, reply)
        if reply.verdict in ("has", "stored", "refused"):
            self._record_result(original, reply)
            return None
        if reply.verdict == "newer":
            # The target's newer copy may stem from a source write made since our read.
            unreported_file = attrs.evolve(file, reported_version=None)
            previous_original = original
            original = await self.source.read_version(unreported_file, original.id)
            if (
                original.version.place != previous_original.version.place
                and original.version.stamp >= reply.stamp
            ):
                return _PendingResend(file, original)
            if not self._may_overwrite_newer(reply):
                if reply.has_file:
                    # Client writes on the target replicate back, so they need no operator.
                    conflict = self._classify_copy(original, reply)
                    self._record_mismatch(
                        original.key,
                        conflict._replace(is_due=False, is_held=conflict.risk == "lost"),
                    )
                elif not original.version.deleted:
                    self._record_mismatch(original.key, Mismatch("newer"))
                return None
        if not reply.has_file:
            if not original.version.deleted:
                self._record_if_dry_run(original, Mismatch("missing", is_due=True))
            return _PendingResend(file, original, reply.stamp if reply.verdict == "newer" else None)
        mismatch = self._classify_copy(original, reply)
        if not mismatch.is_due:
            self._record_mismatch(original.key, mismatch)
            return None
        self._record_if_dry_run(original, mismatch)
        return _PendingResend(file, original, reply.stamp)

    def _classify_copy(self, original: SourceVersion, reply: Reply) -> Mismatch:
        """Classify a differing target copy, and decide whether it may be overwritten."""
        copy = copy_from_reply(reply, original.id, self._target_version(original))
        ruling, risk = self.guard.decide_overwrite(original.key, copy, original.summary)
        difference: Difference = "different"
        if original.version.deleted or (reply.verdict == "newer" and not reply.is_yours):
            difference = "extra" if original.version.deleted else "newer"
        mismatch = mismatch_from_ruling(ruling, risk, copy, difference)
        if ruling == "kept" and self._hides_current(original.key, copy):
            mismatch = mark_hidden(mismatch)
        is_unknown_marker = copy.is_marker and original.summary.stamp is None
        return mismatch._replace(copies_at_risk=(copy,)) if is_unknown_marker else mismatch

    def _hides_current(self, key: str, copy: TargetCopy) -> bool:
        rank = rank_version(copy.id, replace(ABSENT, stamp=copy.stamp))
        return key in self._current_ranks and rank > self._current_ranks[key]

    async def _verify_copy(self, original: SourceVersion, reply: Reply) -> _PendingResend | None:
        """Compare the tags, locks and optionally content of a version that both sides have."""
        version = original.version
        reason = ""
        if reply.has_other_notes:
            reason = "The tags or object locks differ."
        elif self.comparer is not None and reply.has_file and not is_delete_marker(version):
            reason = await self.comparer.find_difference(original, self._target_version(original))
        if not reason:
            return None
        may_come_back = reply.has_other_notes and self.greeting.has_mirrors
        if self.task == "compare" or may_come_back:
            self._record_mismatch(original.key, Mismatch("different", reason=reason))
            return None
        return _PendingResend(FileToSync(original.key), original, reply.stamp, is_forced=True)

    def _may_overwrite_newer(self, reply: Reply) -> bool:
        """Return True if the source's version may replace a newer one on the target."""
        if not self.greeting.has_mirrors:
            return True
        if reply.is_yours and 0 < wall_ms_of(reply.stamp) <= self.guard.released_ms:
            return True
        # The overwrite may replicate back, so it must not be based on a stale read.
        bucket = self.source.bucket
        quorum = self.source.coordinator.replicas.quorum_for(bucket, STRICT, "read")
        return reply.is_yours and (quorum.is_exact or not quorum.keeps_latest)

    def _first_offer(self, original: SourceVersion) -> Offer:
        version = original.version
        has_inline_body = not (version.stripped or version.chunks or version.deleted)
        if self.task == "follow" and has_inline_body and version.size <= EAGER_BYTES_MAX:
            return replace(self._metadata_offer(original), body=version.body)
        return self._metadata_offer(original)

    def _metadata_offer(self, original: SourceVersion) -> Offer:
        """Build the offer for a version, without its content."""
        offer = replace(
            make_offer(original.key, self._target_id(original), original.version), is_careful=True
        )
        if not (original.id == NULL and self._keeps_earlier_null):
            unasked_after_ms = self.guard.unchecked_after_ms(original.key, original.summary)
            offer = replace(offer, unasked_after_ms=unasked_after_ms)
        if offer.is_deleted or key_kind(original.version) != "cluster":
            return offer
        meta = {name: value for name, value in offer.meta.items() if name != KEY_META}
        key = self.encryption.content_key(original.version)
        return replace(offer, meta=meta, content_key=key)

    async def _resend_batch(self, resends: Sequence[_PendingResend]) -> None:
        """Send these versions to the target with their content."""
        outcomes = await gather_in_batches(
            self._isolate_failure(resend.original, self._full_offer(resend)) for resend in resends
        )
        full_offers = [outcome for outcome in outcomes if outcome is not None]
        if not full_offers:
            return
        replies = await self.send_offers([offer for _, offer in full_offers])
        for (original, offer), reply in zip(full_offers, replies, strict=True):
            await self._isolate_failure(original, self._finish_transfer(original, offer, reply))

    async def _finish_transfer(self, original: SourceVersion, offer: Offer, reply: Reply) -> None:
        if reply.upload_id:
            reply = await self._upload_parts(original, offer, reply)
        if reply.verdict in ("wants", "asks", "newer"):
            raise NotReady("The target copy changed during the transfer.")
        # A concurrent sender may have stored the version first.
        self._record_result(
            original, replace(reply, verdict="stored") if reply.verdict == "has" else reply
        )

    async def _isolate_failure[T](self, original: SourceVersion, work: Awaitable[T]) -> T | None:
        """Await `work`. Record a per-file failure and return None, but propagate an outage."""
        try:
            return await work
        except MissingChunks:
            current_rank = self._current_ranks.get(original.key)
            is_current = current_rank is not None and original.rank >= current_rank
            mismatch = mismatch_from_damage(
                original.id, original.version.size, is_current=is_current
            )
            self._record_mismatch(original.key, mismatch)
            return None
        except DynamoError as error:
            if is_outage(error, original.version.size):
                raise
            self._record_mismatch(original.key, mismatch_from_error(error, original.version.size))
            return None

    async def _full_offer(self, resend: _PendingResend) -> tuple[SourceVersion, Offer] | None:
        """Load a version and build its offer with content. Return None if no longer needed."""
        source = self.source
        original = await self.source.load_version(resend.original)
        if not self._is_offered(resend.file, original):
            return None
        version = original.version
        offer = self._metadata_offer(original)
        # The permission to overwrite applies only if the source version is unchanged.
        if (version.place, version.deleted) == (
            resend.original.version.place,
            resend.original.version.deleted,
        ):
            offer = replace(offer, over=resend.overwrite_stamp, is_forced=resend.is_forced)
        if offer.over is not None and offer.over >= offer.stamp:
            await source.raise_watermark(offer.over + 1)  # The target copy gets this timestamp.
        if version.deleted:
            return original, offer
        if version.size <= BODY_BYTES_MAX and PARTS_META not in version.meta:
            async with aclosing(source.stream(original, 0, version.size, as_stored=True)) as pieces:
                return original, replace(offer, body=b"".join([piece async for piece in pieces]))
        assert original.read_result is not None
        parts = await source.coordinator.contents.parts(original.read_result, version)
        return original, replace(
            offer,
            content_id=blake2b(b"".join(version.chunks), digest_size=16).hexdigest(),
            pieces=-(-version.size // piece_bytes(version.size)),
            part_list=encode_parts(parts)[0] if parts else b"",
        )

    async def _upload_parts(self, original: SourceVersion, offer: Offer, reply: Reply) -> Reply:
        """Upload the missing parts, repeat the offer, and return the target's reply."""
        part_bytes = piece_bytes(offer.size)
        memory = self.source.coordinator.bodies.budget
        for number in sorted(set(reply.lacking) & set(range(1, offer.pieces + 1))):
            start = (number - 1) * part_bytes
            stop = min(number * part_bytes, offer.size)
            pieces = partial(self.source.stream, original, start, stop, as_stored=True)
            async with read_payload(pieces, stop - start, memory) as body:
                await self.target.put_part(offer.key, reply.upload_id, number, body)
            del body
        return (await self.send_offers([offer]))[0]

    async def send_offers(self, offers: list[Offer]) -> list[Reply]:
        replies: dict[int, Reply] = {}
        for sends_aliases in (False, True):
            group = {
                index: offer
                for index, offer in enumerate(offers)
                if is_alias(self.site, offer.version_id) == sends_aliases
            }
            if group:
                group_replies = await self._post_offers(
                    [*group.values()], is_trial=self._is_dry_run
                )
                replies.update(zip(group, group_replies, strict=True))
        return [replies[index] for index in range(len(offers))]

    async def _post_offers(self, offers: list[Offer], *, is_trial: bool) -> list[Reply]:
        has_aliases = is_alias(self.site, offers[0].version_id)
        site = make_alias_site(self.site) if has_aliases else self.site
        request = Offers(site=site, offers=offers, is_trial=is_trial)
        body = make_payload(msgspec.msgpack.encode(request))
        joins_parts = any(offer.pieces >= LONG_JOIN_PARTS for offer in offers)
        response = await self.target.request(
            "POST", query={RESOURCE: ""}, body=body, joins_parts=joins_parts
        )
        try:
            replies = _replies_decoder.decode(response.body)
        except msgspec.MsgspecError, ValueError:
            replies = []
        if len(replies) != len(offers):
            raise DeliveryFailed(
                "The target cluster returned an incomplete response.", is_down=True
            )
        # If these files counted as rejected, the deletes would no longer wait for them.
        if self.task == "follow" and all(reply.is_unavailable for reply in replies):
            raise DeliveryFailed(_shorten_reason(replies[0]), is_down=True)
        return replies

    def _record_mismatch(self, key: str, mismatch: Mismatch) -> None:
        self._mismatches[key] = merge_mismatches(self._mismatches.get(key), mismatch)

    def _record_if_dry_run(self, original: SourceVersion, mismatch: Mismatch) -> None:
        """Record a mismatch only in a dry run. Otherwise it is about to be repaired."""
        if self._is_dry_run:
            self._record_mismatch(original.key, mismatch)

    def _record_result(self, original: SourceVersion, reply: Reply) -> None:
        """Record whether the target finally stored or rejected a version."""
        version = original.version
        if reply.verdict == "refused":
            self._record_mismatch(
                original.key,
                mismatch_from_error(DeliveryFailed(_shorten_reason(reply)), version.size),
            )
        elif reply.verdict == "stored" and (reply.has_file or not version.deleted):
            difference: Difference = "extra" if version.deleted else "different"
            self._record_mismatch(
                original.key,
                Mismatch(difference if reply.has_file else "missing", is_repaired=True),
            )


def _would_replace_content(null: SourceVersion, reply: Reply) -> bool:
    """Return True if the target's `null` has earlier content than the source's, or deleted one."""
    if reply.verdict == "has" or not reply.has_file or reply.is_marker:
        return False
    version = null.version
    if version.deleted:
        return reply.is_yours or reply.stamp <= version.stamp
    is_restored = null.rank[0] < version.stamp  # As `null`, it would stay below the history.
    return reply.stamp < version.stamp and (reply.etag != version.etag or is_restored)


def _shorten_reason(reply: Reply) -> str:
    return shorten_message(reply.reason, ERROR_CHARS_MAX)
