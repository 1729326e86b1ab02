"""The sending side of native cluster-to-cluster replication (see `rules.offers`).

1. Offer each version's metadata to the target, with the content if it is small.
2. From each reply, decide whether the target is up to date, outdated, or in conflict.
3. Offer the outdated versions again, with their content and the timestamp to overwrite.

Audits and comparisons stop after step 2.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import aclosing
from functools import partial
from hashlib import blake2b
from typing import NamedTuple, TypeVar

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.config.schema import KEEP_S
from dynamo.errors import DynamoError, NotReady
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import Encryption, key_kind
from dynamo.features.mirrors.mismatches import (
    Difference,
    Mismatch,
    explain_failure,
    explain_ruling,
    is_outage,
    join_mismatches,
)
from dynamo.features.mirrors.read_copies import ContentCheck
from dynamo.features.mirrors.rules.last_copies import Copy, OverwriteGuard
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
    RemoteBucket,
    make_payload,
    piece_bytes,
    read_payload,
)
from dynamo.features.mirrors.source_bucket import (
    ABSENT,
    Original,
    SourceBucket,
    SyncTask,
    WantedFile,
)
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, encode_parts
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, is_id
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.runtime.outcomes import results_in_batches

EAGER_BYTES_MAX = 16 * 1024
"""Content up to this size is included in the first request, which saves a round trip."""

_replies = msgspec.msgpack.Decoder(list[Reply])


T = TypeVar("T")


class HandshakeOutdated(DeliveryFailed):
    """The target's mirror configuration has changed, so the handshake must be repeated."""


class _Resend(NamedTuple):
    """A version to send again, this time with its content."""

    wanted: WantedFile
    state: Original

    over: int | None = None
    is_forced: bool = False
    """True to overwrite the target's version even if it appears identical."""


