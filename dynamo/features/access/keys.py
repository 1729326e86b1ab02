"""Creates, rotates, revokes and verifies access keys, and manages their grants.

Keys and grants are bucket table entries (`dynamo.features.access.rules.entries`), so changes
replicate like bucket changes and verification is local.
"""

import base64
import copy
import hashlib
import hmac
from collections.abc import Callable
from contextlib import suppress

import attrs
import msgspec

from dynamo.api.keys import KeyAuthor
from dynamo.common.bounds import BoundedMap
from dynamo.errors import (
    AccessDenied,
    BadRequest,
    BucketExists,
    CallersFault,
    NoSuchBucket,
    NotReady,
    ResultReplaced,
    marking_rejections,
)
from dynamo.features.access.key_audit import KeyChangeRecorder
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import GROUPS
from dynamo.features.access.rules.bucket_policy import check_new_dates
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    NAME_BYTES_MAX,
    KeyPolicy,
    Right,
    StoredKey,
    decode_key,
    encode_key,
    key_entry_name,
)
from dynamo.features.access.rules.grant_review import explain_raw_prefix
from dynamo.features.access.rules.identity_policy import validate_policy
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.http.request import Request
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.requests import Attempt, never_disconnects
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import ADMIN, FIRST_KEY_ENTRY, FORMER_ADMIN
from dynamo.ops.cluster.roster import list_all_members
from dynamo.text.keys import ID_RULE, SECRET_RULE, is_key_id, is_key_secret
from dynamo.text.redaction import describe_unknown_login, redact_key_id

KEY_ID_PREFIX = "DK"
ID_CHARS = 20
"""Number of random characters in a generated key ID."""
CACHED_SECRETS_MAX = 10_000
GRANTS_PER_BUCKET_MAX = 1000
"""Maximum grants per key and bucket. Every request by the key scans them all."""


class NoSuchKey(CallersFault):
    code = "no_such_key"
    http_status = 404

    def __init__(self, key_id: str) -> None:
        super().__init__(f"There is no access key {redact_key_id(key_id)!r}.")


class KeyExists(CallersFault):
    code = "key_exists"
    http_status = 409

    def __init__(self, key_id: str) -> None:
        super().__init__(
            f"The access key {key_id!r} already exists with another secret. Use `dynamo key "
            "rotate` to change the secret."
        )


_REUSE_REMEDY = (
    "Choose another ID. To give the same user the ID back, add --reuse-id (`reuse_id` in the API). "
    "To replace the secret of a key, use `dynamo key rotate` instead of revoking it."
)


class KeyRevoked(CallersFault):
    code = "key_revoked"
    http_status = 409

    def __init__(self, key_id: str, bucket: str = "", remedy: str = _REUSE_REMEDY) -> None:
        """`bucket` names the ID although this cluster has never had the key."""
        self.subject = bucket
        state = f"is gone, but the bucket {bucket!r} still names it" if bucket else "was revoked"
        super().__init__(
            f"The access key {key_id!r} {state}. A new key with its ID would own its buckets, "
            f"and get what policies and ACLs allow it. {remedy}"
        )


class RawPrefix(CallersFault):
    code = "raw_prefix"
    http_status = 400

    def __init__(self, bucket: str, prefix: str) -> None:
        opt_in = "ask for a raw prefix (--raw-prefix, or `raw_prefix` in the API)"
        super().__init__(explain_raw_prefix(bucket, prefix, opt_in))


class FormerToken(CallersFault):
    code = "former_token"
    http_status = 409

    def __init__(self) -> None:
        super().__init__("This admin token was replaced earlier and cannot be reused.")


@attrs.frozen
class NewKey:
    id: str
    secret: str = attrs.field(repr=False)


@attrs.frozen
class RevocationStatus:
    """Which members have applied a key's revocation."""

    known_to: tuple[str, ...]
    unknown_to: tuple[str, ...]
    """Members that are down. They catch up before they authenticate clients again."""


