"""Sends the requests of the S3 client to the source. It can send only GET and HEAD."""

from collections.abc import Iterator, Mapping
from contextlib import closing
from threading import Lock
from typing import Literal
from xml.etree.ElementTree import Element

from dynamo.client.failure import EXIT_DENIED, EXIT_FAILURE, EXIT_TEMPFAIL, Failure
from dynamo.client.login import Login
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import Timing
from dynamo.client.transport import ConnectionPools, StreamedResponse
from dynamo.common.bounds import backoff
from dynamo.features.s3_client.requests import S3Request
from dynamo.features.s3_client.responses import KEY_CODES, TOKEN_CODES, ErrorResponse
from dynamo.features.s3_client.signing import S3RequestSigner, guess_region
from dynamo.text.keys import StoreKey
from dynamo.text.phrases import escape_control_chars
from dynamo.text.urls import TargetUrl
from dynamo.text.xml_tree import parse_xml_tree

ATTEMPTS = 5
PAUSE_S = 0.25
RESPONSE_TIMEOUT_S = 60.0

DOCUMENT_BYTES_MAX = 64 * 1024 * 1024
ERROR_BYTES_MAX = 64 * 1024
PIECE_BYTES = 1024 * 1024
LIMITED_PIECE_BYTES = 32 * 1024
"""Under a rate limit, small pieces keep each connection from falling silent."""

_TEMPORARY_CODES = ("RequestTimeout", "RequestTimeTooSkewed", "KMS.ThrottlingException")
"""These come with status 400 or 403."""

_RETRY_ADVICE = "Check that the source is available at this URL, and run the command again."


class SourceError(Exception):
    """The source has refused a request, or has not answered it properly (`status` 0)."""

    def __init__(self, message: str, status: int = 0, code: str = "") -> None:
        super().__init__(escape_control_chars(message))
        self.status = status
        self.code = code

    @property
    def is_temporary(self) -> bool:
        is_server_error = self.status >= 500 and self.status != 501
        return is_server_error or self.status in (0, 408, 429) or self.code in _TEMPORARY_CODES

    @property
    def is_absence(self) -> bool:
        """True if the store itself says that a file or version does not exist."""
        return self.status == 404 and self.code in ("NoSuchKey", "NoSuchVersion")

    @property
    def is_archived(self) -> bool:
        return self.code == "InvalidObjectState"

    @property
    def is_denial(self) -> bool:
        return self.status in (401, 403) and not (self.is_archived or self.is_temporary)

    def to_failure(self, advice: str = "") -> Failure:
        """Return a failure that ends the run. `advice` is for an error that is not temporary."""
        if self.is_temporary:
            return Failure(t"{self} {_RETRY_ADVICE}", EXIT_TEMPFAIL, ends_all=True)
        status = EXIT_DENIED if self.is_denial else EXIT_FAILURE
        return Failure(f"{self} {advice}".strip(), status, ends_all=True)


class RateLimit:
    """Paces the threads that read from the source. A rate of 0 is no limit."""

    def __init__(self, timing: Timing, bytes_per_s: float) -> None:
        self.piece_bytes = LIMITED_PIECE_BYTES if bytes_per_s else PIECE_BYTES
        self._timing = timing
        self._bytes_per_s = bytes_per_s
        self._free_at = timing.now()
        self._lock = Lock()

    def spend(self, size: int) -> None:
        if self._bytes_per_s:
            with self._lock:
                now = self._timing.now()
                self._free_at = max(self._free_at, now) + size / self._bytes_per_s
                pause_s = self._free_at - now
            self._timing.sleep(pause_s)


