"""Finds out if another store would keep a file as it is sent, before the file is sent.

Some stores answer 200, but store `/a` or `a//b` under another name, where it would replace the copy
of another file. Some ignore the wish to encrypt. A probe begins an upload in parts, whose answer
shows both, and aborts it. So it leaves no file behind.
"""

from __future__ import annotations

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
    RemoteBucket,
    make_payload,
    xml_in,
)
from dynamo.features.mirrors.s3_client.workarounds import ENCRYPTION, Workarounds, tag_header

_NEEDS_ENCRYPTION = "The file is encrypted, so the target must support SSE-S3."
_KMS_KEY = ENCRYPTION + b"-aws-kms-key-id"

_ALWAYS_ENCRYPT = (".r2.cloudflarestorage.com", ".storage.googleapis.com")
"""The hosts of stores that encrypt all files, as they document, but do not say so in answers."""

_ODDITIES = tuple(map(re.compile, ("^/", "//", r"\\", r"(^|/)\.(/|$)")))
"""The parts of names that stores with a tree of folders change or refuse."""

_PART_BYTES_MAX = 255
"""Length of the longest name in a folder of such stores."""

_NOT_PLAIN = re.compile(r"[^ -~]")


class _Probe(NamedTuple):
    """An upload that will be aborted."""

    id: str
    name: str
    """The name that the store would give the file."""

    headers: Headers


@attrs.define(eq=False)
class StoreProbes:
    """Probes one bucket, and remembers what its store can do."""

    target: RemoteBucket
    can_abort: bool = True
    """False if a probe has left its upload behind."""

    _kept: set[re.Pattern[str]] = attrs.field(factory=set)
    """The oddities that the store has kept."""

    _knows_tags: bool | None = None
    _encryption: Headers | None = None
    """The headers with which the store encrypts, None until they are known."""

    async def explain_name(self, key: str) -> str:
        """Return why the store can have no file of this name, or "" if it can."""
        if ".." in key.split("/"):
            return "The name has a `..` segment, which some stores resolve outside the bucket."
        if max(map(len, key.encode().split(b"/"))) > _PART_BYTES_MAX:
            try:
                await self.target.head(key)
            except StoreRefused as error:
                if error.status != 400 or error.is_down:
                    raise
                return "The target rejects this name, because a path segment is too long."
        if await self._is_taken_by_twin(key):
            return (
                "On the target, this name collides with a file whose name differs only in "
                "Unicode normalization. Rename one of them."
            )
        oddities = {each for each in _ODDITIES if each.search(key)}
        if oddities <= self._kept:
            return ""
        try:
            async with self._probe(key, {}) as probe:
                name = probe.name
        except StoreRefused as error:
            if error.status not in (400, 414) or error.is_down:
                raise
            return f"The target rejects this name. {error}"
        # XML cannot carry all characters.
        if _NOT_PLAIN.sub("", name) != _NOT_PLAIN.sub("", key):
            return (
                f"The target would store the file as {name!r}, which could overwrite another file."
            )
        self._kept |= oddities
        return ""

    async def _is_taken_by_twin(self, key: str) -> bool:
        """Return True if the name leads to a file with another spelling, as it does in R2."""
        twins = sorted({unicodedata.normalize(form, key) for form in ("NFC", "NFD")} - {key})
        if not twins or (await self.target.head(key)).status == 404:
            return False
        for twin in twins:
            if await self.target.is_listed(twin):
                return not await self.target.is_listed(key)
        return False

    @property
    def always_encrypts(self) -> bool:
        """True if the store encrypts every object without saying so in a header."""
        return f".{self.target.client.url.host}".endswith(_ALWAYS_ENCRYPT)

    async def find_encryption(self, key: str) -> Headers:
        """Return the headers with which the store encrypts. Raise `DeliveryFailed` if none do."""
        if self._encryption is not None:
            return self._encryption
        if self.always_encrypts:
            return {}
        why = "The target would not encrypt the copy."
        # The bucket's own default comes first. It may name a key, and a policy may demand that.
        for wish in ({}, {ENCRYPTION: b"AES256"}):
            try:
                self._encryption = await self._probe_encryption(key, wish)
            except StoreRefused as error:
                if error.status not in (400, 403, 500, 501) or error.is_down:
                    raise
                why = str(error)
            if self._encryption is not None:
                return self._encryption
        raise DeliveryFailed(f"{why} {_NEEDS_ENCRYPTION}")

    async def _probe_encryption(self, key: str, wish: Headers) -> Headers | None:
        """Return the headers that name the encryption of an upload, or None if it has none."""
        async with self._probe(key, wish) as probe:
            told = probe.headers
            if ENCRYPTION not in told:  # MinIO tells it only for a part.
                told = (await self.target.put_part(key, probe.id, 1, make_payload(b"?"))).headers
        named = {name: told[name] for name in (ENCRYPTION, _KMS_KEY) if name in told}
        return named if ENCRYPTION in named else None

    async def knows_tags(self, key: str) -> bool:
        """Return False for a store that has no tags at all. Garage drops them without a word."""
        if self._knows_tags is None:
            answer = await self.target.ask("GET", key, {"tagging": ""}, accept=range(400, 502))
            if answer.status not in (429, 500):
                self._knows_tags = answer.status not in (405, 501)
        return self._knows_tags is not False

    async def can_tag(self, key: str, tags: Mapping[str, str]) -> bool:
        """Return False if the store or the access key would leave a file without these tags."""
        workarounds = Workarounds(self.target)
        async with self._probe(key, tag_header(tags), workarounds):
            return not workarounds.omissions and await self.knows_tags(key)

    @asynccontextmanager
    async def _probe(
        self, key: str, headers: Headers, workarounds: Workarounds | None = None
    ) -> AsyncIterator[_Probe]:
        """Begin an upload, and abort it at the end."""
        ask = partial(self.target.ask, "POST", key, {"uploads": ""})
        headers = {b"content-type": b"binary/octet-stream", **headers}
        answer = await (workarounds or Workarounds(self.target)).send("begin", ask, headers)
        root = xml_in(answer)
        probe = _Probe(root.findtext("UploadId", ""), root.findtext("Key", key), answer.headers)
        try:
            yield probe
        finally:
            try:
                await self.target.abort_upload(key, probe.id)
            except DeliveryFailed:
                self.can_abort = False
