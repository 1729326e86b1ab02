"""Finds out if another store would keep a file as it is sent, before the file is sent.

Some stores answer 200, but store `/a` or `a//b` under another name, where it would replace the copy
of another file. Some ignore the wish to encrypt. A probe begins an upload in parts, whose answer
shows both, and aborts it. So it leaves nothing behind.
"""

from __future__ import annotations

import re
from contextlib import suppress

import attrs

from dynamo.delivery.copying.remote_bucket import Headers, RemoteBucket, StoreRefused, xml_in
from dynamo.delivery.targets import DeliveryFailed

ENCRYPTION = b"x-amz-server-side-encryption"

_NEEDS_ENCRYPTION = "The file is encrypted, so that store has to offer SSE-S3."

_ODDITIES = tuple(map(re.compile, ("^/", "//", r"\\", r"(^|/)\.(/|$)")))
"""The parts of names that stores with a tree of folders change or refuse."""

_PART_BYTES_MAX = 255
"""Length of the longest name in a folder of such stores."""

_NOT_PLAIN = re.compile(r"[^ -~]")


@attrs.define(eq=False)
class StoreProber:
    """Probes one bucket, and remembers what its store can do."""

    target: RemoteBucket
    _kept: set[re.Pattern[str]] = attrs.field(factory=set)
    """The oddities that the store has kept."""

    _encrypts: bool = False

    async def explain_name(self, key: str) -> str:
        """Return why the store can have no file of this name, or "" if it can."""
        if ".." in key.split("/"):
            return "The name has a part `..`, by which some stores would leave the bucket."
        if max(map(len, key.encode().split(b"/"))) > _PART_BYTES_MAX:
            head = await self.target.ask("HEAD", key, accept=(400, 404))
            if head.status == 400:
                return "The other store does not take a name with such a long part."
        oddities = {each for each in _ODDITIES if each.search(key)}
        if oddities <= self._kept:
            return ""
        try:
            name, _ = await self._probe(key, {})
        except StoreRefused as error:
            if error.status not in (400, 414) or error.is_down:
                raise
            return f"The other store does not take this name. {error}"
        # XML cannot carry all characters.
        if _NOT_PLAIN.sub("", name) != _NOT_PLAIN.sub("", key):
            return f"The other store would call the file {name!r}, which may be another file."
        self._kept |= oddities
        return ""

    async def require_encryption(self, key: str) -> None:
        """Raise `DeliveryFailed` unless the store would encrypt the file `key`."""
        if self._encrypts:
            return
        try:
            _, headers = await self._probe(key, {ENCRYPTION: b"AES256"})
        except StoreRefused as error:
            if error.status not in (400, 500, 501) or error.is_down:
                raise
            raise DeliveryFailed(f"{error} {_NEEDS_ENCRYPTION}") from None
        if ENCRYPTION not in headers:
            raise DeliveryFailed(f"The other store would not encrypt the copy. {_NEEDS_ENCRYPTION}")
        self._encrypts = True

    async def _probe(self, key: str, headers: Headers) -> tuple[str, Headers]:
        """Return the name that the store would give a file, and the headers of its answer."""
        answer = await self.target.ask("POST", key, {"uploads": ""}, headers=headers)
        root = xml_in(answer)
        with suppress(DeliveryFailed):
            await self.target.ask("DELETE", key, {"uploadId": root.findtext("UploadId", "")})
        return root.findtext("Key", key), answer.headers
