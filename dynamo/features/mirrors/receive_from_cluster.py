"""The receiving side of native cluster-to-cluster replication (see `rules.offers`)."""

from collections.abc import Callable
from hashlib import blake2b

import attrs
from msgspec.structs import replace

from dynamo.api.model import Author
from dynamo.errors import DynamoError, NotReady, Unavailable
from dynamo.features.access.permissions import RequestAccess, arguments_from_attributes
from dynamo.features.access.rules.operation import ObjectPermissions
from dynamo.features.bucket_settings.quotas import BucketFull
from dynamo.features.encryption.service import (
    CLUSTER_KEY,
    Encryption,
    default_key,
    require_key_allowed,
)
from dynamo.features.mirrors.rules.configuration import mirrors_of
from dynamo.features.mirrors.rules.offer_checks import bad_offer, check_offer, required_s3_actions
from dynamo.features.mirrors.rules.offers import (
    LOCAL_META,
    Greeting,
    Offer,
    Offers,
    Reply,
    choose_offer_action,
    choose_stamp,
    describe_local_version,
    make_attributes,
    needs_confirmation,
)
from dynamo.features.object_lock.buckets import LockedBucketGuard
from dynamo.features.object_lock.rules import (
    can_change_retention,
    lock_reason,
    retention_of,
)
from dynamo.features.s3.multipart.import_parts import ImportUploads
from dynamo.features.s3.multipart.stored_parts import (
    remove_upload,
)
from dynamo.features.tags.rules import tags_of
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.history import RESTORED
from dynamo.http.request import DeletionAudit
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import join_documents
from dynamo.kernel.model.formats.authors import MIRROR, decode_author, encode_author
from dynamo.kernel.model.formats.merge_attributes import LOCKS
from dynamo.kernel.model.formats.metadata import AUTHOR_META, KEY_META
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    NULL,
    record_key,
    supports_object_lock,
)
from dynamo.kernel.model.record import Version
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.outcomes import gather_in_batches
from dynamo.text.bucket_kinds import advise_conversion

_Content = ByteSource | list[Version]
"""The bytes of a version, or the uploaded parts that hold them."""


def make_site_id(coordinator: Coordinator, bucket: Bucket) -> str:
    """Return a globally unique id for this generation of a bucket."""
    return _digest(f"{coordinator.view.layout.birth} {bucket.created_ms}", bucket.bucket_id.hex())


def make_handshake(coordinator: Coordinator, bucket: Bucket, *, is_owner: bool) -> Greeting:
    """Return the bucket's capabilities for the replication handshake."""
    properties = bucket.properties
    return Greeting(
        site=make_site_id(coordinator, bucket),
        keeps_latest=properties.conflicts == "latest",
        is_owner=is_owner,
        has_versions=bool(versioning_of(properties)),
        encrypts=default_key(bucket) is not None,
        has_mirrors=_has_mirrors(bucket),
        now_ms=coordinator.wall_ms(),
    )


def _has_mirrors(bucket: Bucket) -> bool:
    return any(mirror.is_enabled for mirror in mirrors_of(bucket.properties))


