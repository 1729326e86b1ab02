"""The requests to list, read, resolve and discard a member's set-aside files."""

from dynamo.api.aside import AsidePage
from dynamo.kernel.storage.records.set_aside import SetAsideFile
from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane

ASIDES = RequestLane(2)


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
