"""The form in which access keys and rights are stored.

Each of them is an entry of its own in the table of buckets, which all members replicate. So it has
the promises of a bucket: once a change is acknowledged, a majority has it on disk, and all members
that are up know it. Deleting an entry wins over everything older, so a revoked key never returns.

    \\0key/ID                            an access key
    \\0right/BUCKET_ID/ID/RIGHT/PREFIX   a right of a key in a bucket, or without BUCKET_ID in all
    \\0admin                             the digest of the admin token
    \\0admin/former/DIGEST               an admin token that was replaced
    \\0first                             the id of the first key, which owns buckets without owner

Each right has an entry of its own, so two rights that are given at the same time are both kept.
"""

from __future__ import annotations

from typing import Literal, get_args

import msgspec

from dynamo.kernel.model.bucket import ENTRY_MARK
from dynamo.kernel.model.formats.entries import ADMIN, KEY_MARK, RIGHT_MARK

RightName = Literal["read", "write", "owner"]
"""`read` is to get and list files, `write` is to store and delete them. `owner` is both, and also
to change the bucket's properties and rights, and to delete the bucket."""

RIGHTS: tuple[RightName, ...] = get_args(RightName)

FIRST = ENTRY_MARK + "first"
FORMER_ADMIN = ADMIN + "/former/"

ALL_BUCKETS = b""
"""Stands for the id of a bucket in a right that covers all of them, also those that come later."""

NAME_BYTES_MAX = 511
"""The name of an entry is the key of a row."""


_RESTRICTED = b"\xc1"
"""Precedes a key that has a policy or is disabled. MessagePack never uses this byte, so releases
before 0.5.0 cannot decode the entry. They refuse the key instead of ignoring its restrictions."""


class KeyPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The identity policy of an access key."""

    documents: tuple[tuple[str, str], ...]
    """The name and JSON text of each policy document. Their statements are combined."""

    session: str = ""
    """A session policy as JSON. If there is one, it must allow each request too."""

    minio_user: str = ""
    """The MinIO user from whom the policy was imported. If set, MinIO's evaluation rules apply."""


class StoredKey(msgspec.Struct, frozen=True, array_like=True):
    """The content of a key's entry."""

    name: str
    """A name for people."""

    secret: bytes
    """The secret, encrypted (`dynamo.features.encryption.rules.sealing`)."""

    expires_ms: int | None = None
    """Wall clock time at which the key ends, in milliseconds since the epoch."""

    create_buckets: bool = False
    """True if the key may create buckets."""

    email: str = ""
    """An address by which S3 clients can name the key's user, "" if there is none."""

    old_secret: bytes = b""
    """The secret before the last rotation, encrypted. It is accepted before `old_until_ms`."""

    old_until_ms: int = 0

    policy: KeyPolicy | None = None

    is_disabled: bool = False
    """True if the key was disabled or deleted in the MinIO from which it was imported."""

    imported_secret: bytes = b""
    """The secret in the latest import, encrypted. Empty if the key was not imported."""


class Right(msgspec.Struct, frozen=True):
    """A right of a key in a bucket."""

    bucket_id: bytes
    key_id: str
    right: RightName
    prefix: str = ""
    """The right is only for files whose names begin with this."""

    @property
    def entry_name(self) -> str:
        """Return the name of the entry that stores this right."""
        holder = self.key_id.replace("/", ",")  # No id has a comma.
        return f"{RIGHT_MARK}{self.bucket_id.hex()}/{holder}/{self.right}/{self.prefix}"


_stored_key = msgspec.msgpack.Decoder(StoredKey)


def key_entry_name(key_id: str) -> str:
    """Return the name of the entry that stores a key."""
    return KEY_MARK + key_id


def key_id_of(name: str) -> str | None:
    """Return the id of the key that an entry stores, or None for other entries."""
    return name.removeprefix(KEY_MARK) if name.startswith(KEY_MARK) else None


def right_of(name: str) -> Right | None:
    """Return the right that an entry stores, or None for other entries.

    Also return None if the entry cannot be decoded.
    """
    if not name.startswith(RIGHT_MARK):
        return None
    try:
        bucket_id, holder, right, prefix = name.removeprefix(RIGHT_MARK).split("/", 3)
        key_id = holder.replace(",", "/")
        return Right(bytes.fromhex(bucket_id), key_id, msgspec.convert(right, RightName), prefix)
    except (ValueError, msgspec.MsgspecError):
        return None


def encode_key(key: StoredKey) -> bytes:
    """Return the content of a key's entry."""
    is_restricted = key.policy is not None or key.is_disabled
    return (_RESTRICTED if is_restricted else b"") + msgspec.msgpack.encode(key)


def decode_key(data: bytes) -> StoredKey:
    """Return the key that an entry contains. Raise `msgspec.MsgspecError` if it has none."""
    return _stored_key.decode(data.removeprefix(_RESTRICTED))
