"""Stores remotes (replication endpoints) in the bucket table, which all members replicate."""

from contextlib import suppress

import attrs
import msgspec

from dynamo.errors import NoSuchBucket, NotReady
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.mirrors.rules.configuration import Remote
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import REMOTE_PREFIX
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.text.keys import StoreKey

_TOKEN_SEPARATOR = "\0"
"""Separates a temporary key's secret from its session token. Both are encrypted together."""

_remote_decoder = msgspec.msgpack.Decoder(Remote)


def read_remotes(table: BucketTable) -> dict[str, Remote]:
    entries = [state for name, state in table.states.items() if name.startswith(REMOTE_PREFIX)]
    return {
        entry.name.removeprefix(REMOTE_PREFIX): _remote_decoder.decode(entry.properties.entry)
        for entry in sorted(entries, key=lambda entry: entry.name)
        if entry.exists
    }


@attrs.define(eq=False, repr=False)
class RemoteRegistry:
    buckets: BucketCoordinator
    sealing: SealingKeyring
    _cache: tuple[str, dict[str, Remote]] = ("", {})
    """Cache of the remotes, with the bucket table digest for which it is valid."""

    def all(self) -> dict[str, Remote]:
        table = self.buckets.table
        if self._cache[0] != table.digest():
            self._cache = table.digest(), read_remotes(table)
        return self._cache[1]

    async def with_secret(self, remote: Remote, secret: str, session_token: str = "") -> Remote:
        """Return the remote with its secret encrypted and bound to its URL."""
        if not secret:
            return remote
        if session_token:
            secret += _TOKEN_SEPARATOR + session_token
        sealed_secret = await self.sealing.seal(remote.url, secret)
        return msgspec.structs.replace(remote, secret=sealed_secret)

    def decrypt_key(self, remote: Remote) -> StoreKey:
        """Return a remote's credentials. Raise `NotReady` if this node cannot decrypt them."""
        if not remote.secret:
            return StoreKey(remote.key_id, "")
        if (plaintext := self.sealing.unseal(remote.url, remote.secret)) is not None:
            secret, _, session_token = plaintext.partition(_TOKEN_SEPARATOR)
            return StoreKey(remote.key_id, secret, session_token)
        raise NotReady(f"This node cannot decrypt the key for {remote.url}.")

    async def store(self, name: str, remote: Remote) -> None:
        """Add a remote, or replace the one with this name. Raises `QuorumNotMet`."""
        properties = BucketProperties(entry=msgspec.msgpack.encode(remote))
        await self.buckets.create_or_update(REMOTE_PREFIX + name, properties, change=True)

    async def remove(self, name: str) -> None:
        """Delete a remote if it exists. Raises `QuorumNotMet`."""
        with suppress(NoSuchBucket):
            await self.buckets.delete(REMOTE_PREFIX + name)
