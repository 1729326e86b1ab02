"""Uploads object versions to a plain S3 target."""

import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from hashlib import blake2b
from html import escape
from itertools import accumulate, pairwise
from typing import Literal

import attrs

from dynamo.errors import DynamoError
from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import key_kind
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.labels import LABEL, encode_label, make_headers, make_label
from dynamo.features.mirrors.s3_client.probes import TargetProber
from dynamo.features.mirrors.s3_client.remote_bucket import (
    BUFFERED_BYTES_MAX,
    ChecksummedPayload,
    Headers,
    RemoteBucketClient,
    make_payload,
    piece_bytes,
    read_etag,
    read_payload,
    read_xml,
)
from dynamo.features.mirrors.s3_client.workarounds import (
    ENCRYPTION,
    TAGS,
    WorkaroundNegotiator,
    tag_header,
)
from dynamo.features.mirrors.source_bucket import SourceBucketReader, SourceVersion
from dynamo.features.mirrors.stored_state import MirrorStateStore, SavedUpload
from dynamo.features.tags.rules import tags_of
from dynamo.kernel.model.formats.metadata import list_unsendable_names
from dynamo.kernel.model.formats.parts import PARTS_META

PUT_BYTES_MAX = 5 * 1024**3
"""AWS's size limit for a single PUT."""

UNFINISHED_MAX = 100
"""Maximum interrupted multipart uploads kept for resuming."""

SAVE_EVERY_BYTES = 4 * 1024**3
"""The progress of a larger upload is stored this often, so that it survives a restart."""

FAILURES_MAX = 3
"""Number of 500 errors after which an upload restarts. Ceph returns 500 for an unknown upload."""

_MD5 = re.compile("[0-9a-f]{32}")
_NO_TAGS_STATUSES = (400, 403, 405, 501)
"""Statuses meaning that tagging is unsupported or not permitted."""

Spans = Sequence[tuple[int, int]]
"""The byte range of each part of a multipart upload."""


@attrs.define
class _PendingUpload:
    """A multipart upload in progress."""

    label: str
    spans: Spans
    id: str
    etags: list[str] = attrs.field(factory=list)
    failures: int = 0
    """Number of 500 errors since the last successful part."""


