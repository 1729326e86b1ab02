"""Sends signed, bandwidth-limited S3 requests to a mirror's target bucket."""

import base64
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Mapping
from contextlib import aclosing, asynccontextmanager, nullcontext, suppress
from typing import NamedTuple
from xml.etree.ElementTree import Element

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.api.limits import PARTS_MAX
from dynamo.features.deliveries.http_client.client import TargetClient
from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.remotes import RemoteRegistry
from dynamo.features.mirrors.rules.configuration import Remote
from dynamo.features.mirrors.s3_client.errors import FailedRequestInfo, StoreRefused
from dynamo.features.s3_client.listing import (
    ListingEntry,
    make_listing_query,
    make_start_query,
    parse_listing,
)
from dynamo.features.s3_client.requests import S3Request
from dynamo.features.s3_client.responses import is_error_document, unquote_etag
from dynamo.features.s3_client.signing import S3RequestSigner, guess_region
from dynamo.kernel.coordinator.bodies.uploads import BODY_BYTES_MAX, CHUNK_BYTES, LARGE_CHUNK_BYTES
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.text.xml_tree import parse_xml_tree

BUFFERED_BYTES_MAX = 8 * 1024 * 1024
"""Maximum body size buffered in memory. Larger bodies are read twice, once for checksums."""

RESPONSE_BYTES_MAX = 4 * 1024 * 1024

EMPTY_PAGES_MAX = 10_000
"""Maximum consecutive empty listing pages, which many delete markers can cause."""

COMPLETION_TIMEOUT_S = 1200.0
"""Timeout for CompleteMultipartUpload."""

RETRY_DELAYS_S = (0.2, 1.0, 5.0)
"""Retry delays for idempotent requests after status 500."""

_SLICES_PER_S = 10

Headers = Mapping[bytes, bytes]
PieceSource = Callable[[], AsyncGenerator[bytes]]


class ChecksummedPayload(NamedTuple):
    """A request body with its checksums."""

    size: int
    md5: bytes
    sha256: bytes
    data: bytes | PieceSource


def make_payload(data: bytes) -> ChecksummedPayload:
    md5 = hashlib.md5(data, usedforsecurity=False).digest()
    return ChecksummedPayload(len(data), md5, hashlib.sha256(data).digest(), data)


@asynccontextmanager
async def read_payload(
    pieces: PieceSource, size: int, memory: MemoryBudget
) -> AsyncIterator[ChecksummedPayload]:
    """Checksum the `size` bytes that `pieces()` yields, and provide them as a request body.

    The body is buffered only if twice its size fits the memory budget, as concatenation copies it.
    """
    reservation = memory.try_take_spare(2 * size) if size <= BUFFERED_BYTES_MAX else None
    with reservation or nullcontext():
        md5 = hashlib.md5(usedforsecurity=False)
        sha256 = hashlib.sha256()
        buffer = []
        async with aclosing(pieces()) as stream:
            async for piece in stream:
                md5.update(piece)
                sha256.update(piece)
                if reservation:
                    buffer.append(piece)
        data = b"".join(buffer) if reservation or not size else pieces
        buffer.clear()
        yield ChecksummedPayload(size, md5.digest(), sha256.digest(), data)


