"""Copies and moves within the store."""

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .fields import Keepalive, WriteQuery
from .files import StoredFileJson
from .limits import CONTENT_TYPE_CHARS_MAX
from .route import Body, route

RemarkCode = Literal[
    "maybe_older",
    "same_second",
    "changed_since",
    "no_lock",
    "no_acl",
    "no_parts",
    "expires",
    "unchecked",
]

_HeaderValue = Annotated[str, Meta(max_length=CONTENT_TYPE_CHARS_MAX, pattern="^[ -~]+$")]


class Remark(msgspec.Struct, frozen=True):
    """A warning that the restored file may differ from the original."""

    code: RemarkCode
    detail: str


class SourceJson(Body):
    bucket: str
    key: str
    overwrite: bool = True
    """False refuses a target that exists. For a copy, this check is not atomic."""


class MoveSource(SourceJson):
    """The file to move."""

    resume: bool = False
    """Do not refuse a target that an unfinished move has copied from this version."""


class CopySourceJson(SourceJson):
    """The file to copy."""

    version: Annotated[str, Meta(min_length=1)] | None = None
    """The id of a version or of a sibling. The default is the current version."""

    tags: bool | Literal["keep"] = True
    """False leaves the tags out, and needs no permission for them. `keep` needs none either, and
    leaves them out unless the file is copied onto itself."""

    content_type: _HeaderValue | None = None
    """The type of the copy. The default is that of the source."""

    cache_control: _HeaderValue | None = None
    """The `Cache-Control` of the copy. The default is that of the source."""


class CopiedFile(StoredFileJson, kw_only=True):
    """The ID, size and ETag of the target."""

    warnings: list[str] | UnsetType = UNSET
    """What a move, or a copy of a file onto itself, has not kept."""


class MovedFile(CopiedFile):
    """The ID, size and ETag of the target."""

    source_deleted: bool
    """False if the source stays, because it was written during the move."""


class CopyQuery(WriteQuery, Keepalive):
    pass


@route("POST", "/v1/buckets/<bucket>/copy/<rest:key>")
def copy_file(bucket: str, key: str, query: CopyQuery, body: CopySourceJson) -> CopiedFile:
    """Copy a file to this name, with its type, metadata and tags.

    The context and the conditions apply to the target. A copy onto itself also keeps the
    encryption, the ACL and the locks.
    """


@route("POST", "/v1/buckets/<bucket>/move/<rest:key>")
def move_file(bucket: str, key: str, query: Keepalive, body: MoveSource) -> MovedFile:
    """Copy a file to this name, then delete the version that was copied.

    This is not atomic. After a failure both files may exist, and a repeat finishes the move.
    """