@attrs.define(eq=False, repr=False)
class Uploader:
    target: RemoteBucketClient
    probes: TargetProber = attrs.Factory(lambda self: TargetProber(self.target), takes_self=True)
    workarounds: WorkaroundNegotiator = attrs.Factory(
        lambda self: WorkaroundNegotiator(self.target), takes_self=True
    )
    _body_bytes_max: int = PUT_BYTES_MAX
    """Request size limit, lowered when the target or a proxy rejects a body as too large."""

    _needs_even_parts: bool = False
    _pending_uploads: dict[str, _PendingUpload] = attrs.field(factory=dict)

    async def put(
        self, source: SourceBucketReader, original: SourceVersion, condition: Headers
    ) -> TargetResponse:
        """Upload a loaded version, conditionally if the target supports that.

        The original part sizes are used to preserve the ETag, or equal ones if they are rejected.
        """
        version = original.version
        headers = {**make_headers(version), LABEL: encode_label(original)}
        headers |= tag_header(tags_of(version))
        if key_kind(version):
            headers |= await self.probes.find_encryption_headers(original.key)
        if TAGS in headers and not await self.probes.check_tag_support(original.key):
            self.workarounds.omissions.add("tags")
        if list_unsendable_names(version.meta):
            self.workarounds.omissions.add("metadata with an invalid name")
        put_in_parts = partial(self._put_in_parts, source, original, headers, condition)
        even_spans = _split_evenly(version.size)
        spans = await _find_part_ranges(source, original)
        largest_bytes = max((stop - start for start, stop in spans), default=version.size)
        is_uneven = _has_uneven_parts(spans)
        if largest_bytes > self._body_bytes_max or (is_uneven and self._needs_even_parts):
            return await put_in_parts(even_spans)
        try:
            if spans:
                return await put_in_parts(spans)
            async with _read_range(source, original, 0, version.size) as body:
                put_object = partial(self.target.request, "PUT", original.key, body=body)
                response = await self.workarounds.send("put", put_object, {**headers, **condition})
                return _verify_etag(response, body)
        except StoreRefused as error:
            is_too_large = error.status == 413 or error.store_code == "EntityTooLarge"
            is_completion = error.request.method == "POST" and "uploadId" in error.request.query
            if is_too_large and largest_bytes > even_spans[0][1]:
                self._body_bytes_max = min(self._body_bytes_max, largest_bytes - 1)
            elif is_uneven and is_completion and error.status == 400 and not error.is_down:
                self._needs_even_parts = True
            else:
                raise
        return await put_in_parts(even_spans)

    async def _put_in_parts(
        self,
        source: SourceBucketReader,
        original: SourceVersion,
        headers: Headers,
        condition: Headers,
        spans: Spans,
    ) -> TargetResponse:
        key = original.key
        store = source.state_store if original.version.size > SAVE_EVERY_BYTES else None
        label = make_label(original)
        if store is not None and key not in self._pending_uploads:
            await self._load_upload(store, key, label, spans)
        upload = await self._begin_upload(key, label, spans, headers)
        try:
            for start, stop in spans[len(upload.etags) :]:
                number = len(upload.etags) + 1
                async with _read_range(source, original, start, stop) as part:
                    response = await self.target.put_part(key, upload.id, number, part)
                # Another task, such as a repair, may send the same upload.
                upload.etags[number - 1 : number] = [read_etag(_verify_etag(response, part))]
                del part
                upload.failures = 0
                await _save_upload_if_due(store, key, upload, number)
            body = _make_completion(upload.etags)
            complete_upload = partial(
                self.target.request, "POST", key, {"uploadId": upload.id}, body=body
            )
            response = await self.workarounds.send("complete", complete_upload, condition)
        except StoreRefused as error:
            upload.failures += error.status == 500
            is_final = (
                error.status < 500 and not error.is_down and error.store_code != "RequestTimeout"
            )
            if is_final or upload.failures >= FAILURES_MAX:
                await self.abort_pending_upload(key)
                await _clear_saved_upload(store, key)
            raise
        # Status 200 with only whitespace means that completion started, not that it finished.
        if b"CompleteMultipartUploadResult" not in response.body:
            raise DeliveryFailed("The target did not confirm completion of the multipart upload.")
        self._pending_uploads.pop(key, None)
        await _clear_saved_upload(store, key)
        return response

    async def _load_upload(
        self, store: MirrorStateStore, key: str, label: str, spans: Spans
    ) -> None:
        """Take over the upload of another process, or abort it if it has other content."""
        saved = await store.load_upload(key)
        if saved is None:
            return
        if saved.content == _identify_content(label, spans):
            await self._make_room()
            upload = _PendingUpload(label, spans, saved.id, saved.etags)
            self._pending_uploads.setdefault(key, upload)
        else:
            with suppress(DeliveryFailed):
                await self.target.abort_upload(key, saved.id)
            await _clear_saved_upload(store, key)

    async def _make_room(self) -> None:
        if len(self._pending_uploads) >= UNFINISHED_MAX:
            await self.abort_pending_upload(next(iter(self._pending_uploads)))

    async def _begin_upload(
        self, key: str, label: str, spans: Spans, headers: Headers
    ) -> _PendingUpload:
        """Start or resume the multipart upload of a version."""
        upload = self._pending_uploads.get(key)
        if upload is not None and (upload.label, upload.spans) == (label, spans):
            return upload
        await self.abort_pending_upload(key)
        await self._make_room()
        create_upload = partial(self.target.request, "POST", key, {"uploads": ""})
        upload_id = read_xml(await self.workarounds.send("begin", create_upload, headers)).findtext(
            "UploadId", ""
        )
        upload = self._pending_uploads[key] = _PendingUpload(label, spans, upload_id)
        return upload

    async def abort_pending_upload(self, key: str) -> None:
        """Abort the interrupted upload of a file, if there is one."""
        upload = self._pending_uploads.pop(key, None)
        if upload is not None:
            with suppress(DeliveryFailed):
                await self.target.abort_upload(key, upload.id)

    async def sync_tags(
        self, key: str, query: Mapping[str, str], tags: Mapping[str, str], *, writes: bool
    ) -> Literal["equal", "different", "lacking"]:
        """Compare the tags of the version selected by `query`, and update them if `writes`.

        "lacking" means that the tags are unsupported or not permitted.
        """
        response = await self._request_tags(key, query)
        target_tags = _parse_tags(response)
        if (target_tags or {}) == tags:
            return "equal"
        if target_tags is None:
            is_possible = False
        elif writes:
            is_possible = await self._write_tags(key, query, tags)
        else:
            # Backblaze B2 returns an empty tag set, but rejects writing tags.
            is_possible = bool(target_tags) or await self.probes.probe_tagging(key, tags)
        if not is_possible:
            self.workarounds.omissions.add(
                "tags" + (" (or the key may not read them)" if response.status == 403 else "")
            )
        return "different" if is_possible else "lacking"

    async def read_tags(self, key: str, query: Mapping[str, str]) -> dict[str, str] | None:
        """Return the tags of the version selected by `query`, or None if unavailable."""
        return _parse_tags(await self._request_tags(key, query))

    async def _request_tags(self, key: str, query: Mapping[str, str]) -> TargetResponse:
        return await self.target.request(
            "GET", key, {**query, "tagging": ""}, accept=(*_NO_TAGS_STATUSES, 404)
        )

    async def _write_tags(
        self, key: str, query: Mapping[str, str], tags: Mapping[str, str]
    ) -> bool:
        """Replace the tags of the version selected by `query`. Return False if rejected."""
        pairs = "".join(
            f"<Tag><Key>{escape(name)}</Key><Value>{escape(value)}</Value></Tag>"
            for name, value in tags.items()
        )
        document = f"<Tagging><TagSet>{pairs}</TagSet></Tagging>" if tags else ""
        send_tags = partial(
            self.target.request, "PUT" if tags else "DELETE", key, {**query, "tagging": ""}
        )
        response = await send_tags(body=make_payload(document.encode()), accept=_NO_TAGS_STATUSES)
        return response.status not in _NO_TAGS_STATUSES

    async def delete(self, key: str, condition: Headers) -> None:
        """Delete an object, conditionally if the target supports that."""
        await self.workarounds.send(
            "delete", partial(self.target.request, "DELETE", key), condition
        )


