"""The values of the kernel that replies show unchanged. Nodes store or send some of them too."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from .limits import EXCLUDED_NAMES_MAX

TaskState = Literal["running", "idle", "paused"]
RequestKind = Literal["read", "write", "list"]

ClientApi = Literal["rest", "s3"]

FileState = Literal["healthy", "degraded", "unavailable", "lost", "deleted"]
"""A file's health. `lost` requires responses from all members, and no inconclusive read error."""

Stage = Literal["steady", "coming", "going"]
"""`coming`: the second ring is pending. `going`: it is the old one, which is draining."""

RedundancyState = Literal["healthy", "unknown", "degraded", "unavailable"]

SettingValue = str | int | None
"""The value of a setting. None stands for its default."""

Liveness = Literal["alive", "suspect", "dead", "left"]


class DiskSpace(msgspec.Struct, frozen=True, omit_defaults=True):
    """Capacity and free space of a node's data file system, in bytes."""

    size: int

    free: int

    id: str = ""
    """Identifies the file system, so that nodes sharing one can be detected. Empty if unknown."""

    bytes_per_day: int | None = None
    """Growth rate of disk usage (`dynamo.ops.capacity.rules`), or None if unknown."""

    inodes: int = 0
    inodes_free: int = 0
    """Free inodes, of which each chunk file needs one. 0 if the file system has no inode limit."""

    metadata_size: int = 0
    """The size of the file system with the database, if that is another one. Otherwise 0."""

    metadata_free: int = 0

    @property
    def store_free(self) -> int:
        """The free bytes of the file system with the database."""
        return self.metadata_free if self.metadata_size else self.free


class Progress(msgspec.Struct, frozen=True):
    """Progress of a node that recovers data."""

    partitions_done: int
    partitions_left: int
    bytes: int
    """Bytes received for this recovery or ring change, since the node started."""

    bytes_per_second: float
    seconds_left: float | None
    """The estimated remaining time, or None if unknown."""

    waits_for: str = ""
    """Reason why the recovery waits, "" if it can continue."""


class TaskStatus(msgspec.Struct, frozen=True):
    """The state of one task, as an operator sees it."""

    name: str
    state: TaskState
    done: int
    left: int | None

    rate: float
    """Units done per second, over the last minute."""

    seconds_left: float | None = None

    guaranteed: float = 0.0
    """The fraction of time that the task gets regardless of client latency."""

    hurried: bool = False


class ThrottleStatus(msgspec.Struct, frozen=True):
    """The current time budget of background work, and the latencies that determine it."""

    share: float
    """Fraction of time for all background tasks together."""

    foreground_p99: float | None
    """p99 client latency in seconds, or None without requests."""

    target: float
    """The p99 latency above which background work is throttled."""


class Exclusions(msgspec.Struct, frozen=True):
    """The buckets that a backup has left out on purpose."""

    count: Annotated[int, Meta(ge=1, lt=2**32)]
    names: Annotated[tuple[str, ...], Meta(max_length=EXCLUDED_NAMES_MAX)]
    """The first few of them."""


class LastBackup(msgspec.Struct, frozen=True):
    """The status of the last complete backup, stored as JSON in a system entry."""

    time_ms: Annotated[int, Meta(ge=0, lt=253_402_300_800_000)]
    """The start of the backup, in milliseconds since the epoch."""

    pruning_blocked: bool = False
    """True if expired snapshots remain until an operator acts."""

    excluded: Exclusions | msgspec.UnsetType = msgspec.UNSET

    def age_s(self, now_ms: int) -> float:
        """Return the backup's age, which is negative if the clocks have been set back."""
        return (now_ms - self.time_ms) / 1000


class SettingDifference(msgspec.Struct, frozen=True):
    """A setting's values in the two clusters and after their merge. Null means the default."""

    setting: str
    older: SettingValue
    younger: SettingValue
    current: SettingValue


class Author(msgspec.Struct, frozen=True):
    """The client or rule that created a version or delete marker."""

    kind: str
    """`key`, `nobody` for an anonymous client, `lifecycle` for a rule, or `mirror`."""

    key: str = ""
    """The id of the access key that the client or mirror used."""

    name: str = ""
    """The access key's name at the time of the write."""


class Moving(msgspec.Struct, frozen=True, rename={"source": "from", "target": "to"}):
    """The transfer of one partition from one member to another."""

    source: str
    target: str
    partition: int
    bytes: int
    """Bytes transferred so far."""

    bytes_per_second: float
    """Rate over the whole transfer."""

    seconds_left: float | None
    """The estimated remaining time, or None if unknown."""
