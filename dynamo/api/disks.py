"""Adding, removing and salvaging disks."""

import msgspec

from .route import Body, route


class DiskChange(Body):
    """A change of a node's disks. With both `add` and `remove`, one disk replaces the other."""

    node: str
    """The name of the node that receives this request."""

    add: str | None = None
    """The absolute path of an empty directory. An existing disk is measured again, and its pending
    removal is cancelled."""

    remove: str | None = None
    """The path of the disk to remove, or its name in `/v1/cluster`."""

    size: int | None = None
    """The capacity in bytes by which the added disk is weighted. Defaults to its usable space."""

    force: bool = False
    """Proceed even if the directory shares a file system, or the data may not fit."""

    accept_loss: bool = False
    """Remove a failed disk even if it may hold the last replica of some files."""

    dry_run: bool = False
    """Only return the plan."""


class DiskPlan(msgspec.Struct):
    """The effect of a change of disks. The sizes are estimates, in bytes."""

    added: str | None
    removed: str | None
    """The name of the removed disk in `/v1/cluster`."""

    size: int | None
    """The capacity by which the added disk is weighted."""

    used: int
    """The size of all files, each counted once."""

    room_before: int | None
    room_after: int | None
    """The cluster's logical capacity after the change, or null if unknown."""

    limited_by: str | None
    """The node whose disk will be full first."""

    moved: int
    is_lost: bool
    """True if the removed disk has failed, so that its data is rebuilt from other nodes."""

    loss: str | None
    """A description of the data that may be lost."""

    restarts: bool
    """True if the node will restart, which happens only for its first disk change."""

    cancels_removal: bool = False
    """True if the added disk was being removed, and now stays."""

    warning: str = ""
    """Says if the data would not fit with space left for uploads."""


class SalvageRequest(Body):
    """A request to salvage a directory."""

    node: str
    """The name of the node that receives this request."""

    folder: str
    """The absolute path of a former disk or data directory of any node of this cluster."""


class UnlistedFile(msgspec.Struct):
    """A file that was not salvaged, because the cluster has no record of it."""

    bucket: str
    """The name of the bucket, or its id if the cluster does not know it."""

    key: str
    version: str


class SalvageProgress(msgspec.Struct):
    """The results of a salvage so far."""

    examined: int = 0
    """The number of chunks found in the directory."""

    chunks: int = 0
    """Missing or corrupt copies of chunks that were repaired."""

    fragments: int = 0
    """The number of fragments imported."""

    unlisted: int = 0
    """The number of files on the disk that the cluster does not know: deleted or lost."""

    unlisted_files: list[UnlistedFile] = []
    """The unknown files found since the previous progress line."""

    errors: list[str] = []
    """The first errors that occurred."""

    is_done: bool = False


@route("POST", "/v1/disks", status=202)
def change_disks(body: DiskChange) -> DiskPlan:
    """Add, replace or remove a disk of this node. `/v1/cluster` shows the progress."""


@route("POST", "/v1/disks/salvage")
def salvage_disk(body: SalvageRequest) -> bytes:
    """Repair damaged files from a removed disk or data directory."""
