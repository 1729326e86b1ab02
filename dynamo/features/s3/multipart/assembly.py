"""Ends a multipart upload: assembles the object from its parts, or aborts."""

import base64
import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Any

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    BadRequest,
    CallersFault,
    ClientLeft,
    MissingChunks,
    NoSuchFile,
    PreconditionFailed,
)
from dynamo.features.s3.checksums import checksums_of, combine_checksums
from dynamo.features.s3.multipart.errors import InvalidPart, NoSuchUpload, PartTooSmall
from dynamo.features.s3.multipart.outcome import UploadFinalizer
from dynamo.features.s3.multipart.pending import (
    CHECKSUM_META,
    NONCE_META,
    REPEATS_MAX,
    PendingUpload,
    copy_attributes,
    find_upload,
)
from dynamo.features.s3.multipart.stored_parts import UploadName, find_part_keys, join_chunks
from dynamo.features.s3.version_lookup import find_version
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.request import Request
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import (
    STRICT,
    Attempt,
    PutRequest,
    ReceivedContent,
    RequestOptions,
    Upload,
    WriteResult,
    reject_replaced_retry,
)
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.formats.parts import PARTS_META, Part, encode_parts
from dynamo.kernel.model.formats.upload_names import UPLOAD_META
from dynamo.kernel.model.record import Context, Version, make_draft
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.rest.permissions import permissions_of
from dynamo.runtime.outcomes import gather_in_batches, gather_results
from dynamo.runtime.worker_threads import run_inline

PART_BYTES_MIN = 5 * 1024 * 1024
"""Minimum size of every part except the last."""

INLINE_PARTS_MAX = 256
"""More parts are joined outside the reactor thread. 10,000 take a quarter of a second."""


@attrs.frozen
class ListedPart:
    """A part as the client lists it in a completion."""

    number: int
    etag: str
    checksums: dict[str, str]
    """Checksums by algorithm, in base64."""