@attrs.frozen(repr=False)
class OfferReceiver:
    """Applies one batch of replicated versions and deletes to the local bucket."""

    coordinator: Coordinator
    encryption: Encryption
    bucket: Bucket
    request: Offers
    access: RequestAccess
    track_deletion: Callable[[str, str, str], DeletionAudit]

    async def apply_offers(self) -> list[Reply]:
        if self.bucket.properties.conflicts != "latest":
            raise bad_offer(
                "The target bucket keeps siblings, so it does not support native replication. "
                + advise_conversion(self.bucket.name)
            )
        replies = await gather_in_batches(
            self._handle_offer(offer) for offer in self.request.offers
        )
        await self.coordinator.closer.require_open(self.bucket)
        return replies

    async def _handle_offer(self, offer: Offer) -> Reply:
        # Prevent tombstone purging between the read and the write.
        with self.coordinator.replicas.in_flight.track():
            try:
                check_offer(offer, self.coordinator.wall_ms())
                for action in required_s3_actions(offer):
                    self.access.require(action, self.bucket.name, offer.key, scope="unread")
                is_version = offer.version_id != NULL or DELETE_MARKER in offer.meta
                if is_version and not versioning_of(self.bucket.properties):
                    raise bad_offer("The target bucket is unversioned.")
                if not supports_object_lock(self.bucket.properties):
                    notes = tuple(note for note in offer.notes if note.name not in LOCKS)
                    offer = replace(offer, notes=notes)
                reply = await self._apply_offer(offer)
                if offer.content_id and reply.verdict != "wants" and not self.request.is_trial:
                    await self._abort_uploads(offer)
                return reply
            except DynamoError as error:
                is_unavailable = isinstance(error, Unavailable)
                return Reply("refused", reason=str(error), is_unavailable=is_unavailable)

    async def _apply_offer(self, offer: Offer) -> Reply:
        read_result = await self.coordinator.get(
            self.bucket.name, offer.key, options=STRICT, version_id=offer.version_id
        )
        local = next(iter(read_result.record.newest().versions), None)
        site = self.request.site
        self._authorize(offer, required_s3_actions(offer), local)
        step = choose_offer_action(local, offer, site)
        reply = Reply("has") if local is None else describe_local_version(local, offer, site)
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
            upload_id, missing_parts = await self._resume_upload(offer)
            if missing_parts:
                return replace(reply, verdict="wants", upload_id=upload_id, lacking=missing_parts)
            await self._replace_version(local, offer, await self._read_pieces(offer, upload_id))
        elif offer.is_deleted or DELETE_MARKER in offer.meta:
            purged_id = offer.version_id if offer.is_deleted and offer.version_id != NULL else ""
            with self.track_deletion(self.bucket.name, offer.key, purged_id):
                await self._replace_version(local, offer, BufferedBody(offer.body or b""))
        elif offer.body is not None:
            await self._replace_version(local, offer, BufferedBody(offer.body))
        else:
            return replace(reply, verdict="wants")
        return replace(reply, verdict="stored")

    def _authorize(self, offer: Offer, actions: list[str], local: Version | None) -> None:
        arguments = arguments_from_attributes({note.name: note.text for note in offer.notes})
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
            if not can_change_retention(old_retention, new_retention, now_ms, bypass=False):
                raise bad_offer("The retention of the copy cannot be shortened.")
        elif reason := lock_reason(local, now_ms, bypass=False):
            raise bad_offer(f"The target copy cannot be replaced. {reason}")

    async def _merge_attributes(
        self, local: Version, offer: Offer, read_result: ReadResult
    ) -> None:
        notes = make_attributes(offer, self.request.site, local.stamp, self._next_stamp())
        has_copies = local.chunks and not local.coded
        body = (
            self.coordinator.contents.stored_body(read_result, local)
            if has_copies
            else BufferedBody(b"")
        )
        await self._write_version(offer, body, lambda draft: local.change(draft.write, notes))

    async def _replace_version(self, local: Version | None, offer: Offer, body: _Content) -> None:
        stamp = choose_stamp(local, offer)
        meta = {name: text for name, text in offer.meta.items() if name not in LOCAL_META}
        meta.pop(RESTORED, None)  # The content is stored again, so it counts towards the quota.
        sender = decode_author(self.access.author()) or Author(MIRROR)
        # Ignore the claimed author.
        meta[AUTHOR_META] = encode_author(MIRROR, sender.key, sender.name)
        notes = make_attributes(offer, self.request.site, stamp, self._next_stamp())
        if not offer.is_deleted:
            await self._require_quota(offer)
        if offer.content_key:
            meta[KEY_META] = await self.encryption.wrap(offer.content_key, CLUSTER_KEY)
        elif KEY_META in meta:
            require_key_allowed(self.bucket, meta[KEY_META].encode())

        def finish(draft: Version) -> Version:
            if offer.is_deleted and local is not None and stamp == local.stamp:
                # A removal takes effect only if it carries the version's object locks.
                draft = local.removal(draft.write, self._next_stamp())
            version = replace(
                draft,
                stamp=stamp,
                etag=offer.etag,
                deleted=offer.is_deleted,
                content_type=offer.content_type,
                meta=meta,
                notes=join_documents(draft.notes, notes),
            )
            if offer.is_deleted or DELETE_MARKER in offer.meta:
                return version
            now_ms = self.coordinator.wall_ms()
            return LockedBucketGuard().apply_default(self.bucket, offer.key, version, now_ms)

        await self._write_version(offer, body, finish)

    async def _write_version(
        self, offer: Offer, body: _Content, finish: Callable[[Version], Version]
    ) -> None:
        key = record_key(offer.key, offer.version_id).encode()
        with VersionImport(self.coordinator, self.bucket, key, STRICT) as target:
            if isinstance(body, list):
                draft = await self._open_uploads(offer).join_parts(target, body, offer.part_list)
            else:
                draft = await target.receive(Upload(body=body, is_plain=True))
            await target.commit(finish(draft))

    async def _require_quota(self, offer: Offer) -> None:
        added_bytes = len(offer.body or b"")
        quotas = self.coordinator.extensions.quotas
        if (
            added_bytes
            and quotas is not None
            and await quotas.bytes_over_quota(self.bucket, added_bytes) > 0
        ):
            raise BucketFull(self.bucket)

    def _open_uploads(self, offer: Offer) -> ImportUploads:
        return ImportUploads(self.coordinator, self.bucket, offer.key, STRICT)

    async def _abort_uploads(self, offer: Offer, keep_suffix: str = "") -> None:
        """Abort the sender's multipart uploads of a version, except ids ending in `keep_suffix`."""
        sender_digest = _digest(self.request.site, offer.version_id)
        for upload_id in await self._open_uploads(offer).list_uploads():
            if sender_digest in upload_id and not (keep_suffix and upload_id.endswith(keep_suffix)):
                await remove_upload(self.coordinator, self.bucket.name, offer.key, upload_id)

    async def _resume_upload(self, offer: Offer) -> tuple[str, tuple[int, ...]]:
        """Start or resume the offer's multipart upload. Return its id and missing part numbers."""
        upload_name = _digest(self.request.site, offer.version_id) + _digest(offer.content_id)
        await self._abort_uploads(offer, keep_suffix=upload_name)
        upload_id, stored_parts = await self._open_uploads(offer).resume(
            upload_name, checks_quota=True
        )
        return upload_id, tuple(sorted({*range(1, offer.pieces + 1)} - {*stored_parts}))

    async def _read_pieces(self, offer: Offer, upload_id: str) -> list[Version]:
        pieces = await self._open_uploads(offer).read_parts(upload_id, offer.pieces)
        if sum(piece.size for piece in pieces) != offer.size:
            await remove_upload(self.coordinator, self.bucket.name, offer.key, upload_id)
            raise NotReady(
                "The uploaded parts do not add up to the file size. The upload will be retried."
            )
        return pieces

    def _next_stamp(self) -> int:
        return self.coordinator.replicas.stamp()


def _digest(*texts: str) -> str:
    return blake2b(" ".join(texts).encode(), digest_size=8).hexdigest()
