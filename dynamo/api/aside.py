"""Files that a node has set aside."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import Meta

from .buckets import AnonymousAccess
from .fields import Cursor
from .route import Body, route


class AsideEntry(msgspec.Struct, frozen=True):
    """A set-aside version of a file. A name can occur several times."""

    id: str
    bucket: str
    """The name of the bucket, or its id if the node did not know it."""

    key: str
    version_id: str | None
    is_internal: bool
    """True for auxiliary data of the key, such as a part of an incomplete upload."""

    size: int
    modified_ms: int
    etag: str
    content_type: str
    meta: dict[str, str]
    fault: str
    """Why it cannot be exported, or "" if no reason is known."""

    is_purged: bool = False
    """True if its bucket was deleted. A restore puts it into the current bucket of that name."""


class AsidePage(msgspec.Struct, frozen=True):
    """A page of a member's set-aside files, with the totals of all pages."""

    count: int
    size: int
    stamp: str | None
    """Changes when a file is added. Null if nothing is set aside."""

    files: list[AsideEntry]
    cursor: str | None
    """The cursor for the next page, or null."""


class AsideOutcome(msgspec.Struct, frozen=True):
    """The result of restoring one file."""

    state: Literal["restored", "superseded", "gone", "failed", "running"]
    """`superseded`: its name was written or deleted later, so it stays set aside. `gone`: it is
    not set aside any more. `running`: repeat the request for this file."""

    reason: str = ""
    """Why it has failed, or why a restored file is still set aside too."""


class AsideTargetJson(msgspec.Struct):
    """An existing bucket that has the name of a deleted one, and would receive its files."""

    owner: str | None
    """The id of the access key that owns it. Null if none does."""

    anonymous_access: AnonymousAccess | None
    """What clients without a key may do in it. Null if the cluster requires no keys."""


class AsidePageJson(AsidePage, frozen=True):
    """A page of a member's set-aside files, with the totals of all pages."""

    targets: dict[str, AsideTargetJson]
    """By name, the buckets into which a restore puts this page's files with `is_purged`."""


class DiscardJson(Body):
    stamp: str
    """The `stamp` of a listing. The request is refused if files were set aside since."""

    member: str = ""
    """By default the one that answers."""


class DiscardedJson(msgspec.Struct):
    """The result of about one second of discarding."""

    done: bool
    """False if the request must be repeated."""


class AsideRestoreJson(Body):
    ids: Annotated[list[str], Meta(max_length=32)]
    """The `id` of each listed file to restore."""

    member: str = ""
    """By default the one that answers."""


class AsideRestoredJson(msgspec.Struct):
    """The state of each file, in the order of the request."""

    outcomes: list[AsideOutcome]


class AsideMember(TypedDict, total=False):
    member: str
    """A node or process in `/v1/cluster`. By default the one that answers."""


class AsideQuery(AsideMember, Cursor):
    pass


@route("GET", "/v1/aside")
def list_set_aside(query: AsideQuery) -> AsidePageJson:
    """List the files that a member has set aside, and whose buckets would receive them."""


@route("GET", "/v1/aside/files/<file_id>")
def read_set_aside(file_id: str, query: AsideMember) -> bytes:
    """Download a set-aside file, verified and decrypted."""


@route("POST", "/v1/aside/restore")
def restore_set_aside(body: AsideRestoreJson) -> AsideRestoredJson:
    """Put set-aside files back into their buckets, unless that would replace newer content.

    A file with `is_purged` goes into the current bucket of that name, and gets its permissions.
    Check the `targets` of the listing first.
    """


@route("POST", "/v1/aside/discard")
def discard_set_aside(body: DiscardJson) -> DiscardedJson:
    """Permanently delete the set-aside files of a member."""
