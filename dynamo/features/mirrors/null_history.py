"""Preserves a versioned cluster's copies of the version `null`, for the native protocol.

Such a target can have several (see `rules.null_versions`): its own `null`, the versions that plain
S3 requests stored while only the target was versioned, and *aliases*. An alias is a version `null`
under an id of its own, because the target's `null` is an earlier one that must stay.
"""

from collections.abc import Sequence

import attrs

from dynamo.features.mirrors.mismatches import Mismatch, mark_hidden, mismatch_from_ruling
from dynamo.features.mirrors.read_copies import copy_from_reply
from dynamo.features.mirrors.rules.last_copies import OverwriteGuard, TargetCopy
from dynamo.features.mirrors.rules.null_versions import is_alias, make_alias
from dynamo.features.mirrors.rules.offers import Reply
from dynamo.features.mirrors.source_bucket import (
    ABSENT,
    SourceVersion,
    find_newest_live,
    summarize_source,
)
from dynamo.features.mirrors.target_history import TargetHistory
from dynamo.features.s3_client.listing import ListingEntry
from dynamo.features.versioning.rules.import_order import Rank
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, stamp_of

_SERVES_HISTORY = Mismatch(
    "failed",
    reason="The target serves an overwritten or deleted version of this file, and may have its "
    "last copy. Upload or delete the file again at the source, without a condition. Or erase that "
    "version on the target, and run `dynamo mirror resume`.",
    refused_bytes=0,
    is_hidden=True,
)
"""Only an erasure could make the target serve the right version, so the operator must decide."""


@attrs.define
class NullHistoryPlan:
    """What to do about one file's copies of `null`. Ids are those of the target."""

    settled_ids: set[str] = attrs.field(factory=set)
    """The versions for which nothing is offered."""

    mismatches: list[Mismatch] = attrs.field(factory=list)
    needs_alias: bool = False

    current_copy_id: str = ""
    """The version that a plain S3 request stored for the source's present `null`."""

    erased_ids: list[str] = attrs.field(factory=list)
    marker_stamp: int = 0
    """The position of a delete marker that must hide the history, or 0."""


@attrs.define(eq=False, repr=False)
class NullHistoryReview:
    """Compares one file's copies of `null` with the source."""

    key: str
    originals: Sequence[SourceVersion]
    current_rank: Rank | None
    """The rank of the version or delete marker that the target should serve."""

    history: TargetHistory
    guard: OverwriteGuard
    site: str

    _plan: NullHistoryPlan = attrs.field(factory=NullHistoryPlan)

    @property
    def null(self) -> SourceVersion:
        nulls = (original for original in self.originals if original.id == NULL)
        return next(nulls, SourceVersion(self.key, NULL, ABSENT))

    @property
    def alias(self) -> str:
        """The id under which the source's present `null` is stored above the history.

        A restored `null` keeps its old position, which the history may have passed. Its new
        timestamp is used unless that would hide another version.
        """
        null = self.null
        hides_version = any(
            null.rank < other.rank and other.rank[0] <= null.version.stamp
            for other in self.originals
            if not other.version.deleted
        )
        return make_alias(self.site, null.rank[0] if hides_version else null.version.stamp)

    async def make_plan(self, earlier_null: Reply | None) -> NullHistoryPlan:
        """Review the history. `earlier_null` describes a `null` that an offer would replace."""
        records = {
            original.id: original
            for original in self.originals
            if original.summary.stamp is not None
        }
        entries = await self.history.list_in_target_order(self.key)
        remaining: list[TargetCopy | None] = [None]  # None stands for anything but history.
        for entry in entries:
            copy = None
            if entry.id == NULL:
                copy = await self._review_own_null(earlier_null, is_latest=entry is entries[-1])
            elif entry.id not in records:
                copy = await self._review_other_id(entry, follows_history=remaining[-1] is not None)
            record = records.get(entry.id) if copy is None else None
            is_leaving = record and record.version.deleted and self.guard.deletes == "all"
            if not (is_leaving or entry.id in self._plan.erased_ids):
                remaining.append(copy)
        for served in reversed(remaining):
            if served is None or not self._review_served(served):
                break
        return self._plan

    async def _review_own_null(self, reply: Reply | None, *, is_latest: bool) -> TargetCopy | None:
        """Return the target's `null` if it stays. Otherwise the usual offer decides about it."""
        if reply is None:
            return None
        copy = copy_from_reply(reply, NULL, NULL)
        if self.guard.decide_erasure(self.key, copy, self.null.summary) != ("kept", ""):
            return None
        # Whoever suspends versioning at the target lets writes replace its current `null`.
        if is_latest and self.guard.deletes == "all" and await self.history.is_suspended():
            return None
        self._plan.mismatches.append(Mismatch("kept"))
        if self.null.version.deleted:
            self._plan.settled_ids.add(NULL)
        else:
            self._plan.needs_alias = True
        return copy

    async def _review_other_id(
        self, entry: ListingEntry, *, follows_history: bool
    ) -> TargetCopy | None:
        """Return a version with an id that the source lacks, if it is a copy of `null`."""
        plan = self._plan
        null = self.null
        if is_alias(self.site, entry.id):
            # The listing does not show when an alias arrived, and the mirror also makes up markers.
            is_ours = not entry.is_marker
            stamp = stamp_of(entry.id)
            copy = TargetCopy(entry.etag, stamp, 0, is_ours, NULL, entry.id, entry.is_marker)
        else:
            _, copy = await self.history.describe_version(entry)
            if not (follows_history if entry.is_marker else copy.is_ours and copy.id == NULL):
                return None
        plan.settled_ids.add(entry.id)
        if not null.version.deleted and entry.id == self.alias:
            plan.needs_alias = True
            return None
        if not null.version.deleted and copy.stamp == null.version.stamp:
            plan.current_copy_id = entry.id
            return copy
        ruling, risk = self.guard.decide_erasure(self.key, copy, null.summary)
        if ruling == "go":
            plan.erased_ids.append(entry.id)
        else:
            plan.mismatches.append(mismatch_from_ruling(ruling, risk, copy, "extra"))
        return copy

    def _review_served(self, copy: TargetCopy) -> bool:
        """Check that the history does not take the place of the source's current state.

        Return True if this is a marker to erase, after which the target serves an earlier version.
        """
        plan = self._plan
        version_id = copy.target_version
        stamp = copy.stamp if version_id == NULL else stamp_of(version_id)
        current = find_newest_live(self.originals)
        is_current = current is self.null and version_id == plan.current_copy_id
        is_above = self.current_rank is not None and stamp > self.current_rank[0] and not is_current
        has_file = current is not None and not is_delete_marker(current.version)
        if copy.is_marker:
            if is_above and has_file:
                plan.erased_ids.append(version_id)
            return is_above and has_file
        if current is None or (is_above and not has_file):
            source = summarize_source(self.originals, None)
            ruling, risk = self.guard.decide_overwrite(self.key, copy, source)
            if ruling == "go":
                plan.marker_stamp = stamp + 1
                return False
            if not risk:
                plan.mismatches.append(mismatch_from_ruling(ruling, risk, copy, "extra"))
        is_at_risk = any(mismatch.risk for mismatch in plan.mismatches)  # That takes precedence.
        if is_above and self.guard.deletes == "all" and not is_at_risk:
            plan.mismatches.append(_SERVES_HISTORY)
        elif is_above:
            plan.mismatches.append(mark_hidden(Mismatch("kept")))
        return False
