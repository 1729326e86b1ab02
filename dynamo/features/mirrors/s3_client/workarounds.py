"""Detects S3 provider quirks, and works around them by changing request headers.

Providers report the same limitation with different errors, so an error only suggests workarounds.
The smallest combinations are tried first, and the successful one is cached.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from math import inf
from urllib.parse import quote, urlencode

import attrs

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.labels import LABEL, move_label_to_cache_control
from dynamo.features.mirrors.s3_client.remote_bucket import (
    Headers,
    RemoteBucketClient,
    read_etag,
    read_xml,
)
from dynamo.features.s3_client.header_encoding import META, encode_ascii

ENCRYPTION = b"x-amz-server-side-encryption"
TAGS = b"x-amz-tagging"
LOCKS = b"x-amz-bucket-object-lock-enabled"

ATTEMPTS_MAX = 8
"""Maximum attempts of one request with different workarounds."""

RETRY_S = 3600.0
"""Seconds until a cached workaround expires, since providers and permissions change."""

ENCRYPTION_CHECK_S = 60.0
"""Seconds until the target's default encryption is checked again."""

META_BYTES_MAX = 2048
"""Metadata size that all providers accept, including full header names."""

SendRequest = Callable[..., Awaitable[TargetResponse]]
"""A function that sends a prepared request with the given `headers`."""

_CONDITIONS = (b"if-match", b"if-none-match")
_HINTS = (b"cache-control", b"content-disposition", b"content-language", b"expires")
"""Headers that can be dropped without affecting the content. Backblaze B2 validates their
syntax."""


@attrs.frozen(eq=False)
class Workaround:
    """A change to request headers that avoids a provider quirk."""

    change: Callable[[Headers], Headers]
    may_help: Callable[[StoreRefused], bool]
    cache_s: float = 0.0
    """How long a successful workaround is cached, or 0 to apply it to one file only."""

    omission: str = ""
    """The metadata that this workaround drops, for reporting."""


def tag_header(tags: Mapping[str, str]) -> Headers:
    return {TAGS: urlencode(tags, quote_via=quote).encode()} if tags else {}


def _make_header_remover(*names: bytes) -> Callable[[Headers], Headers]:
    return lambda headers: {name: value for name, value in headers.items() if name not in names}


def _unquote_etag(headers: Headers) -> Headers:
    return {
        name: value.strip(b'"') if name == b"if-match" else value for name, value in headers.items()
    }


def _encode_as_ascii(headers: Headers) -> Headers:
    return {name: encode_ascii(name, value) for name, value in headers.items()}


def _request_encryption(headers: Headers) -> Headers:
    return {ENCRYPTION: b"AES256", **headers} if b"content-type" in headers else headers


def _shrink_metadata(headers: Headers) -> Headers:
    size = sum(len(name) + len(value) for name, value in headers.items() if name.startswith(META))
    return (
        move_label_to_cache_control(headers)
        if size > META_BYTES_MAX and LABEL in headers
        else headers
    )


def _is_unsupported(error: StoreRefused, pattern: str) -> bool:
    """Return True if the error suggests that a header matching `pattern` is unsupported."""
    if match := re.search(r"\b(x-amz|if)-[a-z-]+", error.store_message.lower()):
        return error.status in (400, 501) and bool(re.search(pattern, match[0]))
    return error.status == 501 or error.store_code in ("NotImplemented", "InvalidArgument")


def _omit_header_workaround(name: bytes) -> Workaround:
    def mentions_header(error: StoreRefused) -> bool:
        return error.status == 400 and name.decode() in error.store_message.lower()

    return Workaround(
        _make_header_remover(name), mentions_header, omission=f"the header {name.decode().title()}"
    )


_REQUEST_ENCRYPTION = Workaround(
    _request_encryption, lambda error: error.store_code == "AccessDenied", ENCRYPTION_CHECK_S
)
"""Many policies at AWS deny each upload that does not ask for encryption. The header overrides the
bucket's default, so it is sent only if that default is known to be no stronger."""

_WORKAROUNDS = (
    # Ceph does not strip the quotes from If-Match.
    Workaround(_unquote_etag, lambda error: error.status == 412, inf),
    Workaround(
        _make_header_remover(*_CONDITIONS),
        lambda error: error.status == 412 or _is_unsupported(error, "-match"),
        RETRY_S,
    ),
    Workaround(_shrink_metadata, lambda error: error.status in (400, 431)),
    # Not cached, so that non-ASCII values which the target accepts stay unencoded.
    Workaround(_encode_as_ascii, lambda error: error.status == 400 or error.is_signature_error),
    _REQUEST_ENCRYPTION,
    Workaround(
        _make_header_remover(TAGS), lambda error: _is_unsupported(error, "tagging"), RETRY_S, "tags"
    ),
    Workaround(
        _make_header_remover(TAGS),
        lambda error: error.store_code in ("AccessDenied", "InvalidTag", "BadRequest"),
        omission="tags",
    ),
    *map(_omit_header_workaround, _HINTS),
    Workaround(_make_header_remover(LOCKS), lambda error: error.status in (400, 403, 501)),
)
"""All workarounds, lossless ones first."""


