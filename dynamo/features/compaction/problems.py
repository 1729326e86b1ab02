"""Tells the operator of unused space in the database, and what to do if it cannot be freed."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import attrs

from dynamo.api.problems import Remedy
from dynamo.features.compaction.retries import Cause, Setback
from dynamo.features.compaction.rules import FILE_SHARE_MIN, Usage
from dynamo.features.compaction.task import StoreCompactor
from dynamo.kernel.background.snapshot_hold import HOLD_REASON, SnapshotHold
from dynamo.kernel.hosts import host_of
from dynamo.kernel.storage.disk.engine import Engine
from dynamo.kernel.storage.disk.lmdb_locations import SPARE_FOLDER
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names, format_size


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
        if self._engine.spare_file or self._task.is_leaving:
            yield self._describe_stay_in_spare()
            return
        if self._task.old_copies:
            yield self._describe_old_copies()
        usage = self._task.usage
        setback = self._task.setback
        gain_bytes = self._task.policy.gain_bytes
        is_blocked = usage is not None and self._task.choose_route(usage) is None
        if setback is not None and not (is_blocked and setback.lacked_space):
            yield self._describe_setback(usage, setback)
        elif usage is None or not gain_bytes:
            return
        elif not is_blocked:
            yield Problem(
                "compaction_pending",
                "note",
                self._member,
                self._describe_gain(gain_bytes),
                "The node compacts it, and the space then returns to the disk. One node compacts "
                "at a time, and keeps serving.",
            )
        elif (
            setback is not None
            or gain_bytes > usage.capacity_bytes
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
                f" {self._store_dir / SPARE_FOLDER} has {format_size(usage.spare_free_bytes)} for "
                "it on another disk."
            )
        remedies = [_suggest_freeing(usage)]
        if usage.spare_contents and not usage.fits_spare:
            remedies.append(
                Remedy(
                    f"Other compactions have left {format_names(usage.spare_contents)}. Delete one "
                    "only if no node and no snapshot has a store/data.mdb that links to it."
                )
            )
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

    def _describe_setback(self, usage: Usage | None, setback: Setback) -> Problem:
        remedies = []
        if setback.cause is Cause.CORRUPTION:
            text = (
                "Repair the corrupt rows. Restore the files that remain damaged, or delete them if "
                "no object lock forbids it. If none is listed, create the file "
                f"{self._store_dir / 'suspect'} and restart the node."
            )
            remedies.append(Remedy(text, "dynamo scrub"))
        elif (
            usage is not None
            and setback.cause is not Cause.WRITES
            and (setback.lacked_space or usage.spare_dir)
        ):
            remedies.append(self._suggest_spare(usage))
        has_failed = not setback.gave_way
        delay = "a day" if setback.cause is Cause.UPLOADS else "an hour"
        retry = Remedy(
            f"The node tries again within {delay}, or at once if you hurry the task `compaction`."
        )
        gain_bytes = self._task.policy.gain_bytes
        outcome = "has failed" if has_failed else "was abandoned"
        return Problem(
            "compaction_blocked",
            "warn" if has_failed else "note",
            self._member,
            self._describe_gain(gain_bytes)
            if gain_bytes
            else f"{self._database} is not compacted.",
            f"Its compaction {outcome}, and has changed nothing. {setback.message}",
            (*remedies, retry),
        )

    def _describe_stay_in_spare(self) -> Problem:
        usage = self._task.usage
        impact = "The node copies it back by itself. Until then, that is its only database."
        if self._task.setback is not None:
            impact += f" The last attempt has failed. {self._task.setback.message}"
        remedies = [Remedy("Keep the node running, and keep that directory and its disk.")]
        if self._task.is_paused and not self._task.is_copying:
            remedies.append(Remedy("Resume the task `compaction`, whose pause delays the return."))
        if (
            usage is not None
            and not self._task.is_copying
            and usage.needed_bytes > usage.free_bytes
        ):
            size = format_size(usage.needed_bytes - usage.free_bytes)
            remedies.append(Remedy(f"Free {size} on the disk of {self._store_dir}, or enlarge it."))
        place = self._engine.spare_file or self._store_dir / SPARE_FOLDER
        # The hold for snapshots recognizes this problem by its code and severity.
        return Problem(
            "compaction_pending",
            "warn",
            self._member,
            f"{self._database} is temporarily stored in {place}.",
            impact,
            tuple(remedies),
        )

    def _describe_old_copies(self) -> Problem:
        folders = self._task.old_copies
        return Problem(
            "compaction_leftover",
            "note",
            self._member,
            f"{self._database} has left a copy in {format_names(folders)}.",
            "The node no longer uses it, and never deletes it. It holds the small files of that "
            "time, including those that were deleted since.",
            (
                Remedy(
                    f"Delete it on {host_of(self._member)}, but only if no other node and no "
                    "snapshot has a store/data.mdb that links to it.",
                    shlex.join(("rm", "-r", *folders)),
                ),
            ),
        )

    def _suggest_spare(self, usage: Usage) -> Remedy:
        link = shlex.quote(str(self._store_dir / SPARE_FOLDER))
        return Remedy(
            f"On {host_of(self._member)}, link a directory on another disk, which has "
            f"{format_size(usage.needed_bytes)} free and which the node may write to. It must not "
            "be temporary, as /var/tmp is. The node moves its database there and back while it "
            "serves. Keep the directory until the node has removed the link.",
            f"ln -sfn DIRECTORY {link}",
        )


def _suggest_freeing(usage: Usage) -> Remedy:
    return Remedy(
        f"Free {format_size(usage.missing_bytes)} on the database's disk, delete as many bytes of "
        "small files, or enlarge that disk."
    )
