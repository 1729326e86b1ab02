"""The random keys of the cluster, under which all members encrypt secrets.

A cluster needs only one of them. If two nodes make one at the same moment, both stay, because
something may be encrypted under either. They are entries of the table of buckets, so every member
has them. `dynamo.features.encryption.rules.sealing` explains how they are stored.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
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
from dynamo.kernel.model.bucket import ENTRY_MARK, Bucket, BucketProperties
from dynamo.log import make_logger

SEALING = ENTRY_MARK + "sealing"
"""Begins the names of sealing keys. Each has an entry of its own, so if two nodes make one at the
same time, both are kept. Earlier releases know only one key, which has just this name. So the first
key is stored under this name too."""

ID_BYTES = 8
"""Length of the random id in the name of a key's entry."""

log = make_logger()


@attrs.define(eq=False)
class SealingKeys:
    """The sealing keys of the cluster, as one node knows them."""

    buckets: BucketCoordinator
    cluster_secrets: Sequence[str | None]
    """The cluster's secrets, the present one first. None stands for no secret."""

    random_bytes: Callable[[int], bytes]
    """Returns random bytes of the operating system. Those of a simulation could be guessed."""

    former_secrets: Sequence[str] = ()
    """The secrets that the cluster has given up. A key under one of them is still not lost."""

    _known: dict[bytes, bytes] = attrs.field(factory=dict)
    """The keys as they are used, by the form in which they are stored."""

    _stored: dict[str, bytes] = attrs.field(factory=dict, init=False)
    """The keys as they are stored, by the names of their entries."""

    def __attrs_post_init__(self) -> None:
        self.buckets.table.watch_entries(self._note_entry)

    def _note_entry(self, entry: Bucket) -> None:
        if entry.name.startswith(SEALING):
            self._stored[entry.name] = entry.properties.entry

    async def make(self) -> bytes:
        """Return the key to encrypt with. If the cluster has none yet, make it.

        Raises `QuorumNotMet`.
        """
        if not self._stored:
            content = BucketProperties(entry=self._wrap(self.random_bytes(SEALING_KEY_BYTES)))
            name = f"{SEALING}/{self.random_bytes(ID_BYTES).hex()}"
            await self.buckets.make(name, content, change=False)
            # During an upgrade, nodes of the release before look for the key only here.
            with suppress(BucketExists):
                await self.buckets.make(SEALING, content, change=False)
        return self.all()[0]

    async def adopt(self, key: bytes) -> None:
        """Add a key of another cluster, which then opens what that has encrypted.

        The cluster goes on to encrypt with a key of its own. Raises `QuorumNotMet`.
        """
        await self.make()
        if key not in self.all():
            name = f"{SEALING}/{self.random_bytes(ID_BYTES).hex()}"
            await self.buckets.make(name, BucketProperties(entry=self._wrap(key)), change=False)

    def all(self) -> list[bytes]:
        """Return all keys, the one to encrypt with first.

        Raise `NotReady` if there is none, or if this node cannot decrypt one.
        """
        found = [self.unwrap(self._stored[name]) for name in sorted(self._stored)]
        if not found:
            raise NotReady("This node has not received the cluster's encryption key yet.")
        return found

    async def seal(self, label: str, text: str) -> bytes:
        """Return a text encrypted. It opens only with the same `label`. Raises `QuorumNotMet`."""
        return seal(await self.make(), label, text, self.random_bytes(NONCE_BYTES))

    def unseal(self, label: str, sealed: bytes) -> str | None:
        """Return a sealed text, or None if no key opens it. Raises `NotReady` as `all` does."""
        tried = (unseal(key, label, sealed) for key in self.all())
        return next((text for text in tried if text is not None), None)

    async def rewrap(self) -> None:
        """Encrypt the keys under the cluster's present secret, if an older one was used."""
        is_changed = False
        for name, stored in sorted(self._stored.items()):
            found = unwrap(stored, [*self.cluster_secrets, *self.former_secrets])
            if found is not None and found[1] != self._present_secret():
                content = BucketProperties(entry=self._wrap(found[0]))
                await self.buckets.make(name, content, change=True)
                is_changed = True
        if is_changed:
            log.info("The access keys are now encrypted under the current cluster secret")

    def _wrap(self, key: bytes) -> bytes:
        return wrap(key, self._present_secret(), self.random_bytes(NONCE_BYTES))

    def unwrap(self, stored: bytes) -> bytes:
        """Return the key in an entry. Raise `NotReady` if this node cannot decrypt it."""
        key = self._known.get(stored)
        if key is None:
            found = unwrap(stored, [*self.cluster_secrets, *self.former_secrets])
            if found is None:
                raise NotReady(
                    "This node cannot decrypt access keys and files, because it lacks the "
                    "cluster's secret. Give cluster.secret the same value as on the other nodes."
                )
            key = self._known[stored] = found[0]
        return key

    def _present_secret(self) -> str | None:
        return self.cluster_secrets[0] if self.cluster_secrets else None
