"""The webhooks defined in this node's configuration or in the replicated bucket table."""

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import attrs
import msgspec

from dynamo.config.schema import Webhook
from dynamo.errors import NoSuchBucket, NotReady
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import WEBHOOK_PREFIX


class StoredWebhook(msgspec.Struct, frozen=True, array_like=True):
    """A webhook as stored in the bucket table."""

    sealed: bytes
    """The `Webhook` as JSON, encrypted whole because its URL may contain a secret too."""

    bucket_id: bytes = b""
    """The only bucket that may use the webhook, or empty for all buckets."""


class AllowedWebhook(NamedTuple):
    """A webhook, and who may use it."""

    webhook: Webhook
    bucket_id: bytes = b""

    def is_allowed_for(self, bucket: Bucket) -> bool:
        return self.bucket_id in (b"", bucket.bucket_id)


_webhook_decoder = msgspec.msgpack.Decoder(StoredWebhook)


@attrs.define(eq=False, repr=False)
class WebhookRegistry:
    configured: Mapping[str, Webhook]
    """Webhooks from the node's configuration. They override stored ones of the same name."""

    buckets: BucketCoordinator
    sealing: SealingKeyring

    _entries: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _cache: dict[str, AllowedWebhook] | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        self.buckets.table.watch_entries(self._on_entry_changed)

    def _on_entry_changed(self, entry: Bucket) -> None:
        self._cache = None  # Another entry may be the key that decrypts a webhook.
        if entry.name.startswith(WEBHOOK_PREFIX):
            name = entry.name.removeprefix(WEBHOOK_PREFIX)
            self._entries.pop(name, None)
            if entry.exists:
                self._entries[name] = entry.properties.entry

    def all(self) -> Mapping[str, AllowedWebhook]:
        """Return the webhooks by name, without those that this node cannot decrypt."""
        if self._cache is None:
            self._cache = {
                name: webhook
                for name, content in self._entries.items()
                if (webhook := self._decrypt_webhook(name, content)) is not None
            }
            self._cache |= {
                name: AllowedWebhook(webhook) for name, webhook in self.configured.items()
            }
        return self._cache

    def list_allowed(self, bucket: Bucket) -> list[str]:
        """Return the names of the webhooks that a bucket may use, sorted."""
        return sorted(name for name, hook in self.all().items() if hook.is_allowed_for(bucket))

    def _decrypt_webhook(self, name: str, content: bytes) -> AllowedWebhook | None:
        with suppress(NotReady, msgspec.MsgspecError):
            stored_webhook = _webhook_decoder.decode(content)
            if (
                plaintext := self.sealing.unseal(WEBHOOK_PREFIX + name, stored_webhook.sealed)
            ) is not None:
                return AllowedWebhook(
                    msgspec.json.decode(plaintext, type=Webhook), stored_webhook.bucket_id
                )
        return None

    async def store(self, name: str, registration: AllowedWebhook) -> None:
        """Add or replace the named webhook. Raises `QuorumNotMet`."""
        plaintext = msgspec.json.encode(registration.webhook).decode()
        ciphertext = await self.sealing.seal(WEBHOOK_PREFIX + name, plaintext)
        content = msgspec.msgpack.encode(StoredWebhook(ciphertext, registration.bucket_id))
        await self.buckets.create_or_update(
            WEBHOOK_PREFIX + name, BucketProperties(entry=content), change=True
        )

    async def remove(self, name: str) -> None:
        """Delete a stored webhook if it exists. Raises `QuorumNotMet`."""
        with suppress(NoSuchBucket):
            await self.buckets.delete(WEBHOOK_PREFIX + name)