def _identify_content(label: str, spans: Spans) -> str:
    return blake2b(repr((label, list(spans))).encode(), digest_size=16).hexdigest()


def _make_completion(etags: Sequence[str]) -> ChecksummedPayload:
    parts_xml = "".join(
        f'<Part><PartNumber>{number}</PartNumber><ETag>"{escape(etag)}"</ETag></Part>'
        for number, etag in enumerate(etags, 1)
    )
    return make_payload(f"<CompleteMultipartUpload>{parts_xml}</CompleteMultipartUpload>".encode())


async def _save_upload_if_due(
    store: MirrorStateStore | None, key: str, upload: _PendingUpload, number: int
) -> None:
    """Store the progress up to a part, except the last: sending it shows that the upload exists."""
    start, stop = upload.spans[number - 1]
    is_due = start // SAVE_EVERY_BYTES < stop // SAVE_EVERY_BYTES and number < len(upload.spans)
    if store is not None and is_due:
        content = _identify_content(upload.label, upload.spans)
        with suppress(DynamoError):  # Only a restart would miss it.
            await store.save_upload(SavedUpload(key, content, upload.id, upload.etags[:number]))


async def _clear_saved_upload(store: MirrorStateStore | None, key: str) -> None:
    if store is not None:
        with suppress(DynamoError):  # The target rejects the next part of an upload that has ended.
            await store.clear_upload(key)


async def _find_part_ranges(source: SourceBucketReader, original: SourceVersion) -> Spans:
    """Return the part ranges that preserve a version's ETag, or none for a single PUT."""
    version = original.version
    if PARTS_META in version.meta:
        assert original.read_result is not None
        parts = await source.coordinator.contents.parts(original.read_result, version)
        ends = [*accumulate(part.size for part in parts)]
        return list(pairwise([0, *ends])) or _split_evenly(version.size)
    is_single_put = version.size <= BUFFERED_BYTES_MAX or _MD5.fullmatch(version.etag)
    return [] if is_single_put else _split_evenly(version.size)


def _parse_tags(response: TargetResponse) -> dict[str, str] | None:
    if response.status == 404:  # Some providers return 404 for an untagged object.
        return {}
    # Providers that ignore `?tagging` return the object itself.
    if response.status != 200 or b"<Tag" not in response.body[:200]:
        return None
    return {
        tag.findtext("Key", ""): tag.findtext("Value", "") for tag in read_xml(response).iter("Tag")
    }


def _split_evenly(size: int) -> Spans:
    return list(pairwise([*range(0, size or 1, piece_bytes(size)), size]))


def _has_uneven_parts(spans: Spans) -> bool:
    """Return True if part sizes differ, apart from a smaller last part. R2 rejects that."""
    sizes = [stop - start for start, stop in spans]
    return len(sizes) > 1 and (len(set(sizes[:-1])) > 1 or not 0 < sizes[-1] <= sizes[0])


def _verify_etag(response: TargetResponse, body: ChecksummedPayload) -> TargetResponse:
    """Raise `DeliveryFailed` if the returned ETag does not match the uploaded body's MD5."""
    etag = read_etag(response).lower()
    if etag != body.md5.hex() and _MD5.fullmatch(etag) and ENCRYPTION not in response.headers:
        raise DeliveryFailed("The ETag returned by the target does not match the uploaded data.")
    return response


def _read_range(
    source: SourceBucketReader, original: SourceVersion, start: int, stop: int
) -> AbstractAsyncContextManager[ChecksummedPayload]:
    pieces = partial(source.stream, original, start, stop)
    return read_payload(pieces, stop - start, source.coordinator.bodies.budget)
