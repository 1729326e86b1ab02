"""The stored format of access keys and grants.

Each is a separate entry in the replicated bucket table, so concurrent grants do not conflict. An
acknowledged change is durable on a majority and known to all live members. A deletion overrides all
older states, so a revoked key never reappears.

    \\0key/ID                            an access key
    \\0right/BUCKET_ID/ID/RIGHT/PREFIX   a grant; an empty BUCKET_ID means all buckets
    \\0admin                             the digest of the admin token
    \\0admin/former/DIGEST               a retired admin token
    \\0first                             the ID of the first key, which owns ownerless buckets
"""

from typing import get_args

import msgspec

from dynamo.api.keys import KeyAuthor, RightName, ServiceAccount
from dynamo.kernel.model.formats.entries import ACCESS_KEY_PREFIX, PERMISSION_PREFIX, RESTRICTED_KEY

RIGHTS: tuple[RightName, ...] = get_args(RightName)

ALL_BUCKETS = b""
"""The bucket ID of a grant that applies to all current and future buckets."""

NAME_BYTES_MAX = 511
"""Entry names are database keys, so LMDB's key size limit applies."""

PREFIX_BYTES_MAX = 400
"""A grant's prefix is part of its database key, which is limited to 511 bytes."""


class KeyPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The identity policy of an access key."""

    documents: tuple[tuple[str, str], ...]
    """The name and JSON text of each policy document. Their statements are combined."""

    session: str = ""
    """A session policy as JSON. If there is one, it must allow each request too."""

    minio_user: str = ""
    """The MinIO user from whom the policy was imported. If set, MinIO's evaluation rules apply."""

    @property
    def is_imported(self) -> bool:
        """False if the documents were set in this cluster. Such a document has no name."""
        return bool(self.minio_user) and all(name for name, _ in self.documents)


class StoredKey(msgspec.Struct, frozen=True, array_like=True):
    name: str

    secret: bytes
    """The secret, encrypted (`dynamo.features.encryption.rules.sealing`)."""

    expires_ms: int | None = None
    """Expiry time, in milliseconds since the epoch."""

    create_buckets: bool = False

    email: str = ""
    """Identifies the key in S3 ACLs. May be empty."""

    old_secret: bytes = b""
    """The secret before the last rotation, encrypted. It is accepted before `old_until_ms`."""

    old_until_ms: int = 0

    policy: KeyPolicy | None = None

    is_disabled: bool = False
    """True if the key was disabled or deleted in the MinIO from which it was imported."""

    imported_secret: bytes = b""
    """The secret in the latest import, encrypted. Empty if the key was not imported."""

    created_by: KeyAuthor | None = None
    rotated_by: KeyAuthor | None = None
    old_secret_by: KeyAuthor | None = None
    """The `rotated_by` of `old_secret`."""

    service_account: ServiceAccount | None = None
    """Read it with `find_service_account`. Some accounts name their user only in `policy`."""

    observe: bool = False
    """True if the key may see the state of the cluster (`decision.may_observe`)."""

    def find_service_account(self, key_id: str) -> ServiceAccount | None:
        user = self.policy.minio_user if self.policy else ""
        return self.service_account or (None if user in ("", key_id) else ServiceAccount(user))

    def list_authors(self, now: float) -> list[KeyAuthor]:
        """Return the key's creator, and those who have set a secret that is valid at `now`."""
        has_overlap = bool(self.old_secret) and now * 1000 < self.old_until_ms
        authors = (self.created_by, self.rotated_by, self.old_secret_by if has_overlap else None)
        return [author for author in authors if author is not None]


class Right(msgspec.Struct, frozen=True):
    """A grant: one permission for one access key in a bucket."""

    bucket_id: bytes
    key_id: str
    right: RightName
    prefix: str = ""
    """Restricts the grant to files with this prefix."""

    @property
    def entry_name(self) -> str:
        escaped_id = self.key_id.replace("/", ",")  # No id has a comma.
        return f"{PERMISSION_PREFIX}{self.bucket_id.hex()}/{escaped_id}/{self.right}/{self.prefix}"


_key_decoder = msgspec.msgpack.Decoder(StoredKey)


def key_entry_name(key_id: str) -> str:
    return ACCESS_KEY_PREFIX + key_id


def key_id_of(name: str) -> str | None:
    """Extract the access key ID from an entry name. Return None for other entries."""
    return name.removeprefix(ACCESS_KEY_PREFIX) if name.startswith(ACCESS_KEY_PREFIX) else None


def parse_grant_entry_name(name: str) -> Right | None:
    """Parse a grant from an entry name. Return None for other or malformed entries."""
    if not name.startswith(PERMISSION_PREFIX):
        return None
    try:
        bucket_id, escaped_id, right, prefix = name.removeprefix(PERMISSION_PREFIX).split("/", 3)
        key_id = escaped_id.replace(",", "/")
        return Right(bytes.fromhex(bucket_id), key_id, msgspec.convert(right, RightName), prefix)
    except ValueError, msgspec.MsgspecError:
        return None


def encode_key(key: StoredKey) -> bytes:
    # A merge of two clusters distrusts the marked keys, which need no grant to reach a bucket.
    is_marked = key.policy is not None or key.is_disabled or key.observe
    return (RESTRICTED_KEY if is_marked else b"") + msgspec.msgpack.encode(key)


def decode_key(data: bytes) -> StoredKey:
    """Decode a stored access key. Raise `msgspec.MsgspecError` if it is malformed."""
    return _key_decoder.decode(data.removeprefix(RESTRICTED_KEY))
