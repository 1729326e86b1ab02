"""Files, buckets and keys, as a node sends them and as a backup stores them.

These structs are a part of the format on disk (docs/internals/features/backup.md). They have
nothing that belongs to one cluster, such as a dot, and nothing that depends on its ring.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec.structs import fields, replace

from dynamo.errors import BadRequest
from dynamo.features.backup.permissions.stored import Permissions
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.model.record import Version

S = TypeVar("S", bound=msgspec.Struct)

Count = Annotated[int, msgspec.Meta(ge=0)]

SavedDocument = tuple[str, Count, str]
"""The name, the stamp and the text of a note or of a bucket's document."""

LOCAL_FIELDS = frozenset(
    (
        *("actor", "counter", "write", "follows", "twin", "deleted"),
        *("body", "chunk_size", "chunks", "sizes", "stripped", "coded"),
    )
)
"""The fields of `Version` that tell its place in one cluster, and how that stores its content. All
others are saved, also those of later releases."""


class StoredPiece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The name of some bytes that a backup stores once."""

    digest: bytes
    """Their BLAKE3 digest."""

    size: Count


class BundlePart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The place of a small content in a piece that has many of them."""

    bundle: StoredPiece
    start: int
    stop: int


class SavedVersion(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A version of a file. A listing has only the fields up to `more`."""

    stamp: Count
    size: Count
    etag: str
    content_type: str = ""
    meta: dict[str, str] = {}
    notes: tuple[SavedDocument, ...] = ()
    more: dict[str, Any] = {}
    """Further fields of `Version`, by name."""

    chunks: tuple[StoredPiece, ...] = ()
    """A large content, as the cluster stores it. That of an encrypted file stays encrypted."""

    body: bytes = b""
    """A small content, or the list of the parts in which a large one was uploaded."""

    bundled: BundlePart | None = None
    """The place of `body` in a backup, which stores that apart."""

    upload_id: str = ""
    """In a restore, the upload that has all whole segments of the content."""

    @property
    def content_id(self) -> tuple[object, ...]:
        """Return what differs for two versions of a file with different stored contents."""
        return self.stamp, self.etag, self.size, self.meta.get(KEY_META)

    def with_content_of(self, other: SavedVersion) -> SavedVersion:
        """Return this version with the content that `other` has or names."""
        return replace(self, chunks=other.chunks, body=other.body, bundled=other.bundled)


class SavedRecord(msgspec.Struct, frozen=True, gc=False):
    """A file with its siblings, or one version of a file in a bucket with versioning."""

    key: str
    version_id: str = NULL
    versions: tuple[SavedVersion, ...] = ()
    """The newest first. There is none if the record is deleted."""

    problem: str = ""
    """The reason why the cluster could not give the record. A backup then keeps the `versions` that
    it had before."""

    @property
    def name(self) -> str:
        """Return the key of the record. Listings and pages are sorted by it."""
        return record_key(self.key, self.version_id)

    @property
    def size(self) -> int:
        """Return the bytes of all contents."""
        return sum(version.size for version in self.versions)


class SavedEntry(msgspec.Struct, frozen=True):
    """An entry of the table of buckets, such as an access key or a right."""

    name: str
    content: bytes


class SavedBucket(msgspec.Struct, frozen=True):
    """A bucket without its files."""

    name: str
    id: bytes
    created_ms: Count
    """A restore keeps this. So it tells a bucket from any other one with its name."""

    properties: dict[str, Any] = {}
    """The fields of `BucketProperties` that are set, by name."""

    documents: tuple[SavedDocument, ...] = ()
    entries: tuple[SavedEntry, ...] = ()
    """The rights in the bucket, and the remotes and webhooks that only it may use."""

    versions: int = 0
    size: int = 0
    """The versions and the bytes that the bucket had at the beginning, roughly."""

    def document(self, name: str) -> str:
        """Return the text of a document, "" if there is none."""
        return next((text for each, _, text in self.documents if each == name), "")


class Catalog(msgspec.Struct, frozen=True):
    """All of a cluster but its files."""

    cluster: str
    """The name of the cluster."""

    births: tuple[int, ...]
    """The random numbers by which the cluster is known or was known, the present one first."""

    now_ms: int
    buckets: tuple[SavedBucket, ...] = ()
    entries: tuple[SavedEntry, ...] = ()
    """The entries that belong to no bucket."""

    first_key: str = ""
    """The id of the access key that owns the buckets without an owner."""

    sealing_keys: tuple[bytes, ...] = ()
    """The keys that open the secrets in the entries, and the encrypted files. Here they are not
    encrypted under the cluster's secret, because a new cluster has another one."""

    permissions: Permissions | None = None
    """Revocations, and the stamps of all permissions. Release 0.4 neither writes nor reads them."""


_FURTHER = [
    field
    for field in fields(Version)
    if field.name not in LOCAL_FIELDS and field.name not in SavedVersion.__struct_fields__
]


def describe_version(version: Version) -> SavedVersion:
    """Return a version without its content."""
    notes = save_documents(version.notes, (isolated_writes.NOTE,)) if version.notes else ()
    return SavedVersion(
        version.stamp,
        version.size,
        version.etag,
        version.content_type,
        version.meta,
        notes,
        save_fields(version, _FURTHER) if _FURTHER else {},
    )


def finish_draft(draft: Version, saved: SavedVersion, stamp: int) -> Version:
    """Return a draft that has a content, with all else of a saved version."""
    if not LOCAL_FIELDS.isdisjoint(saved.more):
        raise BadRequest("bad_body", "A restored version must not contain cluster-specific fields.")
    return replace(
        with_fields(draft, saved.more),
        stamp=stamp,
        etag=saved.etag,
        content_type=saved.content_type,
        meta=saved.meta,
        notes=load_documents(saved.notes),
    )


def save_documents(documents: Documents, without: tuple[str, ...]) -> tuple[SavedDocument, ...]:
    """Return the documents that have a text, without those of these names."""
    return tuple((d.name, d.stamp, d.text) for d in documents if d.text and d.name not in without)


def load_documents(saved: tuple[SavedDocument, ...]) -> Documents:
    """Return saved documents as the cluster has them."""
    return join_documents(Document(*each) for each in saved)


def save_fields(struct: msgspec.Struct, wanted: list[msgspec.structs.FieldInfo]) -> dict[str, Any]:
    """Return the `wanted` fields of a struct that do not have their default, by name."""
    return {
        field.name: value
        for field in wanted
        if (value := getattr(struct, field.name)) != field.default
    }


def with_fields(struct: S, saved: Mapping[str, Any]) -> S:
    """Return a struct with saved fields. Raise `BadRequest` for one that this release lacks."""
    if not saved:
        return struct
    kinds = _kinds_of(type(struct))
    try:
        return replace(struct, **{n: msgspec.convert(v, kinds[n]) for n, v in saved.items()})
    except (KeyError, msgspec.ValidationError) as error:
        raise BadRequest(
            "backup_too_new",
            f"The backup contains data that this release does not support ({error}). Upgrade the "
            "nodes.",
        ) from None


@cache
def _kinds_of(kind: type[msgspec.Struct]) -> dict[str, Any]:
    return {field.name: field.type for field in fields(kind)}