class SourceResponse:
    """A successful response with an unread body."""

    def __init__(self, response: StreamedResponse, limit: RateLimit) -> None:
        self.status = response.status
        self.raw_headers = dict[bytes, bytes]()
        for text_name, text in response.headers.raw_items():
            name = text_name.lower().encode("latin-1")
            value = text.encode("latin-1")
            earlier = self.raw_headers.get(name)
            self.raw_headers[name] = value if earlier is None else b"%b,%b" % (earlier, value)
        self.headers = {_decode(name): _decode(value) for name, value in self.raw_headers.items()}
        self._response = response
        self._limit = limit

    def read(self, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end. Raises `SourceError`."""
        try:
            data = self._response.read(size)
        except NetworkError as error:
            raise SourceError(f"The source broke off its response ({error}).") from None
        self._limit.spend(len(data))
        return data

    def pieces(self) -> Iterator[bytes]:
        with closing(self):
            while piece := self.read(self._limit.piece_bytes):
                yield piece

    def read_all(self, limit_bytes: int = DOCUMENT_BYTES_MAX) -> bytes:
        pieces = []
        size = 0
        for piece in self.pieces():
            pieces.append(piece)
            size += len(piece)
            if size > limit_bytes:
                self.close()
                raise SourceError(f"The source sent more than {limit_bytes} bytes.")
        return b"".join(pieces)

    def close(self) -> None:
        self._response.close()


class SourceClient:
    """Threads may share it."""

    def __init__(
        self, url: TargetUrl, key: StoreKey, region: str, ca: str, timing: Timing, limit: RateLimit
    ) -> None:
        self.url = url
        self.key = key
        self.timing = timing
        self._limit = limit
        self._pools = ConnectionPools(Login(ca=ca), "", "")
        region = guess_region(url, region)
        self._signer = S3RequestSigner(url, region, lambda: int(timing.wall() * 1000))

    def close(self) -> None:
        self._pools.close()

    def open(
        self,
        method: Literal["GET", "HEAD"],
        path: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = RESPONSE_TIMEOUT_S,
    ) -> SourceResponse:
        """Send a request, and repeat it after a temporary error.

        Raises `SourceError`, or `Failure` if no other request could succeed either.
        """
        fields = {name.encode(): value.encode() for name, value in (headers or {}).items()}
        request = S3Request(self._signer, self.key, method, path, query or {}, fields)
        for attempt in range(1, ATTEMPTS):
            try:
                return self._exchange(request, timeout_s)
            except SourceError as error:
                if not error.is_temporary:
                    raise
            self.timing.sleep(backoff(attempt - 1, PAUSE_S))
        return self._exchange(request, timeout_s)

    def get(self, path: str, query: Mapping[str, str] | None = None) -> bytes:
        return self.open("GET", path, query).read_all()

    def get_xml(self, path: str, query: Mapping[str, str] | None = None) -> Element:
        try:
            return parse_xml_tree(self.get(path, query))
        except ValueError as error:
            raise SourceError(f"The source's response {error}.", 200) from None

    def head(
        self, path: str, query: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> dict[str, str]:
        try:
            response = self.open("HEAD", path, query, headers)
        except SourceError as error:
            if error.status in (400, 401, 403) and not error.code:
                # Only a body tells an expired token from an error of this file.
                self.open("GET", path, query).close()
            raise
        response.read_all()
        return response.headers

    def _exchange(self, request: S3Request, timeout_s: float) -> SourceResponse:
        while (response := self._send(request, timeout_s)).status not in (200, 206):
            body = response.read(ERROR_BYTES_MAX)
            response.close()
            error = ErrorResponse.parse(response.status, response.raw_headers, body)
            if not request.correct(error):
                raise _explain_error(error, response.status)
        if request.is_decompressed(response.status, response.raw_headers):
            return self._prefer_stored_bytes(request, response, timeout_s)
        return response

    def _prefer_stored_bytes(
        self, request: S3Request, first: SourceResponse, timeout_s: float
    ) -> SourceResponse:
        unwanted = first
        try:
            second = self._send(request, timeout_s, accepts_compression=True)
            if second.status not in (200, 206):
                second.close()
                raise SourceError(f"The source returned {second.status} for the stored bytes.")
            if not request.is_decompressed(second.status, second.raw_headers):
                return second
            unwanted = second
            return first
        finally:
            unwanted.close()

    def _send(
        self, request: S3Request, timeout_s: float, *, accepts_compression: bool = False
    ) -> SourceResponse:
        target, fields = request.encode(accepts_compression=accepts_compression)
        headers = {name.decode(): value.decode("latin-1") for name, value in fields.items()}
        headers["host"] = self.url.authority
        try:
            raw_response = self._pools.send(
                self.url.origin, request.method, target.decode(), headers, None, timeout_s
            )
        except NetworkError as error:
            if error.is_untrusted:
                raise Failure(
                    t"The certificate of {self.url.origin} is not trusted, or has another name. "
                    t"Give its authority with --source-ca FILE.",
                    ends_all=True,
                ) from None
            raise SourceError(
                f"The source {self.url.origin} is not responding ({error})."
            ) from None
        return SourceResponse(raw_response, self._limit)


def _explain_error(error: ErrorResponse, status: int) -> SourceError | Failure:
    message = error.describe("The source", status)
    if error.code in KEY_CODES:
        subject = "session token has expired, or" if error.code in TOKEN_CODES else "key"
        return Failure(
            t"{message:lines} The source's {subject} is not valid. Put a valid key into "
            t"AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if it is temporary, AWS_SESSION_TOKEN. "
            t"Then run the command again.",
            EXIT_DENIED,
            ends_all=True,
        )
    if error.is_redirect:
        message += f" {error.explain_redirect()}"
    elif error.code == "InvalidObjectState":
        message += " It is archived. Restore it in the source, and run the command again."
    return SourceError(message, 429 if error.is_over_cap else status, error.code)


def _decode(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeError:
        return value.decode("latin-1")
