"""The webhooks that an operator has allowed: in this node's settings, or for the whole cluster.

The latter are entries of the table of buckets, which all members replicate.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import attrs
import msgspec

from dynamo.config.schema import Webhook
from dynamo.errors import NoSuchBucket, NotReady
from dynamo.features.encryption.sealing_keys import SealingKeys
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import WEBHOOK_MARK
from dynamo.kernel.wire.protocol import TWIN_TRIES


class StoredWebhook(msgspec.Struct, frozen=True, array_like=True):
    """The content of a webhook's entry."""

    sealed: bytes
    """The `Webhook` in JSON, encrypted. Its URL may have a password too."""

    bucket_id: bytes = b""
    """The only bucket that may use it. Empty if all may."""


class AllowedWebhook(NamedTuple):
    """A webhook, and who may use it."""

    webhook: Webhook
    bucket_id: bytes = b""

    def is_for(self, bucket: Bucket) -> bool:
        """Return True if this bucket may send its events there."""
        return self.bucket_id in (b"", bucket.bucket_id)


_stored = msgspec.msgpack.Decoder(StoredWebhook)


@attrs.define(eq=False)
class WebhookRegistry:
    """The part of a node that stores and finds webhooks."""

    configured: Mapping[str, Webhook]
    """The webhooks in this node's settings. They come before stored ones of the same name."""

    buckets: BucketCoordinator
    sealing: SealingKeys

    _entries: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _all: dict[str, AllowedWebhook] | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        self.buckets.table.watch_entries(self._note_entry)

    def _note_entry(self, entry: Bucket) -> None:
        self._all = None  # Another entry may be the key that decrypts a webhook.
        if entry.name.startswith(WEBHOOK_MARK):
            name = entry.name.removeprefix(WEBHOOK_MARK)
            self._entries.pop(name, None)
            if entry.is_there:
                self._entries[name] = entry.properties.entry

    def all(self) -> Mapping[str, AllowedWebhook]:
        """Return the webhooks by name, without those that this node cannot decrypt."""
        if self._all is None:
            opened = {name: self._open(name, content) for name, content in self._entries.items()}
            self._all = {name: each for name, each in opened.items() if each is not None}
            self._all |= {name: AllowedWebhook(each) for name, each in self.configured.items()}
        return self._all

    def is_allowed(self, name: str, bucket: Bucket) -> bool:
        """Return True if a webhook exists, and this bucket may use it."""
        found = self.all().get(name)
        return found is not None and found.is_for(bucket)

    def _open(self, name: str, content: bytes) -> AllowedWebhook | None:
        with suppress(NotReady, msgspec.MsgspecError):
            stored = _stored.decode(content)
            if (text := self.sealing.unseal(WEBHOOK_MARK + name, stored.sealed)) is not None:
                return AllowedWebhook(msgspec.json.decode(text, type=Webhook), stored.bucket_id)
        return None

    async def store(self, name: str, allowed: AllowedWebhook) -> None:
        """Add a webhook, or replace the one with this name. Raises `NotOffered`, `QuorumNotMet`."""
        self.buckets.require_version(TWIN_TRIES, "Stored webhooks need release 0.4")
        text = msgspec.json.encode(allowed.webhook).decode()
        sealed = await self.sealing.seal(WEBHOOK_MARK + name, text)
        content = msgspec.msgpack.encode(StoredWebhook(sealed, allowed.bucket_id))
        await self.buckets.make(WEBHOOK_MARK + name, BucketProperties(entry=content), change=True)

    async def remove(self, name: str) -> None:
        """Forget a stored webhook, if there is one with this name. Raises `QuorumNotMet`."""
        with suppress(NoSuchBucket):
            await self.buckets.delete(WEBHOOK_MARK + name)