def piece_bytes(size: int) -> int:
    """Return the multipart part size for a file, a multiple of the chunk size.

    Members resume each other's uploads, so it must not change for a size that a release accepted.
    """
    chunk_bytes = CHUNK_BYTES if size <= BODY_BYTES_MAX else LARGE_CHUNK_BYTES
    return max(BUFFERED_BYTES_MAX, -(-size // (PARTS_MAX * chunk_bytes)) * chunk_bytes)


EMPTY_PAYLOAD = make_payload(b"")


@attrs.define(eq=False, repr=False)
class RemoteBucketClient:
    """An S3 client for one bucket on a remote."""

    client: TargetClient
    remote: Remote
    remotes: RemoteRegistry
    """Decrypts the secret key of `remote`."""
    name: str
    clock: IReactorTime
    wall_ms: Callable[[], int]
    prefix: str = ""
    """The mirrored key prefix. The access key may have no permissions outside it."""

    signer: S3RequestSigner = attrs.field(init=False)
    _free_at: float = 0.0
    """When the bandwidth limit next allows sending."""

    def __attrs_post_init__(self) -> None:
        url = self.client.url
        self.signer = S3RequestSigner(url, guess_region(url, self.remote.region), self.wall_ms)

    async def request(
        self,
        method: str,
        key: str = "",
        query: Mapping[str, str] = frozendict(),
        *,
        headers: Mapping[bytes, bytes] = frozendict(),
        body: ChecksummedPayload = EMPTY_PAYLOAD,
        accept: Container[int] = (),
        joins_parts: bool = False,
    ) -> TargetResponse:
        """Send a request for the object `key`, or for the bucket if `key` is empty.

        With `joins_parts`, it may take as long as the completion of a multipart upload.

        Raise `StoreRefused` for an error status not in `accept`, and `DeliveryFailed` on transport
        errors.
        """
        store_key = self.remotes.decrypt_key(self.remote)
        info = FailedRequestInfo(method, key, query, store_key.id, bool(store_key.session_token))
        # Buckets with default retention require Content-MD5 even for empty objects.
        if body.size or (method == "PUT" and key):
            headers = {**headers, b"content-md5": base64.b64encode(body.md5)}
        path = f"/{self.name}/{key}" if key else f"/{self.name}"
        request = S3Request(self.signer, store_key, method, path, query, headers, body.sha256)
        response = await self._send_repeatedly(request, info, body, accept, joins_parts=joins_parts)
        if request.is_decompressed(response.status, response.headers):
            stored = await self._send_request(request, body, accepts_compression=True)
            if stored.status < 300 and not request.is_decompressed(stored.status, stored.headers):
                response = stored
        if response.is_truncated:
            raise DeliveryFailed("The target's response is too large or truncated.")
        return response

    async def _send_repeatedly(
        self,
        request: S3Request,
        info: FailedRequestInfo,
        body: ChecksummedPayload,
        accept: Container[int],
        *,
        joins_parts: bool,
    ) -> TargetResponse:
        # A second PUT or DELETE of a file could add a second version.
        is_idempotent = request.method in ("GET", "HEAD") or "uploadId" in request.query
        delays_s = [*RETRY_DELAYS_S] if is_idempotent else []
        while True:
            response = await self._send_request(request, body, joins_parts=joins_parts)
            has_error = request.method != "GET" and is_error_document(response.body)
            if response.status < 300 and not has_error:
                return response
            refusal = StoreRefused(response, info)
            if request.correct(refusal.error):
                continue
            if refusal.status == 500 and delays_s:
                await deferLater(self.clock, delays_s.pop(0))  # type: ignore[arg-type]
            elif response.status in accept and not (
                refusal.is_down and response.status in (400, 403)
            ):
                return response
            else:
                raise refusal

    async def _send_request(
        self,
        request: S3Request,
        body: ChecksummedPayload,
        *,
        accepts_compression: bool = False,
        joins_parts: bool = False,
    ) -> TargetResponse:
        method = request.method.encode()
        target, fields = request.encode(accepts_compression=accepts_compression)
        pieces = self._throttle_body(body)
        is_unthrottled = not (self.remote.bytes_per_s and body.size)
        is_completion = joins_parts or (method == b"POST" and "uploadId" in request.query)
        try:
            return await self.client.request(
                method,
                target,
                fields,
                body.data if is_unthrottled and isinstance(body.data, bytes) else pieces,
                length=body.size,
                response_bytes_max=RESPONSE_BYTES_MAX,
                response_timeout_s=COMPLETION_TIMEOUT_S if is_completion else None,
            )
        finally:
            with suppress(RuntimeError):  # The connection is still reading it, and will close it.
                await pieces.aclose()

    async def _throttle_body(self, body: ChecksummedPayload) -> AsyncGenerator[bytes]:
        """Yield a body within the bandwidth limit shared by all requests of this mirror."""
        rate = self.remote.bytes_per_s
        pieces = _yield_once(body.data) if isinstance(body.data, bytes) else body.data()
        async with aclosing(pieces):
            async for piece in pieces:
                slice_bytes = rate // _SLICES_PER_S or body.size or 1
                for offset in range(0, len(piece), slice_bytes):
                    fragment = piece[offset : offset + slice_bytes]
                    now = self.clock.seconds()
                    if rate:
                        # Give credit for the time spent reading the file.
                        send_at = max(self._free_at, now - 1 / _SLICES_PER_S)
                        self._free_at = send_at + len(fragment) / rate
                    if self._free_at > now:
                        await deferLater(self.clock, self._free_at - now)  # type: ignore[arg-type]
                    yield fragment

    async def head(self, key: str, version_id: str = "") -> TargetResponse:
        query = {"versionId": version_id} if version_id else {}
        response = await self.request("HEAD", key, query, accept=(400, 403, 404))
        if response.status not in (400, 403):
            return response
        # HEAD errors have no body, so use a listing to reveal credential problems.
        is_listed = await self.is_listed(key)
        # Some providers return 403 instead of 404 to keys restricted to a prefix.
        if response.status == 403 and not (is_listed or version_id):
            return response._replace(status=404)
        raise StoreRefused(response, FailedRequestInfo("HEAD", key, query, self.remote.key_id))

    async def is_listed(self, key: str) -> bool:
        """Return True if exactly this key appears in the target's listing."""
        entries, _ = await self.list_page(key, ("", ""), with_versions=False)
        return any(entry.key == key for entry in entries)

    async def put_part(
        self, key: str, upload_id: str, number: int, body: ChecksummedPayload
    ) -> TargetResponse:
        query = {"partNumber": str(number), "uploadId": upload_id}
        return await self.request("PUT", key, query, body=body)

    async def abort_upload(self, key: str, upload_id: str) -> None:
        if upload_id:  # Without an upload id, this request could delete the object.
            await self.request("DELETE", key, {"uploadId": upload_id})

    async def list_page(
        self, prefix: str, after: tuple[str, str], *, with_versions: bool
    ) -> tuple[list[ListingEntry], bool]:
        """Return the entries after a (key, version id), and whether more follow. Skip empty
        pages."""
        query = make_listing_query(prefix, with_versions=with_versions)
        start = make_start_query(*after, with_versions=with_versions)
        for _ in range(EMPTY_PAGES_MAX):
            root = read_xml(await self.request("GET", query=query | start))
            if not root.tag.startswith("List"):
                raise _not_s3_error()
            entries, next_start = parse_listing(root, with_versions=with_versions)
            # Some providers include the start key in the listing.
            new_entries = [entry for entry in entries if after[1] or entry.key > after[0]]
            if new_entries or next_start is None:
                return new_entries, next_start is not None
            if next_start == start:
                break
            start = next_start
        raise DeliveryFailed("The target's listing does not terminate.")


def read_etag(response: TargetResponse) -> str:
    return unquote_etag(response.headers.get(b"etag", b"").decode("latin-1"))


def read_xml(response: TargetResponse) -> Element:
    """Parse an XML response. Raise `StoreRefused` for an error document, even with status 200."""
    try:
        root = parse_xml_tree(response.body.lstrip())
    except ValueError:
        raise _not_s3_error() from None
    if root.tag == "Error":
        raise StoreRefused(response)
    return root


async def _yield_once(data: bytes) -> AsyncGenerator[bytes]:
    yield data


def _not_s3_error() -> DeliveryFailed:
    reason = "The response is not from an S3 API. Check the port in the URL."
    return DeliveryFailed(reason, is_down=True)
