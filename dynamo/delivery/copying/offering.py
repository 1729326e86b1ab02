"""Copies files to another cluster of this store, by offers (`dynamo.core.delivery.offers`)."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import aclosing
from functools import partial
from hashlib import blake2b

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.coordinator.bodies.unfinished_uploads import gather
from dynamo.coordinator.coordinator import STRICT
from dynamo.coordinator.secrets.encryption import KEY_META, key_kind
from dynamo.core.delivery.offers import (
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
from dynamo.core.versions.file_versions import is_delete_marker, is_id
from dynamo.core.versions.parts import PARTS_META, encode_parts
from dynamo.delivery.copying.originals import (
    ABSENT,
    Difference,
    Mismatch,
    Original,
    Originals,
    Task,
    Wanted,
)
from dynamo.delivery.copying.remote_bucket import (
    RemoteBucket,
    make_payload,
    piece_bytes,
    read_payload,
)
from dynamo.delivery.targets import DeliveryFailed
from dynamo.errors import DynamoError

UNASKED_BYTES_MAX = 16 * 1024
"""Size of the largest content that is sent before the receiver has asked for it."""

_replies = msgspec.msgpack.Decoder(list[Reply])


@attrs.define(eq=False)
class Offering:
    """One look at some files of a mirror."""

    originals: Originals
    target: RemoteBucket
    site: str
    """Names the bucket of the originals."""

    greeting: Greeting
    copies_deletes: bool
    task: Task
    _mismatches: dict[str, Mismatch] = attrs.field(factory=dict)

    async def copy(self, files: Sequence[Wanted]) -> dict[str, Mismatch]:
        """Bring the copies of these files up to date, or compare them. Return what differed."""
        read = await gather(self._read(wanted) for wanted in files)
        states = [state for some in read for state in some]
        wishes: list[tuple[Original, int | None]] = []
        for at in range(0, len(states), OFFERS_MAX):
            some = states[at : at + OFFERS_MAX]
            replies = await self._offer([self._first_offer(state) for state in some])
            for state, reply in zip(some, replies, strict=True):
                self._note(state, reply)
                if self.task != "compare" and reply.verdict == "wants":
                    wishes.append((state, None))
                elif reply.verdict == "newer" and self._may_overrule(reply):
                    wishes.append((state, reply.stamp))
        # Small files go together, and need not wait for large ones.
        together: list[tuple[Original, int | None]] = []
        for wish in sorted(wishes, key=lambda wish: wish[0].version.size):
            size = sum(state.version.size for state, _ in (*together, wish))
            if together and (size > BODY_BYTES_MAX or len(together) == OFFERS_MAX):
                await self._fulfil(together)
                together = []
            together.append(wish)
        await self._fulfil(together)
        return self._mismatches

    async def _read(self, wanted: Wanted) -> list[Original]:
        """Return the states of a file that are to be offered."""
        try:
            states = await self.originals.read(wanted)
        except DynamoError as error:
            self._fail(wanted.key, error)
            return []
        unknown = sorted(filter(is_id, wanted.ids_there - {state.id for state in states}))
        states += [Original(wanted.key, version_id, ABSENT) for version_id in unknown]
        return [state for state in states if self._is_offered(state)]

    def _is_offered(self, state: Original) -> bool:
        version = state.version
        if not self.copies_deletes and (version.deleted or is_delete_marker(version)):
            return False
        if self.task != "follow" or not version.notes:
            return True
        return not is_echo(version, make_offer(state.key, state.id, version), self.greeting.site)

    def _may_overrule(self, reply: Reply) -> bool:
        """Return True if a state here is to replace the newer one that the receiver has."""
        if self.task == "compare":
            return False
        if not self.greeting.has_mirrors:
            return reply.is_yours or not reply.has_file or self.task == "repair"
        # What is stored there may come back. So a read here must never go back in time by chance.
        bucket = self.originals.bucket
        terms = self.originals.coordinator.terms(bucket, STRICT, "read")
        return reply.is_yours and (terms.is_exact or not terms.keeps_latest)

    def _first_offer(self, state: Original) -> Offer:
        version = state.version
        is_at_hand = not (version.stripped or version.chunks or version.deleted)
        if self.task == "follow" and is_at_hand and version.size <= UNASKED_BYTES_MAX:
            return replace(self._describe(state), body=version.body)
        return self._describe(state)

    def _describe(self, state: Original) -> Offer:
        """Return the offer of a state, without its content."""
        offer = make_offer(state.key, state.id, state.version)
        if offer.is_deleted or key_kind(state.version) != "cluster":
            return offer
        meta = {name: text for name, text in offer.meta.items() if name != KEY_META}
        key = self.originals.coordinator.encryption.content_key(state.version)
        return replace(offer, meta=meta, content_key=key)

    async def _fulfil(self, wishes: Sequence[tuple[Original, int | None]]) -> None:
        """Offer states again, with their contents. Each may have a stamp for `Offer.over`."""
        made = await gather(self._guarded(s.key, self._full_offer(s, over)) for s, over in wishes)
        ready = [each for each in made if each is not None]
        replies = await self._offer([offer for _, offer in ready]) if ready else []
        for (state, offer), reply in zip(ready, replies, strict=True):
            if reply.upload_id:
                reply = await self._upload(state, offer, reply)
            if reply.verdict == "wants" or (reply.verdict == "newer" and offer.over is not None):
                reply = Reply("refused", reason="The copy has changed while the file was sent.")
            # Another sender may have been faster.
            self._note(state, replace(reply, verdict="stored") if reply.verdict == "has" else reply)

    async def _guarded(
        self, key: str, work: Awaitable[tuple[Original, Offer] | None]
    ) -> tuple[Original, Offer] | None:
        try:
            return await work
        except DynamoError as error:
            self._fail(key, error)
            return None

    async def _full_offer(self, old: Original, over: int | None) -> tuple[Original, Offer] | None:
        """Return the present state of a record with its offer, or None if there is no need."""
        originals = self.originals
        if over is None:
            state = await originals.load(old)
        else:
            # The newer copy may be that of a write which this node has not read yet.
            state = await originals.read_one(Wanted(old.key), old.id)
        if not self._is_offered(state):
            return None
        version, offer = state.version, replace(self._describe(state), over=over)
        if version.deleted:
            return state, offer
        if version.size <= BODY_BYTES_MAX and PARTS_META not in version.meta:
            async with aclosing(originals.stream(state, 0, version.size, as_stored=True)) as pieces:
                return state, replace(offer, body=b"".join([piece async for piece in pieces]))
        assert state.found is not None
        parts = await originals.coordinator.parts(state.found, version)
        return state, replace(
            offer,
            content_id=blake2b(b"".join(version.chunks), digest_size=16).hexdigest(),
            pieces=-(-version.size // piece_bytes(version.size)),
            part_list=encode_parts(parts)[0] if parts else b"",
        )

    async def _upload(self, state: Original, offer: Offer, reply: Reply) -> Reply:
        """Send the pieces that the receiver lacks, and return its reply to the offer then."""
        step = piece_bytes(offer.size)
        try:
            for number in sorted(set(reply.lacking) & set(range(1, offer.pieces + 1))):
                start, stop = (number - 1) * step, min(number * step, offer.size)
                pieces = partial(self.originals.stream, state, start, stop, as_stored=True)
                body = await read_payload(pieces, stop - start)
                await self.target.put_part(offer.key, reply.upload_id, number, body)
        except DynamoError as error:
            if isinstance(error, DeliveryFailed) and error.is_down:
                raise
            return Reply("refused", reason=str(error))
        return (await self._offer([offer]))[0]

    async def _offer(self, offers: list[Offer]) -> list[Reply]:
        request = Offers(site=self.site, offers=offers, is_trial=self.task == "compare")
        body = make_payload(msgspec.msgpack.encode(request))
        answer = await self.target.ask("POST", query={RESOURCE: ""}, body=body)
        try:
            replies = _replies.decode(answer.body)
        except (msgspec.MsgspecError, ValueError):
            replies = []
        if len(replies) != len(offers):
            raise DeliveryFailed("The other cluster has not replied to all offers.", is_down=True)
        return replies

    def _note(self, state: Original, reply: Reply) -> None:
        """Remember what a reply says about a file. What is still wrong with it counts most."""
        known = self._mismatches.get(state.key)
        if reply.verdict == "has" or (known is not None and known.difference == "failed"):
            return
        if reply.verdict == "refused":
            self._mismatches[state.key] = Mismatch("failed", reason=reply.reason[:500])
            return
        if state.version.deleted and not reply.has_file:
            return  # Only a tombstone was missing.
        difference: Difference = "different" if reply.has_file else "missing"
        may_come_back = reply.has_file or self.greeting.has_mirrors
        if reply.verdict == "newer" and not reply.is_yours and may_come_back:
            difference = "newer"
        if state.version.deleted:
            difference = "extra"
        is_stuck = known is not None and known.difference == "newer" and self.greeting.has_mirrors
        if not is_stuck:
            self._mismatches[state.key] = Mismatch(difference, reply.verdict == "stored")

    def _fail(self, key: str, error: DynamoError) -> None:
        self._mismatches[key] = Mismatch("failed", reason=str(error))
