"""The receiving side of native cluster-to-cluster replication (see `rules.offers`)."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, NotReady
from dynamo.features.access.permissions import RequestAccess, describe_attributes
from dynamo.features.access.rules.operation import ObjectPermissions
from dynamo.features.bucket_settings.quotas import BucketFull, excess
from dynamo.features.encryption.service import CLUSTER_KEY, Encryption, default_key, require_allowed
from dynamo.features.mirrors.rules.configuration import mirrors_of
from dynamo.features.mirrors.rules.offer_checks import bad_offer, check_offer, list_actions
from dynamo.features.mirrors.rules.offers import (
    Greeting,
    Offer,
    Offers,
    Reply,
    attributes_for,
    describe_held,
    judge,
    needs_confirmation,
    stamp_for,
)
from dynamo.features.object_lock.rules import (
    can_change,
    default_retention,
    retention_of,
    why_locked,
)
from dynamo.features.s3.multipart.import_parts import ImportParts
from dynamo.features.s3.multipart.stored_parts import (
    remove_upload,
)
from dynamo.features.tags.rules import tags_of
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.history import RESTORED
from dynamo.http.request import Deletion
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.authors import MIRROR, Author, decode_author, encode_author
from dynamo.kernel.model.formats.merge_attributes import LOCKS, RETENTION
from dynamo.kernel.model.formats.metadata import AUTHOR_META, KEY_META
from dynamo.kernel.model.formats.versions import DELETE_MARKER, NULL, can_lock, record_key
from dynamo.kernel.model.record import Version
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.outcomes import results_in_batches

_Content = ByteSource | list[Version]
"""The bytes of a version, or the uploaded parts that hold them."""


def site_of(coordinator: Coordinator, bucket: Bucket) -> str:
    """Return a globally unique id for this generation of a bucket."""
    return _digest(f"{coordinator.view.layout.birth} {bucket.created_ms}", bucket.bucket_id.hex())


def make_handshake(coordinator: Coordinator, bucket: Bucket, *, is_owner: bool) -> Greeting:
    """Return the bucket's capabilities for the replication handshake."""
    properties = bucket.properties
    return Greeting(
        site=site_of(coordinator, bucket),
        keeps_latest=properties.conflicts == "latest",
        is_owner=is_owner,
        has_versions=bool(versioning_of(properties)),
        encrypts=default_key(bucket) is not None,
        has_mirrors=_has_mirrors(bucket),
        now_ms=coordinator.wall_ms(),
    )


def _has_mirrors(bucket: Bucket) -> bool:
    return any(mirror.is_enabled for mirror in mirrors_of(bucket.properties))


