"""The requests to list, read, resolve and discard a member's set-aside files."""

import msgspec

from dynamo.kernel.storage.records.set_aside import SetAsideFile
from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane

ASIDES = RequestLane(2)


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


class AsideListReply(PeerReply, frozen=True, tag=211):
    page: AsidePage


class AsideList(PeerRequest[AsideListReply], frozen=True, tag=211):
    """Ask for the files from the id `start` on."""

    lane = ASIDES
    reaches_outdated = True

    start: bytes


class AsideReadReply(PeerReply, frozen=True, tag=212):
    file: SetAsideFile | None


class AsideRead(PeerRequest[AsideReadReply], frozen=True, tag=212):
    """Ask for a file with its inline body or chunk list."""

    lane = ASIDES
    reaches_outdated = True

    id: bytes


class AsideDiscardReply(PeerReply, frozen=True, tag=213):
    is_done: bool
    has_changed: bool = False


class AsideDiscard(PeerRequest[AsideDiscardReply], frozen=True, tag=213):
    """Ask to delete files for about a second, unless one was added since the listing `stamp`."""

    lane = ASIDES
    reaches_outdated = True

    stamp: str


class AsideResolveReply(PeerReply, frozen=True, tag=246):
    pass


class AsideResolve(PeerRequest[AsideResolveReply], frozen=True, tag=246):
    """Ask to delete a file that was restored, or else to mark it as superseded."""

    lane = ASIDES
    reaches_outdated = True

    id: bytes
    is_restored: bool


MESSAGES = (
    AsideList,
    AsideListReply,
    AsideRead,
    AsideReadReply,
    AsideDiscard,
    AsideDiscardReply,
    AsideResolve,
    AsideResolveReply,
)