@attrs.frozen(kw_only=True)
class Completion:
    """An authorized request to complete an upload."""

    coordinator: Coordinator
    request: Request
    name: UploadName
    listed_parts: Sequence[ListedPart]
    verify: Callable[[PendingUpload, int, str], None]
    """Gets the object's size and checksum before it is stored, and raises to refuse it."""

    condition: Condition | None
    context: Context | None = None
    options: RequestOptions = STRICT
    reports_replaced: bool = False
    """True to tell a retry that its object has been overwritten, as a PUT under `/v1` does."""

    async def run(self) -> tuple[Version, str]:
        """Create the object, delete the upload, and return the version and its id.

        A retry with the same parts succeeds again. Once the object is stored, the upload is deleted
        even if the client disconnects.
        """
        return await run_shielded(self._finish_upload())

    async def _finish_upload(self) -> tuple[Version, str]:
        etag = _multipart_etag([part.etag for part in self.listed_parts])
        outcome = _make_outcome(self.coordinator, self.name)
        attempt = read_idempotent_attempt(self.request)
        part_keys = None
        try:
            async with outcome.claiming(etag):
                write_result, part_keys = await self._join_parts(outcome)
            assert write_result.version is not None
            version = write_result.version
            version_id = write_result.version_id
        except NoSuchUpload, InvalidPart, PreconditionFailed:
            # Another attempt may already have completed the upload.
            completed_object = await find_completed_object(self.coordinator, self.name)
            if completed_object is None and attempt and await outcome.has_receipt(attempt):
                # The object was overwritten.
                if self.reports_replaced:
                    reject_replaced_retry(attempt)
                completed_object = make_draft(write=attempt.write, size=0, etag=etag), ""
            if completed_object is None:
                raise
            version, version_id = completed_object
        if version.etag == etag and attempt and (attempt.accepts_replaced or self.reports_replaced):
            await outcome.store_receipt(attempt)
        joined_parts = self.listed_parts if version.etag == etag else ()
        await outcome.finish(part_keys, {self.name.part_key(part.number) for part in joined_parts})
        if version.etag != etag:
            raise NoSuchUpload
        return version, version_id

    async def _join_parts(self, outcome: UploadFinalizer) -> tuple[WriteResult, dict[str, int]]:
        """Validate the listed parts and write the object. Also return the keys left to delete."""
        coordinator = self.coordinator
        listed_parts = self.listed_parts
        reads = chain(
            [find_upload(coordinator, self.name)],
            (self._read_part(part.number) for part in listed_parts),
        )
        upload_and_parts: list[Any] = await gather_in_batches(reads)
        upload, *stored_parts = upload_and_parts
        members = tuple(member.name for member in coordinator.view.ring.members)
        run = coordinator.bodies.in_thread if len(listed_parts) > INLINE_PARTS_MAX else run_inline
        object_upload = await run(partial(self._assemble_object, upload, stored_parts, members))
        checksum = object_upload.meta[CHECKSUM_META_PREFIX + upload.algorithm]
        self.verify(upload, object_upload.body.length or 0, checksum)
        key_lookup = find_part_keys(coordinator, upload)
        try:
            write_and_keys: list[Any] = await gather_results(
                [self._claim_and_write(object_upload, outcome), key_lookup]
            )
        except MissingChunks:
            await find_upload(coordinator, self.name)  # Report a concurrent abort as such.
            raise
        write_result, part_keys = write_and_keys
        return write_result, part_keys

    async def _read_part(self, number: int) -> Version | None:
        name = self.name
        key = name.part_key(number)
        try:
            return (await find_version(self.coordinator, name.bucket, key, brief=False))[1]
        except NoSuchFile:
            return None

    def _assemble_object(
        self, upload: PendingUpload, stored_parts: list[Version | None], members: tuple[str, ...]
    ) -> Upload:
        """Validate the parts, and return the object that consists of their chunks. Thread-safe."""
        parts = [
            _check_part(upload, listed_part, part, is_last=listed_part is self.listed_parts[-1])
            for listed_part, part in zip(self.listed_parts, stored_parts, strict=True)
        ]
        part_list = [
            _make_part(upload, listed_part.number, part)
            for listed_part, part in zip(self.listed_parts, parts, strict=True)
        ]
        checksum = combine_checksums(
            *upload.checksum_method, [(part.checksum, part.size) for part in part_list]
        )
        meta = {**upload.version.meta, UPLOAD_META: upload.id}
        meta[CHECKSUM_META_PREFIX + upload.algorithm] = checksum
        meta.pop(CHECKSUM_META, None)
        # The part list is stored as the object's last chunk.
        encoded_parts, meta[PARTS_META] = encode_parts(part_list)
        etag = _multipart_etag([part.etag for part in parts])
        return replace(
            copy_attributes(upload.version),
            body=join_chunks(parts, encoded_parts, members),
            meta=meta,
            describe=lambda: {"etag": etag},
            is_counted=True,
        )

    async def _claim_and_write(
        self, object_upload: Upload, outcome: UploadFinalizer
    ) -> WriteResult:
        """Write the object, or raise `NoSuchUpload` if another request has ended the upload."""
        condition = self.condition

        async def require_claim(received: ReceivedContent) -> None:
            if not await outcome.await_claim():
                raise NoSuchUpload

        try:
            write_result = await self.coordinator.put(
                PutRequest(
                    self.name.bucket,
                    self.name.key,
                    object_upload,
                    before_write=require_claim,
                    options=self.options,
                    context=self.context,
                    condition=condition,
                    # Each conditional completion must evaluate its condition again.
                    attempt=outcome.completion_attempt
                    if condition is None
                    else read_idempotent_attempt(self.request),
                    client_left=self.request.check_client_left,
                    author=permissions_of(self.request).author(),
                )
            )
        except CallersFault as error:
            # A conditional write may have sent a proposal before its client left.
            if condition is None or not isinstance(error, ClientLeft):
                await outcome.withdraw_claim()
            raise
        is_overwritten = write_result.version is not None and not write_result.version.counter
        # The overwritten object may have been that of other parts, or of another request.
        is_in_doubt = outcome.has_overtaken or (self.reports_replaced and condition is None)
        if is_overwritten and is_in_doubt:
            await outcome.finish(None)
            raise NoSuchUpload
        return write_result


