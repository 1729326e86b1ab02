"""Making, revoking and checking access keys, and giving them rights.

Keys and rights are entries of the table of buckets (`dynamo.features.access.rules.entries`), so a
change is carried out like that of a bucket. Checking a key needs no other node.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Callable, Sequence
from contextlib import suppress

import attrs
import msgspec

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    BucketExists,
    CallersFault,
    NoSuchBucket,
    NotReady,
    Replaced,
)
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.entries import FIRST, Right, StoredKey, encode_key, key_entry_name
from dynamo.features.secrets.rules import NONCE_BYTES, seal, unseal
from dynamo.features.secrets.sealing_keys import SealingKeys
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.client_left import never_leaves
from dynamo.kernel.coordinator.requests import Attempt
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import ADMIN

ID_MARK = "DK"
ID_CHARS = 20
"""Characters of a key's id after the mark."""
RIGHTS_MAX = 1000
"""Rights that one key may have in a bucket. Each request of the key looks at all of them."""


class NoSuchKey(CallersFault):
    code = "no_such_key"
    http_status = 404

    def __init__(self, key_id: str) -> None:
        super().__init__(f"There is no access key {key_id!r}.")


@attrs.frozen
class NewKey:
    """A key that was just made. Its secret is shown this once."""

    id: str
    secret: str = attrs.field(repr=False)


@attrs.frozen
class Revocation:
    """The members that refuse a revoked key, and those that are away."""

    known_to: tuple[str, ...]
    unknown_to: tuple[str, ...]
    """These members learn of the revocation before they serve a client with a key again."""