@attrs.frozen
class OfferReceiver:
    """Applies one batch of replicated versions and deletes to the local bucket."""

    coordinator: Coordinator
    encryption: Encryption
    bucket: Bucket
    request: Offers
    access: RequestAccess
    deleting: Callable[[str, str, str], Deletion]

    async def take_all(self) -> list[Reply]:
        if self.bucket.properties.conflicts != "latest":
            raise bad_offer(
                "The target bucket keeps siblings, so it does not support native replication."
            )
        replies = await results_in_batches(self._reply(offer) for offer in self.request.offers)
        await self.coordinator.closing.require_open(self.bucket)
        return replies

    async def _reply(self, offer: Offer) -> Reply:
        # Prevent tombstone purging between the read and the write.
        in_flight = self.coordinator.replicas.in_flight
        epoch = in_flight.enter()
        try:
            check_offer(offer, self.coordinator.wall_ms())
            for action in list_actions(offer):
                self.access.require(action, self.bucket.name, offer.key, scope="unread")
            is_version = offer.version_id != NULL or DELETE_MARKER in offer.meta
            if is_version and not versioning_of(self.bucket.properties):
                raise bad_offer("The target bucket is unversioned.")
            if not can_lock(self.bucket.properties):
                offer = replace(
                    offer, notes=tuple(note for note in offer.notes if note.name not in LOCKS)
                )
            reply = await self._take(offer)
            if offer.content_id and reply.verdict != "wants" and not self.request.is_trial:
                await self._end_uploads(offer)
            return reply
        except DynamoError as error:
            return Reply("refused", reason=str(error))
        finally:
            in_flight.leave(epoch)

    async def _take(self, offer: Offer) -> Reply:
        read_result = await self.coordinator.get(
            self.bucket.name, offer.key, options=STRICT, version_id=offer.version_id
        )
        local = next(iter(read_result.record.newest().versions), None)
        site = self.request.site
        self._authorize(offer, list_actions(offer), local)
        step = judge(local, offer, site)
        reply = Reply("has") if local is None else describe_held(local, offer, site)
        reply = replace(reply, has_mirrors=_has_mirrors(self.bucket))
        if step == "nothing" or (offer.is_deleted and local is None and not offer.stamp):
            return reply
        if step == "keep newer":
            return replace(reply, verdict="newer")
        if self.request.is_trial:
            return replace(reply, verdict="wants")
        if local is not None and not local.deleted:
            has_mirrors = bool(reply.has_mirrors)
            if step == "replace" and needs_confirmation(
                local, offer, site, has_mirrors=has_mirrors
            ):
                return replace(reply, verdict="asks")
            self._require_unlocked(local, offer, is_kept=step == "join notes")
            is_kept_by_put = versioning_of(self.bucket.properties) == "Enabled"
            if step == "replace" and (is_kept_by_put or offer.version_id != NULL):
                self._authorize(offer, ["DeleteObjectVersion"], local)
        if step == "join notes":
            assert local is not None
            await self._merge_attributes(local, offer, read_result)
        elif offer.content_id:
            upload_id, missing_parts = await self._find_upload(offer)
            if missing_parts:
                return replace(reply, verdict="wants", upload_id=upload_id, lacking=missing_parts)
            await self._replace(local, offer, await self._read_pieces(offer, upload_id))
        elif offer.is_deleted or DELETE_MARKER in offer.meta:
            purged_id = offer.version_id if offer.is_deleted and offer.version_id != NULL else ""
            with self.deleting(self.bucket.name, offer.key, purged_id):
                await self._replace(local, offer, BufferedBody(offer.body or b""))
        elif offer.body is not None:
            await self._replace(local, offer, BufferedBody(offer.body))
        else:
            return replace(reply, verdict="wants")
        return replace(reply, verdict="stored")

    def _authorize(self, offer: Offer, actions: list[str], local: Version | None) -> None:
        arguments = describe_attributes({note.name: note.text for note in offer.notes})
        arguments = replace(arguments, version_id=offer.version_id)
        permissions = None if local is None else ObjectPermissions(None, tags_of(local))
        for action in actions:
            self.access.require(action, self.bucket.name, offer.key, permissions, arguments)

    def _require_unlocked(self, local: Version, offer: Offer, *, is_kept: bool) -> None:
        """Reject an offer that would delete a locked version or shorten its retention."""
        now_ms = self.coordinator.wall_ms()
        if is_kept:
            old_retention = retention_of(local)
            new_retention = retention_of(local.change(b"", offer.notes))
            if not can_change(old_retention, new_retention, now_ms, bypass=False):
                raise bad_offer("The retention of the copy cannot be shortened.")
        elif reason := why_locked(local, now_ms, bypass=False):
            raise bad_offer(f"The target copy cannot be replaced. {reason}")

    async def _merge_attributes(
        self, local: Version, offer: Offer, read_result: ReadResult
    ) -> None:
        notes = attributes_for(offer, self.request.site, local.stamp, self._now())
        has_copies = local.chunks and not local.coded
        body = (
            self.coordinator.contents.stored(read_result, local)
            if has_copies
            else BufferedBody(b"")
        )
        await self._write(offer, body, lambda draft: local.change(draft.write, notes))

    async def _replace(self, local: Version | None, offer: Offer, body: _Content) -> None:
        stamp = stamp_for(local, offer)
        meta = dict(offer.meta)
        meta.pop(RESTORED, None)  # The content is stored again, so it counts towards the quota.
        sender = decode_author(self.access.author()) or Author(MIRROR)
        meta[AUTHOR_META] = encode_author(
            MIRROR, sender.key, sender.name
        )  # Ignore the claimed author.
        notes = attributes_for(offer, self.request.site, stamp, self._now())
        if not offer.is_deleted:
            await self._require_quota(offer)
            notes = join_documents(self._default_lock(offer), notes)
        if offer.content_key:
            meta[KEY_META] = await self.encryption.wrap(offer.content_key, CLUSTER_KEY)
        elif KEY_META in meta:
            require_allowed(self.bucket, meta[KEY_META].encode())

        def finish(draft: Version) -> Version:
            if offer.is_deleted and local is not None and stamp == local.stamp:
                # A removal takes effect only if it carries the version's object locks.
                draft = local.removal(draft.write, self._now())
            return replace(
                draft,
                stamp=stamp,
                etag=offer.etag,
                deleted=offer.is_deleted,
                content_type=offer.content_type,
                meta=meta,
                notes=join_documents(draft.notes, notes),
            )

        await self._write(offer, body, finish)

    async def _write(
        self, offer: Offer, body: _Content, finish: Callable[[Version], Version]
    ) -> None:
        key = record_key(offer.key, offer.version_id).encode()
        with VersionImport(self.coordinator, self.bucket, key, STRICT) as target:
            if isinstance(body, list):
                draft = await self._parts_of(offer).join(target, body, offer.part_list)
            else:
                draft = await target.receive(Upload(body=body, is_plain=True))
            await target.commit(finish(draft))

    async def _require_quota(self, offer: Offer) -> None:
        limit = self.bucket.properties.max_bytes
        added_bytes = len(offer.body or b"")
        if (
            limit is not None
            and added_bytes
            and await excess(self.coordinator.totals, self.bucket, added_bytes) > 0
        ):
            raise BucketFull(self.bucket.name, limit)

    def _default_lock(self, offer: Offer) -> Documents:
        """Return the bucket's default retention if the offered version has no retention."""
        default = default_retention(self.bucket.properties)
        has_retention = any(note.name == RETENTION for note in offer.notes)
        if default is None or has_retention or DELETE_MARKER in offer.meta:
            return ()
        return (Document(RETENTION, 0, default.begin(self.coordinator.wall_ms()).encode()),)

    def _parts_of(self, offer: Offer) -> ImportParts:
        return ImportParts(self.coordinator, self.bucket, offer.key, STRICT)

    async def _end_uploads(self, offer: Offer, sparing: str = "") -> None:
        """Abort the sender's multipart uploads of this version, except ids ending in `sparing`."""
        sender_digest = _digest(self.request.site, offer.version_id)
        for upload_id in await self._parts_of(offer).list_uploads():
            if sender_digest in upload_id and not (sparing and upload_id.endswith(sparing)):
                await remove_upload(self.coordinator, self.bucket.name, offer.key, upload_id)

    async def _find_upload(self, offer: Offer) -> tuple[str, tuple[int, ...]]:
        """Start or resume the offer's multipart upload. Return its id and missing part numbers."""
        upload_name = _digest(self.request.site, offer.version_id) + _digest(offer.content_id)
        await self._end_uploads(offer, sparing=upload_name)
        upload_id, stored_parts = await self._parts_of(offer).resume(upload_name, checks_quota=True)
        return upload_id, tuple(sorted({*range(1, offer.pieces + 1)} - {*stored_parts}))

    async def _read_pieces(self, offer: Offer, upload_id: str) -> list[Version]:
        pieces = await self._parts_of(offer).read(upload_id, offer.pieces)
        if sum(piece.size for piece in pieces) != offer.size:
            await remove_upload(self.coordinator, self.bucket.name, offer.key, upload_id)
            raise NotReady(
                "The uploaded parts do not add up to the file size. The upload will be retried."
            )
        return pieces

    def _now(self) -> int:
        return self.coordinator.replicas.stamp()


def _digest(*texts: str) -> str:
    return blake2b(" ".join(texts).encode(), digest_size=8).hexdigest()
