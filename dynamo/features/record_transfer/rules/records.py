"""The format of a record outside the cluster, on the wire and in a backup.

It contains no vector clocks or ring placement, so it can be stored in any cluster. See
docs/internals/features/backup.md.
"""

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any

import msgspec
from msgspec.structs import fields, replace

from dynamo.errors import BadRequest
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.model.record import Version

Count = Annotated[int, msgspec.Meta(ge=0)]

SavedDocument = tuple[str, Count, str]
"""(name, timestamp, value) of a version attribute or bucket configuration entry."""

LOCAL_FIELDS = frozenset(
    (
        *("actor", "counter", "write", "follows", "twin", "deleted"),
        *("body", "chunk_size", "chunks", "sizes", "stripped", "coded"),
    )
)
"""The cluster-specific fields of `Version`. All others are saved, including future ones."""


class StoredPiece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A reference to a deduplicated, content-addressed blob."""

    digest: bytes
    """The BLAKE3 digest of the content."""

    size: Count


class BundlePart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The byte range of a small file within a blob that packs many of them."""

    bundle: StoredPiece
    start: int
    stop: int


class SavedVersion(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A backed-up version of a file. Listings omit its content and chunk references."""

    stamp: Count
    size: Count
    etag: str
    content_type: str = ""
    meta: dict[str, str] = {}
    notes: tuple[SavedDocument, ...] = ()
    more: dict[str, Any] = {}
    """Any other `Version` fields by name, so that fields added later are backed up too."""

    chunks: tuple[StoredPiece, ...] = ()
    """The chunks of a large file, as stored. Encrypted files stay encrypted."""

    body: bytes = b""
    """The content of a small file, or the part list of a multipart file."""

    bundled: BundlePart | None = None
    """The blob and byte range in which the backup stores this version's inline content."""

    upload_id: str = ""
    """During a restore, the multipart upload that holds the file's full-size segments."""

    @property
    def content_id(self) -> tuple[object, ...]:
        """A value that distinguishes versions of a file with different stored content."""
        return self.stamp, self.etag, self.size, self.meta.get(KEY_META)

    def with_content_of(self, other: SavedVersion) -> SavedVersion:
        """Return this version with the content or content references of `other`."""
        return replace(self, chunks=other.chunks, body=other.body, bundled=other.bundled)


class SavedRecord(msgspec.Struct, frozen=True, gc=False):
    """A file with its siblings, or one version of a file in a bucket with versioning."""

    key: str
    version_id: str = NULL
    versions: tuple[SavedVersion, ...] = ()
    """The siblings, newest first. Empty if the record is deleted."""

    problem: str = ""
    """Why the cluster could not read the record. The backup then keeps its previous `versions`."""

    @property
    def name(self) -> str:
        """Return the key of the record. Listings and pages are sorted by it."""
        return record_key(self.key, self.version_id)

    @property
    def size(self) -> int:
        return sum(version.size for version in self.versions)


_EXTRA_FIELDS = [
    field
    for field in fields(Version)
    if field.name not in LOCAL_FIELDS and field.name not in SavedVersion.__struct_fields__
]


def to_saved_version(version: Version) -> SavedVersion:
    """Convert a version's metadata to the backup format."""
    notes = to_saved_documents(version.notes, (isolated_writes.NOTE,)) if version.notes else ()
    return SavedVersion(
        version.stamp,
        version.size,
        version.etag,
        version.content_type,
        version.meta,
        notes,
        non_default_fields(version, _EXTRA_FIELDS) if _EXTRA_FIELDS else {},
    )


def apply_saved_metadata(draft: Version, saved: SavedVersion, stamp: int) -> Version:
    """Apply a saved version's metadata to a new version that already has its content."""
    if not LOCAL_FIELDS.isdisjoint(saved.more):
        raise BadRequest("bad_body", "A restored version must not contain cluster-specific fields.")
    return replace(
        with_fields(draft, saved.more),
        stamp=stamp,
        etag=saved.etag,
        content_type=saved.content_type,
        meta=saved.meta,
        notes=from_saved_documents(saved.notes),
    )


def to_saved_documents(documents: Documents, exclude: tuple[str, ...]) -> tuple[SavedDocument, ...]:
    """Convert non-empty configuration entries or attributes, except those named in `exclude`."""
    return tuple((d.name, d.stamp, d.text) for d in documents if d.text and d.name not in exclude)


def from_saved_documents(saved: tuple[SavedDocument, ...]) -> Documents:
    return join_documents(Document(*document) for document in saved)


def non_default_fields(
    struct: msgspec.Struct, field_infos: list[msgspec.structs.FieldInfo]
) -> dict[str, Any]:
    """Return the `field_infos` fields of a struct that do not have their default, by name."""
    return {
        field.name: value
        for field in field_infos
        if (value := getattr(struct, field.name)) != field.default
    }


def with_fields[S: msgspec.Struct](struct: S, saved: Mapping[str, Any]) -> S:
    """Apply saved fields to a struct. Raise `BadRequest` for a field unknown to this release."""
    if not saved:
        return struct
    field_types = _field_types(type(struct))
    try:
        return replace(struct, **{n: msgspec.convert(v, field_types[n]) for n, v in saved.items()})
    except (KeyError, msgspec.ValidationError) as error:
        raise BadRequest(
            "backup_too_new",
            f"The backup contains data that this release does not support ({error}). Upgrade the "
            "nodes.",
        ) from None


@cache
def _field_types(struct_type: type[msgspec.Struct]) -> dict[str, Any]:
    return {field.name: field.type for field in fields(struct_type)}
