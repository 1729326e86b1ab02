"""Erasure coding: the schemes of buckets, fragments and orphans."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .fields import Cursor
from .route import ALWAYS_SENT, Body, route

AFTER_S_MAX = 3650 * 86400
PAGE_FILES = 200


class CodeChange(Body):
    """A change to a bucket's erasure coding. Omitted fields keep their values."""

    code: Annotated[str, Meta(description='a code such as "4+2", or "off"')] | UnsetType = UNSET
    """K+M: K data and M parity fragments. `off` converts files back to replicas."""

    after_s: Annotated[int, Meta(ge=0, le=AFTER_S_MAX, description="seconds")] | UnsetType = UNSET
    """The age at which a file is erasure-coded. The default is one hour."""

    force: bool = False
    """Accept a scheme that tolerates fewer failures than replication, or would fill a disk."""


class Code(msgspec.Struct):
    """A bucket's erasure coding scheme and its effect. Sizes cover files above 1 MiB."""

    bucket: str
    code: str
    """The configured scheme, or `off`."""

    after_s: int
    in_use: str
    """The effective scheme, limited by the number of nodes and zones. `off` means replication."""

    machines: int
    """The number of nodes in the ring. The configured scheme needs K+M."""

    survives: int
    """The node failures that a large file survives with the effective scheme."""

    disk_per_byte: float
    """Raw bytes stored per byte of a very large file with the effective scheme."""

    copies: int
    """The number of replicas without erasure coding."""

    needs_force: bool
    """True if the configured scheme tolerates fewer node or zone failures than replication."""

    says: str
    """A readable summary of storage overhead and fault tolerance."""

    coded_bytes: int = 0
    """The logical size of the erasure-coded files."""

    waiting_bytes: int = 0
    """The logical size of the large files that are still replicated."""

    saved_bytes: int = 0
    """Disk space saved compared with replication. Negative if the fragments take more."""

    saved_exact: bool = True
    """False if `saved_bytes` is an estimate, for example from a sample of a large bucket."""

    exact: bool = True
    """False if members did not answer, or have not counted all their files yet."""

    busy: bool = False
    """True while members check, build or move fragments."""

    checking: bool = False
    """True until all fragments are confirmed on the holders that are up."""

    waits_for: str = ""
    """Why encoding, rebuilding or moving is blocked. Empty if it is not."""


class Codes(msgspec.Struct):
    """The buckets that use or have used erasure coding."""

    buckets: list[Code]

    partial: Annotated[bool, ALWAYS_SENT] | UnsetType = UNSET
    """True if there are others, which the client may not see."""


class FragmentJson(msgspec.Struct):
    """A fragment of a file."""

    node: str
    member: str
    """The process or disk of the node, such as `n1/2`."""

    k: int
    index: int
    """Indexes below `k` are data, and the others parity. With k = 1, each fragment is a replica."""

    state: Literal["there", "missing", "damaged", "away", "moving"]
    """`away`: the member did not respond. `moving`: to be deleted once the new holders confirm."""


class CodedVersion(msgspec.Struct):
    """A version of a file that is large enough for erasure coding."""

    id: str
    coded: bool
    """True if at least one owner has freed its replica."""

    copies: list[str]
    """The members that still store a replica."""

    fragments: list[FragmentJson]
    spare: int = 0
    """Further member failures that the content survives. Negative if it is unreadable."""

    says: str = ""
    """A readable summary of how the version is stored. Empty without erasure coding."""


class Fragments(msgspec.Struct):
    """The fragments of a file."""

    in_use: str
    versions: list[CodedVersion]
    """One entry per sibling. Empty if the file is small or does not exist."""


class OrphanEntry(msgspec.Struct, frozen=True):
    """A file of which only fragments are left."""

    id: str
    bucket: str
    key: str
    version_id: str | None
    size: int
    """The approximate bytes of its fragments on all nodes."""


class OrphanPage(msgspec.Struct):
    """Files of which only fragments are left, in the order of their ids."""

    files: list[OrphanEntry]
    cursor: str | None
    """Null on the last page."""


class OrphanDiscard(Body):
    ids: Annotated[list[str], Meta(max_length=PAGE_FILES)]
    """The `id` of each listed file whose fragments may be freed."""


class OrphansAccepted(msgspec.Struct):
    """The fragments are freed in the background, unless a record of their file turns up first."""

    accepted: int
    """The number of ids that still name an orphan."""


class CodePreview(TypedDict, total=False):
    code: str
    """Preview this scheme, such as `4+2`, instead of the bucket's."""


class FragmentsQuery(TypedDict, total=False):
    version_id: str
    """An older version, in a bucket with versioning."""


@route("GET", "/v1/codes")
def list_codes() -> Codes:
    """List the erasure coding scheme and space savings of each bucket that has one."""


@route("GET", "/v1/buckets/<bucket>/code")
def get_code(bucket: str, query: CodePreview) -> Code:
    """Get a bucket's erasure coding scheme, or preview another scheme."""


@route("PUT", "/v1/buckets/<bucket>/code")
def set_code(bucket: str, body: CodeChange) -> Code:
    """Set a bucket's erasure coding scheme. Large files are encoded in the background."""


@route("GET", "/v1/buckets/<bucket>/fragments/<rest:key>")
def list_fragments(bucket: str, key: str, query: FragmentsQuery) -> Fragments:
    """Get the fragments of a file, and the members that have them."""


@route("GET", "/v1/orphans")
def list_orphans(query: Cursor) -> OrphanPage:
    """List the files that have fragments, but no record and no evidence of a delete."""


@route("POST", "/v1/orphans/discard")
def discard_orphans(body: OrphanDiscard) -> OrphansAccepted:
    """Permanently free the fragments of listed orphans."""