@attrs.define(eq=False, repr=False)
class AccessKeyManager:
    buckets: BucketCoordinator
    sealing: SealingKeyring

    random_bytes: Callable[[int], bytes]
    """A cryptographically secure source, unlike the simulator's seeded generator."""

    table: AccessTable = attrs.field(factory=AccessTable, init=False)

    _secrets: BoundedMap[bytes, str] = attrs.field(factory=lambda: BoundedMap(CACHED_SECRETS_MAX))
    """Cache of decrypted secrets, by ciphertext."""

    _pending_first_key: NewKey | None = None
    """Candidate for the cluster's first key. Kept for retries, because a failed attempt may still
    have replicated it."""

    recorder: KeyChangeRecorder | None = attrs.field(default=None, init=False)
    """Set only in the views that `for_request` returns."""

    def __attrs_post_init__(self) -> None:
        self.buckets.table.watch_entries(self.table.update)

    def for_request(self, request: Request) -> AccessKeyManager:
        """Return a view of the same keys, whose changes appear in the request's audit entry."""
        view = copy.copy(self)
        view.recorder = KeyChangeRecorder(request)
        return view

    def _record_key(self, key_id: str, old: StoredKey | None, new: StoredKey | None) -> None:
        if self.recorder is not None:
            self.recorder.record_key(key_id, old, new)

    def _record_grant(self, right: Right, *, is_added: bool) -> None:
        bucket = self.buckets.table.live.get(right.bucket_id)
        if self.recorder is not None and (bucket or right.bucket_id == ALL_BUCKETS):
            self.recorder.record_grant(right, bucket.name if bucket else "*", is_added=is_added)

    async def make(
        self,
        name: str,
        expires_ms: int | None,
        *,
        create_buckets: bool,
        observe: bool = False,
        email: str = "",
        key_id: str | None = None,
        secret: str | None = None,
        author: KeyAuthor | None = None,
        policy: KeyPolicy | None = None,
        reuses_id: bool = False,
        is_dry_run: bool = False,
    ) -> NewKey:
        """Create an access key, generating the ID and secret unless they are given.

        Idempotent for the same ID and secret. Raises `KeyExists`, `BadRequest`, `PolicyError` and
        `QuorumNotMet`. Unless `reuses_id`, raises `KeyRevoked` for the ID of a former key.
        """
        if key_id is not None:
            check_key_id(key_id)
        self.check_policy(policy)
        new_key = NewKey(key_id or self._new_id(), self.choose_secret(secret))
        with marking_rejections():
            entry = await self.buckets.read_latest(key_entry_name(new_key.id))
        is_revoked = bool(entry.generation) and not entry.exists
        if key_id is not None and not (entry.exists or reuses_id):
            self._require_unused_id(key_id, is_revoked=is_revoked)
        if is_dry_run or (entry.exists and not reuses_id):
            if entry.exists:
                self._require_same_key(new_key, decode_key(entry.properties.entry))
            return new_key
        if is_revoked:
            await self._remove_all_grants(new_key.id)  # The revocation may have been interrupted.
        key = StoredKey(
            name,
            b"",
            expires_ms,
            create_buckets,
            email,
            policy=policy,
            created_by=author,
            observe=observe,
        )
        try:
            await self.create(new_key, key)
        except BucketExists:
            entry = await self.buckets.find(key_entry_name(new_key.id))
            self._require_same_key(new_key, decode_key(entry.properties.entry))
        return new_key

    def _require_unused_id(self, key_id: str, *, is_revoked: bool) -> None:
        """Raise `KeyRevoked`, also if a bucket was restored without this key, and names it."""
        if is_revoked:
            raise KeyRevoked(key_id)
        if bucket := self.find_bucket_naming(key_id):
            raise KeyRevoked(key_id, bucket)

    def find_bucket_naming(self, key_id: str) -> str:
        """Return the name of a bucket that would treat a new key with this ID as known, or ""."""
        buckets = self.buckets.table.live.values()
        return next((bucket.name for bucket in buckets if key_id in self.list_named(bucket)), "")

    def list_named(self, bucket: Bucket) -> set[str]:
        """Return the IDs of a bucket's owner, and of the keys in its ACL and its policy."""
        rules = rules_of(bucket)
        principals = rules.policy.key_ids if rules.policy else ()
        return {self.table.owner_of(bucket), *(rules.acl.grantees - GROUPS), *principals} - {""}

    def _require_same_key(self, new_key: NewKey, key: StoredKey) -> None:
        """Raise unless an existing key is usable with the secret of `new_key`."""
        if self.unseal(new_key.id, key.secret) != new_key.secret:
            raise KeyExists(new_key.id) from None
        if key.is_disabled:
            message = f"The access key {new_key.id!r} exists and is disabled. Revoke it first."
            raise BadRequest("bad_parameter", message) from None

    async def rotate(
        self, key_id: str, secret: str | None, old_until_ms: int, author: KeyAuthor | None = None
    ) -> NewKey:
        """Replace a key's secret, with a random one if `secret` is None.

        The old secret stays valid until `old_until_ms`; 0 means no overlap. Raises `NoSuchKey`,
        `BadRequest` and `QuorumNotMet`.
        """
        new_key = NewKey(key_id, self.choose_secret(secret))
        is_proposed = False

        def edit(key: StoredKey) -> StoredKey:
            nonlocal is_proposed
            is_proposed = True
            is_repeated = self.unseal(key_id, key.secret) == new_key.secret
            old_secret = b"" if not old_until_ms else key.old_secret if is_repeated else key.secret
            until_ms = min(old_until_ms, key.old_until_ms) if is_repeated else old_until_ms
            return msgspec.structs.replace(
                key,
                secret=sealed_secret,
                old_secret=old_secret,
                old_until_ms=until_ms,
                rotated_by=author,
                old_secret_by=key.old_secret_by if is_repeated else key.rotated_by,
            )

        with marking_rejections(unless=lambda: is_proposed):
            sealed_secret = await self.sealing.seal(new_key.id, new_key.secret)
            await self.change(key_id, edit)
        return new_key

    async def set_policy(self, key_id: str, policy: KeyPolicy | None) -> None:
        """Replace or remove the identity policy of a key. Raises `PolicyError` and `NoSuchKey`."""
        self.check_policy(policy)

        def edit(key: StoredKey) -> StoredKey:
            account = key.find_service_account(key_id)
            return msgspec.structs.replace(key, policy=policy, service_account=account)

        await self.change(key_id, edit)

    def check_policy(self, policy: KeyPolicy | None) -> None:
        """Raise `PolicyError` if no key can be given this policy."""
        for document in validate_policy(policy) if policy else ():
            check_new_dates(document)

    async def change(self, key_id: str, edit: Callable[[StoredKey], StoredKey]) -> None:
        """Replace a key by the result of `edit`. Raises `NoSuchKey` and `QuorumNotMet`."""
        if not is_key_id(key_id):
            raise NoSuchKey(key_id)

        def edit_entry(content: bytes) -> bytes:
            old_key = decode_key(content)
            new_key = edit(old_key)
            self._record_key(key_id, old_key, new_key)
            return encode_key(new_key)

        try:
            await self.buckets.change_system_entry(key_entry_name(key_id), edit_entry)
        except NoSuchBucket:
            raise NoSuchKey(key_id) from None

    def _new_id(self) -> str:
        return KEY_ID_PREFIX + base64.b32encode(self.random_bytes(ID_CHARS)).decode()[:ID_CHARS]

    def choose_secret(self, secret: str | None) -> str:
        """Validate and return a user-supplied secret, or generate one if none was supplied."""
        if secret is not None and not is_key_secret(secret):
            raise BadRequest("bad_parameter", f"The secret of a key is {SECRET_RULE}.")
        return secret or base64.urlsafe_b64encode(self.random_bytes(32), padded=False).decode()

    async def create(self, new_key: NewKey, key: StoredKey) -> None:
        """Encrypt a new key's secret and store the key. Raise `BucketExists` if its ID is taken."""
        sealed_key = msgspec.structs.replace(
            key, secret=await self.sealing.seal(new_key.id, new_key.secret)
        )
        content = BucketProperties(entry=encode_key(sealed_key))
        if new_key.id not in self.table.keys:
            self._record_key(new_key.id, None, key)
        await self.buckets.create_or_update(key_entry_name(new_key.id), content, change=False)

    @property
    def needs_first_key(self) -> bool:
        """True if the cluster's initial access key is missing, or this node is still creating
        it."""
        is_new = not self.table.keys and not self.table.first_key
        return is_new or self._pending_first_key is not None

    async def make_first_key(self) -> NewKey | None:
        """Create the cluster's first key, which owns all ownerless buckets.

        Return None if another node won the race. After `QuorumNotMet`, a retry reuses the same key.
        """
        new_key = self._pending_first_key or NewKey(self._new_id(), self.choose_secret(None))
        self._pending_first_key = new_key
        with suppress(BucketExists):
            await self.create(new_key, StoredKey("first", b"", create_buckets=True))
        with suppress(BucketExists):
            content = BucketProperties(entry=new_key.id.encode())
            await self.buckets.create_or_update(FIRST_KEY_ENTRY, content, change=False)
        is_first = self.table.first_key == new_key.id
        if not is_first:
            await self.revoke(new_key.id)
        self._pending_first_key = None
        return new_key if is_first else None

    async def revoke(
        self,
        key_id: str,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> RevocationStatus:
        """Revoke a key permanently. On return, all live members reject it.

        Raises `NoSuchKey` and `QuorumNotMet`. If the client has disconnected, changes nothing and
        raises `BadRequest`.
        """
        self._record_key(key_id, self.table.keys.get(key_id), None)
        try:
            await self.buckets.delete(
                key_entry_name(key_id), attempt=attempt, client_left=client_left
            )
        except NoSuchBucket:
            raise NoSuchKey(key_id) from None
        view = self.buckets.view
        liveness = {member.name: member.liveness for member in view.members()}
        await self._remove_all_grants(key_id)
        return RevocationStatus(
            known_to=tuple(name for name, state in liveness.items() if state == "alive"),
            unknown_to=tuple(n for n in list_all_members(view) if liveness.get(n) != "alive"),
        )

    async def _remove_all_grants(self, key_id: str) -> None:
        for right in self.table.rights(key_id=key_id):
            await self.disallow(right)

    async def allow(
        self,
        right: Right,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> None:
        """Store a grant.

        Raises `NoSuchKey`, `SettingsFull`, `QuorumNotMet`, `BadRequest` (disconnected client or too
        many grants), and `ResultReplaced` (the grant was removed since an earlier attempt).
        """
        if right.key_id not in self.table.keys:
            raise NoSuchKey(right.key_id)
        is_new = not self.buckets.table.get(right.entry_name).exists
        other_count = self.table.count_grants(right.bucket_id, right.key_id) if is_new else 0
        self.check_grant(right, other_count)
        if is_new:
            self._record_grant(right, is_added=True)
        content = BucketProperties(entry=b"")
        await self.buckets.create_or_update(
            right.entry_name, content, change=True, attempt=attempt, client_left=client_left
        )

    async def has_grant(self, right: Right) -> bool:
        """Ask a majority whether a grant exists. Raises `NoSuchKey` and `QuorumNotMet`."""
        if right.key_id not in self.table.keys:
            raise NoSuchKey(right.key_id)
        self.check_grant(right, 0)
        with marking_rejections():
            return (await self.buckets.read_latest(right.entry_name)).exists

    def check_grant(self, right: Right, other_count: int) -> None:
        """Raise if a key with `other_count` grants in the bucket cannot get this one."""
        if len(right.entry_name.encode()) > NAME_BYTES_MAX:
            raise BadRequest("bad_parameter", "The prefix and the key ID are too long together.")
        if other_count >= GRANTS_PER_BUCKET_MAX:
            raise BadRequest(
                "too_many_rights",
                f"This key already has {GRANTS_PER_BUCKET_MAX} grants in the bucket. "
                "Remove one first.",
            )

    async def disallow(
        self,
        right: Right,
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> None:
        """Remove a grant if it exists. A retry does not remove one that was re-added meanwhile.

        Raises `QuorumNotMet`, and `BadRequest` if the client has disconnected.
        """
        self._record_grant(right, is_added=False)
        with suppress(NoSuchBucket, ResultReplaced):
            await self.buckets.delete(right.entry_name, attempt=attempt, client_left=client_left)

    def secrets_of(self, key_id: str, now: float) -> tuple[str, ...]:
        """Return a key's valid secrets at Unix time `now`, the current one first.

        Raise `AccessDenied` if the key is unknown, disabled or expired, and `NotReady` if this node
        has not joined or cannot decrypt the secret.
        """
        key = self.table.keys.get(key_id)
        if key is None and not self.buckets.view.joined:
            raise NotReady(
                f"This node does not know the keys yet. {self.buckets.view.not_joined_reason()}"
            )
        if key is None:
            raise AccessDenied("unknown_key", describe_unknown_login(key_id))
        if key.is_disabled:
            raise AccessDenied("unknown_key", f"The access key {key_id!r} is disabled.")
        if key.expires_ms is not None and now * 1000 >= key.expires_ms:
            raise AccessDenied("key_expired", f"The access key {key_id!r} has expired.")
        secret = self.unseal(key_id, key.secret)
        if key.old_secret and now * 1000 < key.old_until_ms:
            return secret, self.unseal(key_id, key.old_secret)
        return (secret,)

    def cap_at_secret_expiry(self, key_id: str, secret: str, expires_at: float) -> float:
        """Return the Unix time `expires_at`, or the end of a key's secret if that is earlier."""
        key = self.table.keys.get(key_id)
        if key is not None and key.expires_ms is not None:
            expires_at = min(expires_at, key.expires_ms / 1000)
        if key is not None and secret != self.unseal(key_id, key.secret):
            expires_at = min(expires_at, key.old_until_ms / 1000)
        return expires_at

    def unseal(self, key_id: str, sealed_secret: bytes) -> str:
        """Decrypt a secret of a key. Raise `NotReady` if this node cannot."""
        secret = self._secrets.get(sealed_secret)
        if secret is None:
            secret = self.sealing.unseal(key_id, sealed_secret)
            if secret is None:
                raise NotReady(f"This node cannot decrypt the secret of access key {key_id!r}.")
            self._secrets[sealed_secret] = secret
        return secret

    async def set_admin_token(self, token: str) -> None:
        """Replace the cluster's admin token. Raises `FormerToken` and `QuorumNotMet`.

        The old token is first recorded as retired, so that a stale token file cannot reinstate it.
        """
        digest = token_digest(token)
        entry = await self.buckets.read_latest(ADMIN)
        if entry.properties.entry != digest:
            if (await self.buckets.read_latest(FORMER_ADMIN + digest.hex())).exists:
                raise FormerToken
            if entry.exists:
                await self._store_entry(FORMER_ADMIN + entry.properties.entry.hex(), b"")
        await self._store_entry(ADMIN, digest)

    async def make_admin_token(self, token: str) -> None:
        """Set the admin token if the cluster has none. May take effect despite `QuorumNotMet`."""
        with suppress(BucketExists):
            await self.buckets.create_or_update(
                ADMIN, BucketProperties(entry=token_digest(token)), change=False
            )

    @property
    def has_admin_token(self) -> bool:
        return self.buckets.table.get(ADMIN).exists

    def is_admin_token(self, token: str) -> bool:
        entry = self.buckets.table.get(ADMIN)
        return entry.exists and hmac.compare_digest(entry.properties.entry, token_digest(token))

    async def _store_entry(self, name: str, content: bytes) -> None:
        await self.buckets.create_or_update(name, BucketProperties(entry=content), change=True)


def check_key_id(key_id: str) -> None:
    if not is_key_id(key_id):
        raise BadRequest("bad_parameter", f"The id of a key is {ID_RULE}.")


def token_digest(token: str) -> bytes:
    return hashlib.blake2b(token.encode(), digest_size=32, person=b"admin token").digest()
