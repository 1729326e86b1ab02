"""Sends signed requests to the source. It can send only GET and HEAD."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from threading import Lock
from typing import Literal
from urllib.parse import quote, urlencode
from xml.etree.ElementTree import Element

from dynamo.bounds import backoff
from dynamo.client.failure import EXIT_DENIED, EXIT_FAILURE, EXIT_TEMPFAIL, Failure
from dynamo.client.login import Login
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import Timing
from dynamo.client.transport import ConnectionPools, StreamedResponse
from dynamo.features.access.rules.signature_v4 import SignedRequestParts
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

_EMPTY_HASH = hashlib.sha256().hexdigest().encode()


class SourceError(Exception):
    """The source has refused a request, or has not answered it properly (`status` 0)."""

    def __init__(self, message: str, status: int = 0, store_code: str = "") -> None:
        super().__init__(escape_control_chars(message))
        self.status = status
        self.store_code = store_code
        self.region = ""
        self.date = ""

    @property
    def is_temporary(self) -> bool:
        return self.status in (0, 408, 429) or (self.status >= 500 and self.status != 501)

    @property
    def is_absence(self) -> bool:
        """True if the store itself says that a file or version does not exist."""
        return self.status == 404 and self.store_code in ("NoSuchKey", "NoSuchVersion")

    def to_failure(self, advice: str = "") -> Failure:
        status = EXIT_DENIED if self.status in (401, 403) else EXIT_FAILURE
        message = f"{self} {advice}".strip()
        return Failure(message, EXIT_TEMPFAIL if self.is_temporary else status, ends_all=True)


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
        self.headers = dict[str, str]()
        for name, raw_value in response.headers.raw_items():
            value = raw_value
            with suppress(UnicodeError):
                value = raw_value.encode("latin-1").decode()
            name = name.lower()
            self.headers[name] = f"{self.headers[name]},{value}" if name in self.headers else value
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
        """Send a request, and repeat it after a temporary error. Raises `SourceError`."""
        attempt = 0
        while True:
            try:
                return self._send(method, quote(path), query or {}, headers or {}, timeout_s)
            except SourceError as error:
                attempt += 1
                is_adapted = self._signer.adapt_to_error(error)
                if attempt == ATTEMPTS or not (is_adapted or error.is_temporary):
                    raise
                if not is_adapted:
                    self.timing.sleep(backoff(attempt - 1, PAUSE_S))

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
        response = self.open("HEAD", path, query, headers)
        response.read_all()
        return response.headers

    def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        timeout_s: float,
    ) -> SourceResponse:
        encoded_query = urlencode(query, quote_via=quote)
        fields = {name.encode(): value.encode() for name, value in headers.items()}
        fields[b"x-amz-content-sha256"] = _EMPTY_HASH
        parts = SignedRequestParts(method.encode(), path.encode(), encoded_query.encode(), fields)
        signed = {
            n.decode(): v.decode("latin-1") for n, v in self._signer.sign(parts, self.key).items()
        }
        signed["host"] = self.url.authority
        target = f"{path}?{encoded_query}" if query else path
        try:
            raw_response = self._pools.send(
                self.url.origin, method, target, signed, None, timeout_s
            )
        except NetworkError as error:
            if error.is_untrusted:
                raise Failure(
                    f"The certificate of {self.url.origin} is not trusted, or has another name. "
                    "Give its authority with --source-ca FILE.",
                    ends_all=True,
                ) from None
            raise SourceError(
                f"The source {self.url.origin} is not responding ({error})."
            ) from None
        response = SourceResponse(raw_response, self._limit)
        if response.status not in (200, 206):
            raise _read_error(response)
        return response


def _read_error(response: SourceResponse) -> SourceError:
    body = response.read_all(ERROR_BYTES_MAX).decode(errors="replace")

    def find_text(name: str) -> str:
        match = re.search(f'<{name}>([^<]*)<|"{name}": ?"([^"]*)"', body)
        return (match[1] or match[2] or "")[:300] if match else ""

    code = find_text("Code") or response.headers.get("x-minio-error-code", "")
    message = f"The source returned {response.status} {code}".strip()
    detail = find_text("Message").rstrip(".")
    error = SourceError(f"{message}: {detail}." if detail else f"{message}.", response.status, code)
    error.region = find_text("Region") or response.headers.get("x-amz-bucket-region", "")
    error.date = response.headers.get("date", "")
    return error