@attrs.define(eq=False, repr=False)
class WorkaroundNegotiator:
    """Applies and caches the workarounds for one target bucket."""

    target: RemoteBucketClient
    omissions: set[str] = attrs.field(factory=set)
    """Kinds of metadata that were omitted from some copies."""

    _expires_at: dict[tuple[str, Workaround], float] = attrs.field(factory=dict)
    """Expiry time of each cached workaround, by operation."""

    async def send(
        self, operation: str, send_request: SendRequest, headers: Headers
    ) -> TargetResponse:
        """Send a request with as few workarounds as the target needs.

        They are cached per `operation`, since header support varies between operations. A 412 that
        propagates is a real precondition failure.
        """
        now = self.target.clock.seconds()
        cached_fixes = frozenset(
            fix for fix in _WORKAROUNDS if self._expires_at.get((operation, fix), 0) > now
        )
        candidates = [cached_fixes]
        header_variants = [_apply_workarounds(cached_fixes, headers)]
        errors: list[StoreRefused] = []
        while candidates and len(errors) < ATTEMPTS_MAX:
            fixes = candidates.pop(0)
            fixed_headers = _apply_workarounds(fixes, headers)
            try:
                response = await send_request(headers=fixed_headers)
            except StoreRefused as error:
                if error.status == 412 and not await self._is_precondition_met(
                    error.request.key, headers
                ):
                    raise
                errors.append(error)
                extensions = [fixes | {fix} for fix in await self._suggest(error, fixed_headers)]
                if not extensions and (error.is_down or error.status in (404, 409, 413, 500)):
                    raise
                for candidate in extensions:
                    if (variant := _apply_workarounds(candidate, headers)) not in header_variants:
                        header_variants.append(variant)
                        candidates.append(candidate)
            else:
                self._expires_at |= {
                    (operation, fix): now + fix.cache_s for fix in fixes - cached_fixes
                }
                self.omissions |= {
                    fix.omission for fix in fixes if fix.change(headers) != headers
                } - {""}
                return response
        raise _find_root_cause(errors)

    async def _suggest(self, error: StoreRefused, headers: Headers) -> list[Workaround]:
        """Return the workarounds that may help after this error, and can do no harm."""
        fixes = [fix for fix in _WORKAROUNDS if fix.may_help(error)]
        adds_encryption = _REQUEST_ENCRYPTION in fixes and _request_encryption(headers) != headers
        if adds_encryption and not await self._has_weak_default():
            fixes.remove(_REQUEST_ENCRYPTION)
        return fixes

    async def _has_weak_default(self) -> bool:
        """Return True if the target says that its bucket encrypts with SSE-S3, or not at all."""
        try:
            root = read_xml(await self.target.request("GET", query={"encryption": ""}))
        except StoreRefused as error:
            # A store that does not implement the request has no defaults.
            has_none = error.store_code == "ServerSideEncryptionConfigurationNotFoundError"
            return has_none or error.status == 501
        return {element.text for element in root.iter("SSEAlgorithm")} == {"AES256"}

    async def _is_precondition_met(self, key: str, headers: Mapping[bytes, bytes]) -> bool:
        """Return True if a precondition actually holds, although the target returned 412."""
        if not (key and headers.keys() & _CONDITIONS):
            return False
        head = await self.target.head(key)
        if b"if-match" not in headers:
            return head.status == 404
        expected_etag = headers[b"if-match"].decode("latin-1").removeprefix("W/").strip('"')
        return head.status != 404 and read_etag(head) == expected_etag


def _apply_workarounds(workarounds: frozenset[Workaround], headers: Headers) -> Headers:
    for workaround in _WORKAROUNDS:
        headers = workaround.change(headers) if workaround in workarounds else headers
    return headers


def _find_root_cause(errors: list[StoreRefused]) -> StoreRefused:
    """Return the likely root cause: the first error that is not about an optional header."""
    causes = (
        error
        for error in errors
        if error.status != 412
        and not error.is_signature_error
        and not _is_unsupported(error, "tagging|-match")
    )
    return next(causes, errors[-1])