@attrs.define(eq=False)
class AccessKeys:
    """The part of a node that manages and checks access keys."""

    buckets: BucketCoordinator
    cluster_secrets: Sequence[str | None]
    """The cluster's secrets, the present one first. None stands for no secret."""

    random_bytes: Callable[[int], bytes]
    """Returns random bytes of the operating system. Those of a simulation could be guessed."""

    table: AccessTable = attrs.field(factory=AccessTable, init=False)
    """The keys and rights that this node knows."""

    _sealing: SealingKeys = attrs.field(init=False)
    _secrets: dict[bytes, str] = attrs.field(factory=dict)
    """The decrypted secrets, by their encrypted form."""

    _coming_first: NewKey | None = None
    """The key that this node is making the first one. It stays here if a try fails, because the
    members may know it all the same."""

    def __attrs_post_init__(self) -> None:
        self._sealing = SealingKeys(self.buckets, self.cluster_secrets, self.random_bytes)
        self.buckets.table.watch_entries(self.table.update)

    async def make(
        self, name: str, expires_ms: int | None, *, create_buckets: bool, email: str = ""
    ) -> NewKey:
        """Make a key. Raises `QuorumNotMet`."""
        made = self._new_key()
        await self._store_key(made, StoredKey(name, b"", expires_ms, create_buckets, email))
        return made

    def _new_key(self) -> NewKey:
        text = base64.b32encode(self.random_bytes(ID_CHARS)).decode()
        return NewKey(ID_MARK + text[:ID_CHARS], _token(self.random_bytes(32)))

    async def _store_key(self, made: NewKey, entry: StoredKey) -> None:
        """Store a key with its secret. `entry` has everything else."""
        sealing_key = await self._sealing.make()
        sealed = seal(sealing_key, made.id, made.secret, self.random_bytes(NONCE_BYTES))
        stored = msgspec.structs.replace(entry, secret=sealed)
        await self._store(key_entry_name(made.id), encode_key(stored))

    @property
    def lacks_first(self) -> bool:
        """True if the cluster needs a first key, or this node has not finished making it."""
        is_new = not self.table.keys and not self.table.first_key
        return is_new or self._coming_first is not None

    async def make_first(self) -> NewKey | None:
        """Make the first key of the cluster, which owns every bucket without an owner.

        Return None if another node was faster. Raises `QuorumNotMet`. The next call then goes on
        with the same key.
        """
        made = self._coming_first = self._coming_first or self._new_key()
        await self._store_key(made, StoredKey("first", b"", create_buckets=True))
        with suppress(BucketExists):
            content = BucketProperties(entry=made.id.encode())
            await self.buckets.make(FIRST, content, change=False)
        is_first = self.table.first_key == made.id
        if not is_first:
            await self.revoke(made.id)
        self._coming_first = None
        return made if is_first else None

    async def revoke(
        self,
        key_id: str,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> Revocation:
        """Revoke a key for good. All members that are up know it when this returns.

        `client_left()` returns True once the client has gone, and then nothing is changed. Raises
        `NoSuchKey`, `QuorumNotMet`, and `BadRequest` if the client has gone.
        """
        try:
            await self.buckets.delete(
                key_entry_name(key_id), attempt=attempt, client_left=client_left
            )
        except NoSuchBucket:
            raise NoSuchKey(key_id) from None
        liveness = {member.name: member.liveness for member in self.buckets.view.members()}
        for right in self.table.rights(key_id=key_id):
            await self.disallow(right)
        return Revocation(
            known_to=tuple(name for name, word in liveness.items() if word == "alive"),
            unknown_to=tuple(name for name, word in liveness.items() if word != "alive"),
        )

    async def allow(
        self,
        right: Right,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> None:
        """Give a key a right.

        Raises `NoSuchKey`, `SettingsFull`, `QuorumNotMet`, and `BadRequest` if the client has gone
        or the key has too many rights. Raises `Replaced` if the client repeats the request, and the
        right was taken away since.
        """
        if right.key_id not in self.table.keys:
            raise NoSuchKey(right.key_id)
        is_new = not self.buckets.table.get(right.entry_name).is_there
        if is_new and self.table.count_rights(right.bucket_id, right.key_id) >= RIGHTS_MAX:
            raise BadRequest(
                "too_many_rights",
                f"This key has {RIGHTS_MAX} rights in the bucket already. Take one away first.",
            )
        content = BucketProperties(entry=b"")
        await self.buckets.make(
            right.entry_name, content, change=True, attempt=attempt, client_left=client_left
        )

    async def disallow(
        self,
        right: Right,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_leaves,
    ) -> None:
        """Take a right away. Do nothing if the key does not have it.

        If the client repeats the request, a right that was given since stays. Raises `QuorumNotMet`
        and `BadRequest` if the client has gone.
        """
        with suppress(NoSuchBucket, Replaced):
            await self.buckets.delete(right.entry_name, attempt=attempt, client_left=client_left)

    def secret_of(self, key_id: str, now: float) -> str:
        """Return the secret of a key. `now` is in seconds since the epoch.

        Raise `AccessDenied` if there is no such key or it has expired. Raise `NotReady` if this
        node has not joined yet, or cannot decrypt the secret.
        """
        key = self.table.keys.get(key_id)
        if key is None and not self.buckets.view.joined:
            raise NotReady(
                f"This node does not know the keys yet. {self.buckets.view.why_not_joined()}"
            )
        if key is None:
            raise AccessDenied("unknown_key", f"There is no access key {key_id!r}.")
        if key.expires_ms is not None and now * 1000 >= key.expires_ms:
            raise AccessDenied("key_expired", f"The access key {key_id!r} has expired.")
        secret = self._secrets.get(key.secret)
        if secret is None:
            tried = (unseal(each, key_id, key.secret) for each in self._sealing.all())
            secret = next((found for found in tried if found is not None), None)
            if secret is None:
                raise NotReady(f"This node cannot decrypt the secret of access key {key_id!r}.")
            self._secrets = {key.secret: secret, **dict(list(self._secrets.items())[:9999])}
        return secret

    async def set_admin_token(self, token: str) -> None:
        """Let all members accept this admin token, and no other. Raises `QuorumNotMet`."""
        await self._store(ADMIN, token_digest(token))

    async def make_admin_token(self, token: str) -> None:
        """Let all members accept this admin token, if the cluster has none.

        Raises `QuorumNotMet`. The members may accept the token all the same then.
        """
        with suppress(BucketExists):
            await self.buckets.make(
                ADMIN, BucketProperties(entry=token_digest(token)), change=False
            )

    @property
    def has_admin_token(self) -> bool:
        """True if this node knows of an admin token of the cluster."""
        return self.buckets.table.get(ADMIN).is_there

    def is_admin_token(self, token: str) -> bool:
        """Return True if this is the admin token of the cluster."""
        entry = self.buckets.table.get(ADMIN)
        return entry.is_there and hmac.compare_digest(entry.properties.entry, token_digest(token))

    async def _store(self, name: str, content: bytes) -> None:
        await self.buckets.make(name, BucketProperties(entry=content), change=True)

    async def rewrap(self) -> None:
        """Encrypt all secrets under the cluster's present secret, if an older one was used."""
        await self._sealing.rewrap()


def token_digest(token: str) -> bytes:
    """Return the digest by which a token is stored and compared."""
    return hashlib.blake2b(token.encode(), digest_size=32, person=b"admin token").digest()


def _token(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
