"""Pauses of rebuilds, holds for snapshots, the last backup, shared settings and rollbacks."""

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from .fields import Timestamp
from .limits import HOLD_MAX_S
from .model import LastBackup
from .route import Body, route

PAUSE_MAX_S = 7 * 86400


class PauseRequest(Body):
    seconds: Annotated[int, Meta(ge=0, le=PAUSE_MAX_S)]
    """The duration from now, at most a week. It replaces an earlier one, and 0 ends the pause."""


class RebuildPause(msgspec.Struct):
    """The pause of automatic rebuilds."""

    until: Timestamp | None
    """Null if there is none."""


class RollbackObstacle(msgspec.Struct, frozen=True):
    """Something that limits a rollback."""

    code: str
    """A stable name that clients can rely on."""

    needs: str
    """The oldest release that supports it."""

    reason: str
    remedy: str = ""
    """How to remove the obstacle, or "" if it is permanent."""


class ReportedObstacle(RollbackObstacle, frozen=True, kw_only=True):
    """Something that limits a rollback, and the nodes that report it."""

    nodes: list[str]


class RollbackJson(msgspec.Struct):
    """How far the cluster can be rolled back."""

    oldest_release: str | None
    """The oldest release that can run the cluster. Null unless all members were checked."""

    obstacles: list[ReportedObstacle]
    """Ordered by the release that they need, the newest first."""

    unchecked: dict[str, str]
    """The members that were not checked completely, each with the reason."""

    notes: list[str]
    """Always empty, because nothing stops working after a rollback."""


class SnapshotHoldRequest(Body):
    seconds: Annotated[int, Meta(ge=1, le=HOLD_MAX_S)]
    """The duration from now, at most a day. It never shortens an earlier hold."""


class ConfirmedHold(msgspec.Struct):
    """A hold that all running members have stored."""

    until: Timestamp
    down: list[str]
    """The members that are down. They obey the hold when they return."""


class ReleasedHold(msgspec.Struct):
    """The end of a hold."""

    was_active: bool
    """False if there was no hold, or it had expired."""


class SharedSettings(msgspec.Struct):
    """The shared settings of this node that differ from their defaults."""

    values: dict[str, Any]
    """By dotted name. `access` is `keys` if any member requires keys."""

    withheld: list[str]
    """The names of the settings that contain secrets, or refer to files."""


@route("POST", "/v1/backup/last")
def record_backup(body: LastBackup) -> LastBackup:
    """Record a complete backup, for `dynamo status` and the metrics."""


@route("PUT", "/v1/rebuild/pause")
def pause_rebuilds(body: PauseRequest) -> RebuildPause:
    """Suspend or resume automatic rebuilds. One that has begun continues."""


@route("GET", "/v1/rollback")
def get_rollback() -> RollbackJson:
    """Ask all nodes, and get the oldest release that can run the cluster."""


@route("GET", "/v1/cluster/settings")
def get_shared_settings() -> SharedSettings:
    """Get the settings that a new node needs, without secrets."""


@route("PUT", "/v1/snapshot/hold")
def hold_for_snapshots(body: SnapshotHoldRequest) -> ConfirmedHold:
    """Keep all data in place, so that snapshots of the nodes may be minutes apart."""


@route("DELETE", "/v1/snapshot/hold")
def release_snapshot_hold() -> ReleasedHold:
    """End the hold for snapshots before it expires."""