@attrs.define(eq=False)
class ClusterSync:
    """Replicates or compares one batch of files using the native protocol."""

    source: SourceBucket
    target: RemoteBucket
    encryption: Encryption
    site: str
    """The globally unique id of the source bucket."""

    greeting: Greeting
    guard: OverwriteGuard
    task: SyncTask
    contents: ContentCheck | None = None
    _mismatches: dict[str, Mismatch] = attrs.field(factory=dict)

    @property
    def _is_dry_run(self) -> bool:
        return self.task in ("audit", "compare")

    async def copy(self, files: Sequence[WantedFile]) -> dict[str, Mismatch]:
        """Replicate or compare these files, and return the mismatches by key."""
        read = await results_in_batches(self._read(wanted) for wanted in files)
        states = [(w, state) for w, some in zip(files, read, strict=True) for state in some]
        resends: list[_Resend] = []
        for at in range(0, len(states), OFFERS_MAX):
            some = states[at : at + OFFERS_MAX]
            replies = await self._offer([self._first_offer(state) for _, state in some])
            if any(each.has_mirrors not in (None, self.greeting.has_mirrors) for each in replies):
                raise HandshakeOutdated(
                    "The mirror configuration of the target bucket has changed.", is_down=True
                )
            pairs = zip(some, replies, strict=True)
            made = await results_in_batches(
                self._isolate_failure(s, self._handle_reply(w, s, r)) for (w, s), r in pairs
            )
            resends += [resend for resend in made if resend is not None and not self._is_dry_run]
        # Batch small files and send them first, so that large ones do not delay them.
        together: list[_Resend] = []
        for resend in sorted(resends, key=lambda resend: resend.state.version.size):
            size = sum(each.state.version.size for each in (*together, resend))
            if together and (size > BODY_BYTES_MAX or len(together) == OFFERS_MAX):
                await self._resend(together)
                together = []
            together.append(resend)
        await self._resend(together)
        return self._mismatches

    async def _read(self, wanted: WantedFile) -> list[Original]:
        """Return the versions and tombstones of a file to offer to the target."""
        try:
            states = await self.source.read(wanted)
        except DynamoError as error:
            self._record_mismatch(wanted.key, explain_failure(error, 0))
            return []
        unknown = sorted(filter(is_id, wanted.target_versions - {state.id for state in states}))
        states += [Original(wanted.key, version_id, ABSENT) for version_id in unknown]
        return [state for state in states if self._is_offered(wanted, state)]

    def _is_offered(self, wanted: WantedFile, state: Original) -> bool:
        version = state.version
        deletes = self.guard.deletes
        if is_delete_marker(version):
            # A delete marker with version id `null` would overwrite data.
            return deletes == "all" or (deletes == "markers" and state.id != NULL)
        if version.deleted and not self._is_dry_run:
            is_free = self.guard.unasked_after_ms(state.key, state.known) is not None
            if deletes == "none" or not (self.greeting.now_ms or is_free or not version.stamp):
                return False
        if self.task in ("compare", "repair") or not version.notes:
            return True
        # Send a recent file back if the site it came from lacks it. An old file may have been
        # deleted there and its tombstone purged.
        is_young = wall_ms_of(version.stamp) > self.greeting.now_ms - KEEP_S * 1000
        if wanted.is_missed and is_young:
            return True
        return not is_echo(version, make_offer(state.key, state.id, version), self.greeting.site)

    async def _handle_reply(
        self, wanted: WantedFile, state: Original, reply: Reply
    ) -> _Resend | None:
        """Handle the target's first reply: record any mismatch, and return what to send next."""
        if reply.verdict == "has" and self.task in ("compare", "repair"):
            return await self._verify_copy(state, reply)
        if reply.verdict in ("has", "stored", "refused"):
            self._record_result(state, reply)
            return None
        if reply.verdict == "newer":
            # The target's newer copy may stem from a source write made since our read.
            unreported = attrs.evolve(wanted, reported=None)
            old, state = state, await self.source.read_one(unreported, state.id)
            if state.version.place != old.version.place and state.version.stamp >= reply.stamp:
                return _Resend(wanted, state)
            if not self._may_overwrite_newer(reply):
                if reply.has_file:
                    # Client writes on the target replicate back, so they need no operator.
                    found = self._classify_copy(state, reply)
                    self._record_mismatch(
                        state.key, found._replace(is_due=False, is_held=found.risk == "lost")
                    )
                elif not state.version.deleted:
                    self._record_mismatch(state.key, Mismatch("newer"))
                return None
        if not reply.has_file:
            if not state.version.deleted:
                self._record_if_dry_run(state, Mismatch("missing", is_due=True))
            return _Resend(wanted, state, reply.stamp if reply.verdict == "newer" else None)
        mismatch = self._classify_copy(state, reply)
        if not mismatch.is_due:
            self._record_mismatch(state.key, mismatch)
            return None
        self._record_if_dry_run(state, mismatch)
        return _Resend(wanted, state, reply.stamp)

    def _classify_copy(self, state: Original, reply: Reply) -> Mismatch:
        """Classify a differing target copy, and decide whether it may be overwritten."""
        copy = Copy(
            reply.etag,
            reply.stamp,
            reply.arrived_ms,
            reply.is_yours,
            state.id,
            state.id if self.greeting.has_versions else "",
            reply.is_marker,
        )
        ruling, risk = self.guard.rule(state.key, copy, state.known)
        difference: Difference = "different"
        if state.version.deleted or (reply.verdict == "newer" and not reply.is_yours):
            difference = "extra" if state.version.deleted else "newer"
        mismatch = explain_ruling(ruling, risk, copy, difference)
        is_unknown_marker = copy.is_marker and state.known.stamp is None
        return mismatch._replace(at_risk=(copy,)) if is_unknown_marker else mismatch

    async def _verify_copy(self, state: Original, reply: Reply) -> _Resend | None:
        """Compare the tags, locks and optionally content of a version that both sides have."""
        version = state.version
        reason = ""
        if reply.has_other_notes:
            reason = "The tags or object locks differ."
        elif self.contents is not None and reply.has_file and not is_delete_marker(version):
            target_version = state.id if self.greeting.has_versions else ""
            reason = await self.contents.explain(state, target_version)
        if not reason:
            return None
        may_come_back = reply.has_other_notes and self.greeting.has_mirrors
        is_left = self.task == "compare" or may_come_back or not self.greeting.now_ms
        if is_left:
            self._record_mismatch(state.key, Mismatch("different", reason=reason))
        return (
            None if is_left else _Resend(WantedFile(state.key), state, reply.stamp, is_forced=True)
        )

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

    def _first_offer(self, state: Original) -> Offer:
        version = state.version
        is_at_hand = not (version.stripped or version.chunks or version.deleted)
        if self.task == "follow" and is_at_hand and version.size <= EAGER_BYTES_MAX:
            return replace(self._metadata_offer(state), body=version.body)
        return self._metadata_offer(state)

    def _metadata_offer(self, state: Original) -> Offer:
        """Build the offer for a version, without its content."""
        offer = replace(
            make_offer(state.key, state.id, state.version),
            is_careful=True,
            unasked_after_ms=self.guard.unasked_after_ms(state.key, state.known),
        )
        if offer.is_deleted or key_kind(state.version) != "cluster":
            return offer
        meta = {name: text for name, text in offer.meta.items() if name != KEY_META}
        key = self.encryption.content_key(state.version)
        return replace(offer, meta=meta, content_key=key)

    async def _resend(self, resends: Sequence[_Resend]) -> None:
        """Send these versions to the target with their content."""
        made = await results_in_batches(
            self._isolate_failure(resend.state, self._full_offer(resend)) for resend in resends
        )
        ready = [each for each in made if each is not None]
        replies = await self._offer([offer for _, offer in ready]) if ready else []
        for (state, offer), reply in zip(ready, replies, strict=True):
            await self._isolate_failure(state, self._finish(state, offer, reply))

    async def _finish(self, state: Original, offer: Offer, reply: Reply) -> None:
        if reply.upload_id:
            reply = await self._upload(state, offer, reply)
        if reply.verdict in ("wants", "asks", "newer"):
            raise NotReady("The target copy changed during the transfer.")
        # A concurrent sender may have stored the version first.
        self._record_result(
            state, replace(reply, verdict="stored") if reply.verdict == "has" else reply
        )

    async def _isolate_failure(self, state: Original, work: Awaitable[T]) -> T | None:
        """Await `work`. Record a per-file failure and return None, but propagate an outage."""
        try:
            return await work
        except DynamoError as error:
            if is_outage(error, state.version.size):
                raise
            self._record_mismatch(state.key, explain_failure(error, state.version.size))
            return None

    async def _full_offer(self, resend: _Resend) -> tuple[Original, Offer] | None:
        """Load a version and build its offer with content. Return None if no longer needed."""
        source = self.source
        state = await self.source.load(resend.state)
        if not self._is_offered(resend.wanted, state):
            return None
        version = state.version
        offer = self._metadata_offer(state)
        # The permission to overwrite applies only if the source version is unchanged.
        if (version.place, version.deleted) == (
            resend.state.version.place,
            resend.state.version.deleted,
        ):
            offer = replace(offer, over=resend.over, is_forced=resend.is_forced)
        if offer.over is not None and offer.over >= offer.stamp:
            await source.announce(offer.over + 1)  # The target copy gets this timestamp.
        if version.deleted:
            return state, offer
        if version.size <= BODY_BYTES_MAX and PARTS_META not in version.meta:
            async with aclosing(source.stream(state, 0, version.size, as_stored=True)) as pieces:
                return state, replace(offer, body=b"".join([piece async for piece in pieces]))
        assert state.found is not None
        parts = await source.coordinator.contents.parts(state.found, version)
        return state, replace(
            offer,
            content_id=blake2b(b"".join(version.chunks), digest_size=16).hexdigest(),
            pieces=-(-version.size // piece_bytes(version.size)),
            part_list=encode_parts(parts)[0] if parts else b"",
        )

    async def _upload(self, state: Original, offer: Offer, reply: Reply) -> Reply:
        """Upload the missing parts, repeat the offer, and return the target's reply."""
        step = piece_bytes(offer.size)
        memory = self.source.coordinator.bodies.budget
        for number in sorted(set(reply.lacking) & set(range(1, offer.pieces + 1))):
            start = (number - 1) * step
            stop = min(number * step, offer.size)
            pieces = partial(self.source.stream, state, start, stop, as_stored=True)
            async with read_payload(pieces, stop - start, memory) as body:
                await self.target.put_part(offer.key, reply.upload_id, number, body)
            del body
        return (await self._offer([offer]))[0]

    async def _offer(self, offers: list[Offer]) -> list[Reply]:
        request = Offers(site=self.site, offers=offers, is_trial=self._is_dry_run)
        body = make_payload(msgspec.msgpack.encode(request))
        answer = await self.target.ask("POST", query={RESOURCE: ""}, body=body)
        try:
            replies = _replies.decode(answer.body)
        except (msgspec.MsgspecError, ValueError):
            replies = []
        if len(replies) != len(offers):
            raise DeliveryFailed(
                "The target cluster returned an incomplete response.", is_down=True
            )
        return replies

    def _record_mismatch(self, key: str, mismatch: Mismatch) -> None:
        self._mismatches[key] = join_mismatches(self._mismatches.get(key), mismatch)

    def _record_if_dry_run(self, state: Original, mismatch: Mismatch) -> None:
        """Record a mismatch only in a dry run. Otherwise it is about to be repaired."""
        if self._is_dry_run:
            self._record_mismatch(state.key, mismatch)

    def _record_result(self, state: Original, reply: Reply) -> None:
        """Record whether the target finally stored or rejected a version."""
        version = state.version
        if reply.verdict == "refused":
            self._record_mismatch(
                state.key, explain_failure(DeliveryFailed(reply.reason[:500]), version.size)
            )
        elif reply.verdict == "stored" and (reply.has_file or not version.deleted):
            had: Difference = "extra" if version.deleted else "different"
            self._record_mismatch(
                state.key, Mismatch(had if reply.has_file else "missing", is_repaired=True)
            )
