"""What the cluster has acknowledged to its users: writes, deletes and settings."""

from collections.abc import Iterator
from enum import Enum
from math import inf
from typing import Literal

import attrs

from sim.world.plan import PlannedBucket

WRITE_META = "write"
"""The user metadata that has a write's number, by which the oracle finds it on the drives."""


class Excuse(Enum):
    """Why one write or setting is exempt from a check, quoted from the manual."""

    LAST_COPY_LOST = "all its disks fail or are emptied before it is re-replicated"
    LAST_COPY_CORRUPT = "its content is lost. It stays listed."
    CONFIRMED_COPY_LOST = "A disk that fails during the request still counts toward W"
    REMOVED_WHILE_DOWN = "Removing a node or disk that is down loses its sole replicas"
    DELETED_ON_ADVICE = "a client deletes it"
    DELETE_LOST = "A deleted file returns if no node has its tombstone or journal entry"
    DELETE_ON_LATE_DISK = "A disk that was away during the restore can bring back a file"
    JOURNAL_EXPIRED = "returns the files whose deletes have left the purge journal"
    KEPT_BY_OPERATOR = "keeps with `keep_records`, can include deleted ones"
    MAJORITY_LOST = "the settings and revocations that only they had are lost"
    OPEN_DOWNLOAD = "Owners keep the chunks of a download for five minutes if they miss its end."
    CORRUPT_ROW = "may report wrong totals and keep unused chunks until it restarts"
    RESTORED_PARTS = "Parts of an upload that ran during the snapshots can take space"
    ORPHAN_AFTER_LOSS = "Fragments are orphaned if no node has their file's record or evidence"
    EXPIRED_ON_TRIAL = "A trial cluster with your name and secret is a second store too."
    LOCKED_RECORD_LOST = "With object lock, a version without an intact record cannot be deleted"
    REPLICA_LOST = "the write is then on fewer than W disks"
    WRONG_CLOCK = "files expire, locks end and deleted buckets are purged too soon"
    TAKEN_FOR_REPLACEMENT = "the cluster can take it for that member's replacement"
    PURGED_IN_HOLD = "so that you cannot undelete it"

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", " ")


@attrs.define(eq=False)
class ClientFile:
    """A key. `FileClient` sends one request at a time, and none after an unknown outcome."""

    bucket: PlannedBucket
    key: str
    """The file's key, which is unique across all buckets."""

    writes: list[Write] = attrs.field(factory=list)
    is_changeable: bool = False

    has_marker: bool = False
    """True if a delete marker may hide the file's versions."""

    trial_hosts: set[str] = attrs.field(factory=set)
    """The hosts of a trial store that it was sent to, which expire all files until they merge."""

    def __str__(self) -> str:
        return f"{self.bucket.name}/{self.key}"


@attrs.define(eq=False)
class Write:
    """One content of a file."""

    file: ClientFile
    number: int
    body: bytes

    state: Literal["uncertain", "stored", "removed"] = "uncertain"
    """`uncertain`: its upload or delete is unacknowledged. `removed`: deleted or overwritten."""

    stored_at: float = inf
    version_id: str = ""

    is_held: bool = False
    """True if it has a legal hold."""

    successor: Write | None = None
    """An unacknowledged write that may have replaced this one."""

    moved_to: Write | None = None
    """The copy that a move must store before it deletes this write."""

    damaged_at: float = -inf
    """When a fault last destroyed one of its copies, or struck during its upload."""

    loss_excuse: Excuse | None = None
    """Why it may be missing although it is stored."""

    return_excuse: Excuse | None = None
    """Why it may be served although it was removed."""

    informed_hosts: set[str] = attrs.field(factory=set)
    """The hosts that must know of its removal, because they have recovered from nodes that did."""

    def record_version_id(self, version_id: str) -> None:
        """No other write replaces a version that has an id, so it then has no successor."""
        self.version_id = version_id
        if version_id:
            self.successor = None

    def __str__(self) -> str:
        return f"write {self.number} of {self.file}"


@attrs.define(eq=False)
class SettingChange:
    """A request to change a setting."""

    value: object
    host_count: int
    acknowledged_at: float = inf
    damaged_hosts: set[str] = attrs.field(factory=set)
    """The hosts whose directories have since been replaced by ones without this change."""

    @property
    def is_acknowledged(self) -> bool:
        return self.acknowledged_at < inf

    @property
    def is_destroyed(self) -> bool:
        """Return True if faults may have hit all hosts that had acknowledged it."""
        return 2 * len(self.damaged_hosts) > self.host_count


Setting = tuple[str, str]
"""The path of a JSON document, and one of its fields."""


def existence_of(bucket: str) -> Setting:
    return f"/v1/buckets/{bucket}", "name"


@attrs.define(eq=False)
class Ledger:
    buckets: tuple[PlannedBucket, ...]
    files: list[ClientFile] = attrs.field(factory=list)
    settings: dict[Setting, list[SettingChange]] = attrs.field(factory=dict)

    closed_buckets: set[str] = attrs.field(factory=lambda: {"branch"})
    """The buckets that may be deleted, and get no more writes."""

    purges: list[SettingChange] = attrs.field(factory=list)
    """The attempts to purge the bucket `deletable`."""

    foreign_lineages: set[int] = attrs.field(factory=set)
    """The other clusters whose addresses members have been given."""

    foreign_excuse: Excuse | None = None
    """Why the bucket of such a cluster may have arrived."""

    trial_rules: set[tuple[int, str]] = attrs.field(factory=set)
    """The lineage of each former trial machine, with a bucket in which it expires all files."""

    trial_writes: list[Write] = attrs.field(factory=list)
    """The acknowledged writes that are uncertain until their trial machines have merged."""

    _write_count: int = attrs.field(default=0, init=False)

    def writes(self, *states: str) -> Iterator[Write]:
        """Yield the writes in these states, or all."""
        for file in self.files:
            yield from (write for write in file.writes if not states or write.state in states)

    def add_file(self, bucket: PlannedBucket, prefix: str = "") -> ClientFile:
        self.files.append(ClientFile(bucket, f"{prefix}f{len(self.files):03}"))
        return self.files[-1]

    def add_write(self, file: ClientFile, body: bytes) -> Write:
        self._write_count += 1
        file.writes.append(Write(file, self._write_count, body))
        return file.writes[-1]

    def list_open_buckets(self) -> list[PlannedBucket]:
        return [bucket for bucket in self.buckets if bucket.name not in self.closed_buckets]

    def list_changeable(self) -> list[Write]:
        return [
            write
            for write in self.writes("stored")
            if write.file.is_changeable and write.file.bucket.name not in self.closed_buckets
        ]

    def changes(self) -> Iterator[SettingChange]:
        for changes in (*self.settings.values(), self.purges):
            yield from changes

    def list_allowed_values(self, setting: Setting, *, with_excuses: bool) -> list[object]:
        """Return the value of the last acknowledged change, and of all unacknowledged ones."""
        values: list[object] = [None]
        for change in self.settings[setting]:
            if change.is_acknowledged and not (with_excuses and change.is_destroyed):
                values = [
                    earlier.value
                    for earlier in self.settings[setting]
                    if not earlier.is_acknowledged
                ]
            values.append(change.value)
        return values
