"""Manages the sealing keys: the cluster's master keys, replicated in the bucket table.

One is enough, but keys created concurrently are all kept, because each may already protect data.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import attrs

from dynamo.errors import BucketExists, NotReady
from dynamo.features.encryption.rules.sealing import (
    NONCE_BYTES,
    SEALING_KEY_BYTES,
    seal,
    unseal,
    unwrap,
    wrap,
)
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import SEALING
from dynamo.log import make_logger

ID_BYTES = 8

log = make_logger()


def describe_wrong_secret(node: str) -> str:
    return (
        f"{node} cannot decrypt the stored keys, because its cluster secret is wrong or missing. "
        "Restart it with the secret that the cluster had before."
    )


@attrs.define(eq=False, repr=False)
class SealingKeyring:
    buckets: BucketCoordinator
    cluster_secrets: Sequence[str | None]
    """The cluster secrets, current one first. None means no secret."""

    random_bytes: Callable[[int], bytes]
    """A cryptographically secure source, unlike the simulator's seeded generator."""

    former_secrets: Sequence[str] = ()
    """Retired cluster secrets, still tried when unwrapping a sealing key."""

    _unwrapped_keys: dict[bytes, bytes] = attrs.field(factory=dict)
    """Cache of unwrapped keys, by their wrapped form."""

    _wrapped_keys: dict[str, bytes] = attrs.field(factory=dict, init=False)
    """Wrapped keys by entry name."""

    def __attrs_post_init__(self) -> None:
        self.buckets.table.watch_entries(self._on_entry)

    @property
    def wrapped_keys(self) -> list[bytes]:
        """The stored sealing keys, each encrypted with a secret of the cluster."""
        return list(self._wrapped_keys.values())

    def _on_entry(self, entry: Bucket) -> None:
        if entry.name.startswith(SEALING):
            self._wrapped_keys[entry.name] = entry.properties.entry

    @property
    def is_locked(self) -> bool:
        """True if none of this node's secrets decrypts one of the stored sealing keys."""
        return any(self._find_key(wrapped) is None for wrapped in self._wrapped_keys.values())

    @property
    def needs_second_secret(self) -> bool:
        """True if this node would be locked after a restart with only its current secret."""
        secrets = [self._current_secret(), *self.former_secrets]
        return any(unwrap(wrapped, secrets) is None for wrapped in self._wrapped_keys.values())

    def require_unlocked(self) -> None:
        """Raise `NotReady` if `is_locked`."""
        for wrapped_key in self._wrapped_keys.values():
            self.unwrap(wrapped_key)

    async def ensure_key(self) -> bytes:
        """Return the active sealing key, creating it if needed. Raises `QuorumNotMet`."""
        if not self._wrapped_keys:
            content = BucketProperties(entry=self._wrap(self.random_bytes(SEALING_KEY_BYTES)))
            name = f"{SEALING}/{self.random_bytes(ID_BYTES).hex()}"
            await self.buckets.create_or_update(name, content, change=False)
            # This name sorts first, so concurrent creators agree on the active key.
            with suppress(BucketExists):
                await self.buckets.create_or_update(SEALING, content, change=False)
        return self.list_keys()[0]

    async def adopt(self, key: bytes) -> None:
        """Import another cluster's sealing key, for decryption only. Raises `QuorumNotMet`."""
        await self.ensure_key()
        if key not in self.list_keys():
            # This name sorts after those of the cluster's own keys, so it never becomes active.
            name = f"{SEALING}/restored-{self.random_bytes(ID_BYTES).hex()}"
            await self.buckets.create_or_update(
                name, BucketProperties(entry=self._wrap(key)), change=False
            )

    def list_keys(self) -> list[bytes]:
        """Return all sealing keys, active one first. Raise `NotReady` if any is unavailable."""
        keys = [self.unwrap(self._wrapped_keys[name]) for name in sorted(self._wrapped_keys)]
        if not keys:
            raise NotReady("This node has not received the cluster's encryption key yet.")
        return keys

    async def seal(self, label: str, text: str) -> bytes:
        """Encrypt `text`, with `label` as associated data. Raises `QuorumNotMet`."""
        return seal(await self.ensure_key(), label, text, self.random_bytes(NONCE_BYTES))

    def unseal(self, label: str, sealed: bytes) -> str | None:
        """Decrypt the result of `seal`, or return None if no key matches. Raises `NotReady`."""
        plaintexts = (unseal(key, label, sealed) for key in self.list_keys())
        return next((text for text in plaintexts if text is not None), None)

    async def rewrap(self) -> None:
        """Re-encrypt the sealing keys under the current cluster secret, if needed."""
        if self.is_locked:
            return  # The current secret may be wrong, and no key must come to depend on it.
        is_changed = False
        for name, key in self._iter_outdated():
            content = BucketProperties(entry=self._wrap(key))
            await self.buckets.create_or_update(name, content, change=True)
            is_changed = True
        if is_changed:
            log.info("The access keys are now encrypted under the current cluster secret")

    async def catch_up(self) -> None:
        """Fetch the result of a `rewrap` that this node has missed. Raises `QuorumNotMet`."""
        for name, _ in self._iter_outdated():
            await self.buckets.read_latest(name)

    def _iter_outdated(self) -> Iterator[tuple[str, bytes]]:
        """Yield the entry name and the key of each sealing key under an earlier secret."""
        for name, wrapped_key in sorted(self._wrapped_keys.items()):
            key_and_secret = unwrap(wrapped_key, [*self.cluster_secrets, *self.former_secrets])
            if key_and_secret is not None and key_and_secret[1] != self._current_secret():
                yield name, key_and_secret[0]

    def _wrap(self, key: bytes) -> bytes:
        return wrap(key, self._current_secret(), self.random_bytes(NONCE_BYTES))

    def unwrap(self, wrapped_key: bytes) -> bytes:
        """Decrypt a stored sealing key, or raise `NotReady`."""
        key = self._find_key(wrapped_key)
        if key is None:
            raise NotReady(describe_wrong_secret("This node"))
        return key

    def _find_key(self, wrapped_key: bytes) -> bytes | None:
        if wrapped_key not in self._unwrapped_keys:
            key_and_secret = unwrap(wrapped_key, [*self.cluster_secrets, *self.former_secrets])
            if key_and_secret is None:
                return None
            self._unwrapped_keys[wrapped_key] = key_and_secret[0]
        return self._unwrapped_keys[wrapped_key]

    def _current_secret(self) -> str | None:
        return self.cluster_secrets[0] if self.cluster_secrets else None
