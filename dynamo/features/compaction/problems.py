"""Tells the operator of unused space in the database, and what to do if it cannot be freed."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import attrs

from dynamo.errors import Corrupt, StorageFull
from dynamo.features.compaction.rules import FILE_SHARE_MIN, Usage
from dynamo.features.compaction.task import CompactionError, StoreCompactor
from dynamo.kernel.background.snapshot_hold import HOLD_REASON, SnapshotHold
from dynamo.kernel.hosts import host_of
from dynamo.kernel.storage.disk.engine import Engine
from dynamo.kernel.storage.disk.lmdb_copy import SPARE_FOLDER
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.phrases import format_size


@attrs.frozen
class CompactionProblems:
    """Implements `ProblemSource`."""

    _task: StoreCompactor
    _engine: Engine
    _hold: SnapshotHold
    _member: str
    _store_dir: Path

    @property
    def _database(self) -> str:
        return f"The database of {host_of(self._member)} in {self._store_dir}"

    def problems(self) -> Iterator[Problem]:
        usage = self._task.usage
        gain_bytes = self._task.policy.gain_bytes
        if usage is None:
            return
        if self._engine.spare_file:
            yield self._describe_spare_file(usage)
        elif not gain_bytes:
            return
        elif self._task.error is not None:
            yield self._describe_failure(usage, gain_bytes, self._task.error)
        elif self._task.choose_destination(usage) != "nowhere":
            yield Problem(
                "compaction_pending",
                "note",
                self._member,
                self._describe_gain(gain_bytes),
                "The node compacts it, and the space then returns to the disk. One node compacts "
                "at a time, and keeps serving.",
            )
        elif (
            gain_bytes > usage.capacity_bytes
            or usage.free_page_bytes >= FILE_SHARE_MIN * usage.file_bytes
        ):
            yield self._describe_shortage(usage, gain_bytes)

    def _describe_gain(self, gain_bytes: int) -> str:
        return f"{self._database} has {format_size(gain_bytes)} of unused space."

    def _describe_shortage(self, usage: Usage, gain_bytes: int) -> Problem:
        impact = (
            "Only files up to 64 KiB can use that space until the database is compacted. That "
            f"needs {format_size(usage.needed_bytes)} for a copy, and the disk has "
            f"{format_size(usage.available_bytes)} for it."
        )
        if usage.spare_free_bytes is not None:
            impact += (
                f" {self._store_dir / SPARE_FOLDER} has {format_size(usage.spare_free_bytes)} free."
            )
        remedies = [_suggest_freeing(usage)]
        if usage.can_return:
            remedies.insert(0, self._suggest_spare(usage))
        if usage.fits_spare and self._hold.is_active():
            remedies[0] = Remedy(HOLD_REASON, "dynamo snapshot release")
        return Problem(
            "compaction_blocked",
            "warn" if gain_bytes > usage.capacity_bytes else "note",
            self._member,
            self._describe_gain(gain_bytes),
            impact,
            tuple(remedies),
        )

    def _describe_failure(self, usage: Usage, gain_bytes: int, error: CompactionError) -> Problem:
        remedies = []
        if error.kind is Corrupt:
            text = (
                "Repair the corrupt rows. Restore or delete the files that remain damaged. If none "
                f"is listed, create the file {self._store_dir / 'suspect'} and restart the node."
            )
            remedies.append(Remedy(text, "dynamo scrub"))
        elif error.kind is StorageFull:
            remedies.append(self._suggest_spare(usage))
        retry = Remedy("The node tries again within an hour, or at once after a restart.")
        return Problem(
            "compaction_blocked",
            "warn",
            self._member,
            self._describe_gain(gain_bytes),
            f"Its compaction has failed, and has changed nothing. {error.message}",
            (*remedies, retry),
        )

    def _describe_spare_file(self, usage: Usage) -> Problem:
        impact = (
            "The node copies it back by itself. Until then, keep that disk mounted, and include it "
            "in any snapshot."
        )
        is_stuck = self._task.choose_destination(usage) == "nowhere" and not self._task.is_copying
        if self._task.error is not None:
            impact += f" The last attempt has failed. {self._task.error.message}"
        return Problem(
            "compaction_pending",
            "warn",
            self._member,
            f"{self._database} is temporarily stored in {self._engine.spare_file}.",
            impact,
            (_suggest_freeing(usage),) if is_stuck else (),
        )

    def _suggest_spare(self, usage: Usage) -> Remedy:
        link = shlex.quote(str(self._store_dir / SPARE_FOLDER))
        return Remedy(
            f"On {host_of(self._member)}, link a directory on another disk, which has "
            f"{format_size(usage.needed_bytes)} free and which the node may write to. The node "
            "compacts through it while it serves. Once the node has removed the link, you can "
            "delete the directory.",
            f"ln -sfn DIRECTORY {link}",
        )


def _suggest_freeing(usage: Usage) -> Remedy:
    missing_bytes = usage.needed_bytes - usage.available_bytes
    return Remedy(
        f"Free {format_size(missing_bytes)} on the database's disk, delete as many bytes of small "
        "files, or enlarge that disk."
    )
