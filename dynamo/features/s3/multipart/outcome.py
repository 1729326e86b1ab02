"""Gives a multipart upload one outcome, although completions and aborts may race.

A completion stores a *claim*, and then reads the other claims and the upload's marker. An abort
deletes the marker, and then reads the claims. As in Dekker's algorithm, at least one of two rivals
sees the other, provided that R + W > N. Unlike Paxos, this works in buckets with siblings too.
See docs/internals/features/multipart.md.
"""

import hashlib
from collections.abc import AsyncIterator, Container, Mapping
from contextlib import asynccontextmanager, suppress

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError, NotReady
from dynamo.features.s3.multipart.stored_parts import (
    UploadName,
    delete_parts,
    delete_parts_and_marker,
    list_records,
    remove_upload,
)
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, Attempt, ListEntry, PutRequest, Upload
from dynamo.kernel.model.formats.upload_names import (
    claims_prefix,
    marker_key,
    parts_prefix,
    receipts_key,
)
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES
from dynamo.runtime.outcomes import gather_in_batches, gather_results

CLAIMS_MAX = 1000
"""Maximum number of claims that are read for one upload."""

BACKOFF_RANGE_S = (0.02, 0.5)
"""Bounds of the randomized exponential backoff while another request holds a claim."""


@attrs.define(eq=False)
class UploadFinalizer:
    """One request's attempt to complete or abort an upload."""

    coordinator: Coordinator
    bucket: str
    key: str
    upload_id: str
    has_overtaken: bool = False
    """True if this request has ignored the old claim of a completion with other parts."""

    _claim: str = ""
    """The key of this request's claim, if it may have been stored."""

    _etag: str = ""
    _pending_claim: Deferred[bool] | None = None
    _started_at: float = 0.0

    @property
    def _name(self) -> UploadName:
        return UploadName(self.bucket, self.key, self.upload_id)

    @property
    def completion_attempt(self) -> Attempt:
        """The idempotency key that all completions of the upload share."""
        digest = hashlib.blake2b(self.upload_id.encode(), digest_size=IDEMPOTENT_ID_BYTES).digest()
        return Attempt(digest, accepts_replaced=True)

    @asynccontextmanager
    async def claiming(self, etag: str) -> AsyncIterator[None]:
        """Claim the upload while the block validates and pins its parts, which saves round trips.

        The block must call `await_claim` before it writes. An earlier error withdraws the claim.
        """
        self._etag = etag
        self._started_at = self.coordinator.clock.seconds()
        self._pending_claim = Deferred.fromCoroutine(self._acquire_claim())
        try:
            yield
        except Exception:
            if self._pending_claim is not None:
                # Without a quorum, waiting for this would delay the error by another timeout.
                Deferred.fromCoroutine(self.withdraw_claim())
            raise

    async def await_claim(self) -> bool:
        """Return True if the object may be written. Renew a claim before rivals could ignore it."""
        if not await self._take_pending_claim():
            return False
        age_s = self.coordinator.clock.seconds() - self._started_at
        if age_s < self.coordinator.buckets.defaults.timeout / 2:
            return True
        await self._release()
        return await self._acquire_claim()

    async def withdraw_claim(self) -> None:
        """Try to delete this request's claim. It must be certain that it stores no object."""
        with suppress(DynamoError):
            await self._take_pending_claim()
        await self._release()

    async def _take_pending_claim(self) -> bool:
        pending_claim = self._pending_claim
        self._pending_claim = None
        return pending_claim is not None and await pending_claim

    async def _acquire_claim(self) -> bool:
        """Get the right to store the object with `_etag`. Return False if the upload has ended.

        Completions with the same ETag share the right, so a retry never waits for a crashed
        attempt. Raises `NotReady` while a completion with other parts is in progress.
        """
        prefix = f"{claims_prefix(self.key, self.upload_id)}{self._etag}/"
        retry_backoff = _Backoff(self.coordinator)
        try:
            while True:
                await self._store_claim(prefix)
                rival_claims = [
                    claim for claim in await self._find_claims() if not claim.key.startswith(prefix)
                ]
                is_pending = await self._is_pending()
                if is_pending and not any(map(self._is_recent, rival_claims)):
                    self.has_overtaken = bool(rival_claims)
                    return True
                await self._release()
                if not is_pending:
                    return False
                if not await retry_backoff.pause():
                    raise NotReady("The upload is being completed with other parts. Try again.")
        except DynamoError:
            await self._release()
            raise

    async def _release(self) -> None:
        claim = self._claim
        self._claim = ""
        if claim:
            with suppress(DynamoError):
                await self._delete(claim)

    async def finish(
        self, part_keys: Mapping[str, int] | None, joined_keys: Container[str] = ()
    ) -> None:
        """Delete a completed upload. The arguments are those of `delete_parts`.

        Return once the marker is gone, because no client can see the remaining records. Until the
        receipt exists, the claims keep an abort from succeeding.
        """
        await delete_parts_and_marker(self.coordinator, self._name, part_keys, joined_keys)
        Deferred.fromCoroutine(self._delete_leftovers())

    async def _delete_leftovers(self) -> None:
        with suppress(DynamoError):
            await self.store_receipt(self.completion_attempt)
            await delete_parts(self.coordinator, self._name)
            claims = await self._find_claims()
            await gather_in_batches(self._delete(claim.key) for claim in claims)

    async def abort(self) -> bool:
        """Delete the upload. Return False if a completion has stored the object, or still may."""
        await remove_upload(self.coordinator, self.bucket, self.key, self.upload_id)
        retry_backoff = _Backoff(self.coordinator)
        while claims := await self._find_claims():
            if not (any(map(self._is_recent, claims)) and await retry_backoff.pause()):
                await self.finish({})
                return False
        return not await self.has_receipt(self.completion_attempt)

    async def delete_unreadable_records(self) -> None:
        """Delete what is left of an ended upload, if too few replicas are intact to repair it."""
        prefixes = (parts_prefix(self.key, self.upload_id), receipts_key(self.key, self.upload_id))
        with suppress(DynamoError):
            pages = await gather_results([self._list(prefix) for prefix in prefixes])
            keys = [entry.key for page in pages for entry in page if not entry.is_readable]
            await gather_in_batches(map(self._delete, keys))

    async def store_receipt(self, attempt: Attempt) -> None:
        """Remember an idempotency key in a tombstone, which outlives the upload."""
        receipt = Attempt(attempt.write, first=True, accepts_replaced=True)
        await self._delete(receipts_key(self.key, self.upload_id), receipt)

    async def has_receipt(self, attempt: Attempt) -> bool:
        key = receipts_key(self.key, self.upload_id)
        read_result = await self.coordinator.get(self.bucket, key, options=STRICT)
        return read_result.record.has_write(attempt.write)

    async def _store_claim(self, prefix: str) -> None:
        self._claim = prefix + self.coordinator.replicas.write_id(None).hex()
        claim_upload = Upload(
            body=BufferedBody(b""), is_counted=True, is_plain=True, is_new_key=True
        )
        await self.coordinator.put(
            PutRequest(self.bucket, self._claim, claim_upload, context={}, options=STRICT)
        )

    async def _find_claims(self) -> tuple[ListEntry, ...]:
        return await self._list(claims_prefix(self.key, self.upload_id))

    async def _list(self, prefix: str) -> tuple[ListEntry, ...]:
        return (await list_records(self.coordinator, self.bucket, prefix, CLAIMS_MAX)).objects

    async def _is_pending(self) -> bool:
        key = marker_key(self.key, self.upload_id)
        read_result = await self.coordinator.get(self.bucket, key, options=STRICT)
        return bool(read_result.record.siblings())

    def _is_recent(self, claim: ListEntry) -> bool:
        """Return True if the request that stored a claim has probably not timed out yet."""
        age_s = abs(self.coordinator.wall_ms() - claim.modified_ms) / 1000
        return age_s < 2 * self.coordinator.buckets.defaults.timeout

    async def _delete(self, key: str, attempt: Attempt | None = None) -> None:
        await self.coordinator.delete(self.bucket, key, options=STRICT, attempt=attempt)


class _Backoff:
    """Pauses between attempts, for up to half of the request timeout."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._clock = coordinator.clock
        self._rng = coordinator.replicas.rng
        self._deadline = self._clock.seconds() + coordinator.buckets.defaults.timeout / 2
        self._attempts = 0

    async def pause(self) -> bool:
        """Wait before the next attempt, or return False if the time is up."""
        if self._clock.seconds() >= self._deadline:
            return False
        self._attempts += 1
        delay_s = self._rng.uniform(0, backoff(self._attempts, *BACKOFF_RANGE_S))
        await deferLater(self._clock, delay_s)  # type: ignore[arg-type]
        return True