async def abort_upload(coordinator: Coordinator, name: UploadName, attempt: Attempt | None) -> None:
    """Delete an upload and its parts. A retry of the same request succeeds again."""
    outcome = _make_outcome(coordinator, name)
    try:
        await find_upload(coordinator, name)
    except NoSuchUpload:
        is_pending = False
        await outcome.delete_unreadable_records()
        if attempt is None or attempt.first:
            raise
        # A load balancer does not mark its retries, so only a receipt identifies them.
        needs_receipt = attempt.accepts_replaced and not attempt.is_retry
        if needs_receipt and not await outcome.has_receipt(attempt):
            raise
    else:
        is_pending = True
        if attempt is not None and attempt.accepts_replaced:
            await outcome.store_receipt(attempt)
    if not await run_shielded(outcome.abort()):
        raise NoSuchUpload
    if not is_pending and await find_completed_object(coordinator, name):  # Receipts expire.
        raise NoSuchUpload


async def find_completed_object(
    coordinator: Coordinator, name: UploadName
) -> tuple[Version, str] | None:
    """Return the version and version id of the object that an upload created, or None."""
    bucket = await coordinator.find_bucket(name.bucket)
    if versioning_of(bucket.properties):
        page = await list_file_versions(
            coordinator, name.bucket, prefix=name.key, limit=REPEATS_MAX, options=STRICT
        )
        versions = [(file.version, file.id) for file in page.versions if file.key == name.key]
    else:
        options = replace(STRICT, brief=True)
        read_result = await coordinator.get(name.bucket, name.key, options=options)
        versions = [(sibling, "") for sibling in read_result.record.siblings()]
    for version, version_id in versions:
        if version.meta.get(UPLOAD_META) == name.id:
            return version, version_id
    return None


def _make_outcome(coordinator: Coordinator, name: UploadName) -> UploadFinalizer:
    name.require_valid()
    return UploadFinalizer(coordinator, name.bucket, name.key, name.id)


def _check_part(
    upload: PendingUpload, listed_part: ListedPart, part: Version | None, *, is_last: bool
) -> Version:
    """Validate a stored part's ETag, checksum and size against the request, and return it."""
    stored_checksums = {} if part is None else checksums_of(part)
    checksum_differs = any(
        stored_checksums.get(name, value) != value for name, value in listed_part.checksums.items()
    )
    if part is None or part.etag != listed_part.etag or checksum_differs:
        raise InvalidPart(f"Part {listed_part.number} was not uploaded with this ETag or checksum.")
    checksum_choice = upload.checksum_choice
    if (
        checksum_choice is not None
        and checksum_choice[1] == "COMPOSITE"
        and checksum_choice[0] not in listed_part.checksums
    ):
        raise BadRequest(
            "bad_request",
            f"The upload was created with checksum {checksum_choice[0]}, so each part must list "
            f"it. It is missing for part {listed_part.number}.",
        )
    if part.size < PART_BYTES_MIN and not is_last:
        raise PartTooSmall(
            f"Part {listed_part.number} has {part.size} bytes. All parts but the last need "
            f"{PART_BYTES_MIN}."
        )
    return part


def _make_part(upload: PendingUpload, number: int, part: Version) -> Part:
    nonce = base64.b64decode(part.meta.get(NONCE_META, ""))
    checksum = base64.b64decode(part.meta.get(CHECKSUM_META_PREFIX + upload.algorithm, ""))
    return Part(number, part.size, checksum, nonce)


def _multipart_etag(etags: list[str]) -> str:
    """Return the multipart ETag: the MD5 of the parts' MD5s, a hyphen, and the part count.

    Return "" if any of `etags` is not hexadecimal.
    """
    try:
        digests = b"".join(map(bytes.fromhex, etags))
    except ValueError:
        return ""
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(etags)}"
