"""Tests, before uploading, whether the target would store a file faithfully.

Some providers silently normalize keys such as `/a` or `a//b`, overwriting another file, or ignore
encryption headers. A probe detects both by starting and aborting a multipart upload, which leaves
no object behind.
"""

import re
import unicodedata
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple

import attrs

from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.s3_client.errors import StoreRefused
from dynamo.features.mirrors.s3_client.remote_bucket import (
    Headers,
    RemoteBucketClient,
    make_payload,
    read_xml,
)
from dynamo.features.mirrors.s3_client.workarounds import (
    ENCRYPTION,
    ENCRYPTION_CHECK_S,
    WorkaroundNegotiator,
    tag_header,
)

_NEEDS_ENCRYPTION = "The file is encrypted, so the target must support SSE-S3."
_KMS_KEY = ENCRYPTION + b"-aws-kms-key-id"

_ALWAYS_ENCRYPT = (".r2.cloudflarestorage.com", ".storage.googleapis.com")
"""Providers that document encrypting all objects but send no encryption header."""

_UNUSUAL_PATTERNS = tuple(map(re.compile, ("^/", "//", r"\\", r"(^|/)\.(/|$)")))
"""Key patterns that filesystem-backed providers normalize or reject."""

_PART_BYTES_MAX = 255
"""Maximum path segment length on filesystem-backed providers."""

_NOT_PLAIN = re.compile(r"[^ -~]")


class _ProbeUpload(NamedTuple):
    id: str
    name: str
    """The key under which the target would store the file."""

    headers: Headers


@attrs.define(eq=False, repr=False)
class TargetProber:
    """Probes one target bucket, and caches the results."""

    target: RemoteBucketClient
    can_abort: bool = True
    """False if a test multipart upload could not be aborted."""

    _safe_patterns: set[re.Pattern[str]] = attrs.field(factory=set)
    """The unusual key patterns that the target is known to preserve."""

    _supports_tags: bool | None = None
    _encryption: Headers | None = None
    """The headers that enable encryption on the target, or None until probed."""

    _encryption_probed_at: float = 0.0

    async def find_name_problem(self, key: str) -> str:
        """Return why the target cannot store this key, or "" if it can."""
        if ".." in key.split("/"):
            return "The name has a `..` segment, which some stores resolve outside the bucket."
        if max(map(len, key.encode().split(b"/"))) > _PART_BYTES_MAX:
            try:
                await self.target.head(key)
            except StoreRefused as error:
                if error.status != 400 or error.is_down:
                    raise
                return "The target rejects this name, because a path segment is too long."
        if await self._has_unicode_collision(key):
            return (
                "On the target, this name collides with a file whose name differs only in "
                "Unicode normalization. Rename one of them."
            )
        patterns = {pattern for pattern in _UNUSUAL_PATTERNS if pattern.search(key)}
        if patterns <= self._safe_patterns:
            return ""
        try:
            async with self._probe_upload(key, {}) as probe:
                stored_key = probe.name
        except StoreRefused as error:
            if error.status not in (400, 414) or error.is_down:
                raise
            return f"The target rejects this name. {error}"
        # XML cannot carry all characters.
        if _NOT_PLAIN.sub("", stored_key) != _NOT_PLAIN.sub("", key):
            return (
                f"The target would store the file as {stored_key!r}, which could overwrite another "
                "file."
            )
        self._safe_patterns |= patterns
        return ""

    async def _has_unicode_collision(self, key: str) -> bool:
        """Return True if the key collides with another after Unicode normalization, as on R2."""
        variants = sorted({unicodedata.normalize(form, key) for form in ("NFC", "NFD")} - {key})
        if not variants or (await self.target.head(key)).status == 404:
            return False
        for variant in variants:
            if await self.target.is_listed(variant):
                return not await self.target.is_listed(key)
        return False

    @property
    def always_encrypts(self) -> bool:
        """True if the store encrypts every object without saying so in a header."""
        return f".{self.target.client.url.host}".endswith(_ALWAYS_ENCRYPT)

    async def find_encryption_headers(self, key: str) -> Headers:
        """Return the headers that enable encryption. Raise `DeliveryFailed` if it is
        unsupported."""
        now = self.target.clock.seconds()
        if self._encryption is not None and now < self._encryption_probed_at + ENCRYPTION_CHECK_S:
            return self._encryption
        if self.always_encrypts:
            return {}
        reason = "The target would not encrypt the copy."
        try:
            # A request for SSE-S3 would override a KMS key, so only an unencrypted upload allows
            # it.
            self._encryption = await self._probe_encryption(
                key, {}
            ) or await self._probe_encryption(key, {ENCRYPTION: b"AES256"})
        except StoreRefused as error:
            if error.status not in (400, 403, 500, 501) or error.is_down:
                raise
            self._encryption, reason = None, str(error)
        if self._encryption is None:
            raise DeliveryFailed(f"{reason} {_NEEDS_ENCRYPTION}")
        self._encryption_probed_at = now
        return self._encryption

    async def _probe_encryption(self, key: str, request_headers: Headers) -> Headers | None:
        """Return the encryption headers of a test upload, or None if it is unencrypted."""
        async with self._probe_upload(key, request_headers) as probe:
            headers = probe.headers
            if ENCRYPTION not in headers:  # MinIO reports encryption only for UploadPart.
                headers = (await self.target.put_part(key, probe.id, 1, make_payload(b"?"))).headers
        encryption = {name: headers[name] for name in (ENCRYPTION, _KMS_KEY) if name in headers}
        return encryption if ENCRYPTION in encryption else None

    async def check_tag_support(self, key: str) -> bool:
        """Return False if the target does not support tags. Garage drops them silently."""
        if self._supports_tags is None:
            response = await self.target.request(
                "GET", key, {"tagging": ""}, accept=range(400, 502)
            )
            if response.status not in (429, 500):
                self._supports_tags = response.status not in (405, 501)
        return self._supports_tags is not False

    async def probe_tagging(self, key: str, tags: Mapping[str, str]) -> bool:
        """Return True if the target supports these tags and the access key may set them."""
        workarounds = WorkaroundNegotiator(self.target)
        async with self._probe_upload(key, tag_header(tags), workarounds):
            return not workarounds.omissions and await self.check_tag_support(key)

    @asynccontextmanager
    async def _probe_upload(
        self, key: str, headers: Headers, workarounds: WorkaroundNegotiator | None = None
    ) -> AsyncIterator[_ProbeUpload]:
        """Start a multipart upload, and abort it on exit."""
        create_upload = partial(self.target.request, "POST", key, {"uploads": ""})
        headers = {b"content-type": b"binary/octet-stream", **headers}
        response = await (workarounds or WorkaroundNegotiator(self.target)).send(
            "begin", create_upload, headers
        )
        root = read_xml(response)
        probe = _ProbeUpload(
            root.findtext("UploadId", ""), root.findtext("Key", key), response.headers
        )
        try:
            yield probe
        finally:
            try:
                await self.target.abort_upload(key, probe.id)
            except DeliveryFailed:
                self.can_abort = False
