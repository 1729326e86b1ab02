"""Builds pages of a bucket's change feed from the logs of all members.

A page takes two rounds: members list the keys changed after the consumer's position, and then their
owners return the current state (`file_lookup`). Nodes keep no per-consumer state. See
docs/internals/features/feed.md for the correctness argument.
"""

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import NotReady
from dynamo.features.feed.file_lookup import REPLY_TIMEOUT_S, FileLookup
from dynamo.features.feed.long_polling import LongPollRegistry
from dynamo.features.feed.messages import FeedRead
from dynamo.features.feed.rules.changes import (
    EVERYTHING,
    PAGE_MAX,
    Change,
    ChangePage,
    PositionExpired,
)
from dynamo.features.feed.rules.page import MemberNews, PageBuilder
from dynamo.features.feed.rules.position import (
    Position,
    Scope,
    decode_position,
    encode_position,
    tag_of,
)
from dynamo.features.feed.rules.sequencers import allocate_sequence_numbers
from dynamo.features.feed.rules.subscriptions import LISTENED, subscribed_until_ms
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.runtime.locks import Semaphore
from dynamo.text.phrases import format_seconds

SETTLE_S = 0.1
"""Delay that lets a write reach all owners before the file is read."""

BUSY_FILES = 10
BUSY_SETTLE_S = 0.4
"""If more than BUSY_FILES files have changed, a long poll waits BUSY_SETTLE_S to fill its page."""

LOOKUP_FILES_MAX = 128
"""Maximum files per lookup request, so that members can serve clients in between."""

LOOKUPS_MAX = 16
"""Maximum concurrent lookup rounds on this node."""

PAGE_BUDGET_S = 5.0
"""Time limit for building one page, including time spent skipping already reported changes."""

POLL_S = 10.0
"""Fallback polling interval during a long poll, in case a wake-up is lost."""

RETRY_S = 1.0
"""Polling interval while a member or file is unreadable."""


@attrs.frozen
class _PageResult:
    changes: tuple[Change, ...]
    position: Position
    has_more: bool
    pause_s: float
    """Delay before a long poll queries the members again, unless woken earlier."""

    is_complete: bool = False

    def to_page(self, scope: Scope) -> ChangePage:
        position = self.position
        return ChangePage(
            self.changes,
            encode_position(position, scope),
            self.has_more,
            position.since_ms,
            self.is_complete,
            is_scanning=bool(position.passing),
        )


@attrs.define(eq=False, repr=False)
class FeedReader:
    """Read access to the change feeds of all buckets."""

    coordinator: Coordinator
    keep_ms: int
    """The feed's retention: how long a position stays valid."""

    waiters: LongPollRegistry
    _lookup_slots: Semaphore = attrs.field(factory=lambda: Semaphore(LOOKUPS_MAX), init=False)

    @property
    def _clock(self) -> IReactorTime:
        return self.coordinator.clock

    async def read(
        self,
        bucket: str,
        after: str | None,
        *,
        wait_s: float = 0.0,
        limit: int = PAGE_MAX,
        prefix: str = "",
        with_minor: bool = False,
    ) -> ChangePage:
        """Return the changes after a position, waiting up to `wait_s` for the first.

        `after=None` starts at the current position. Positions are valid on every node, but only
        with the same `prefix` and `with_minor`.

        Raises `NoSuchBucket`, `BadRequest` (malformed position), `PositionExpired` and
        `Unavailable`.
        """
        scope = Scope(prefix.encode(), with_minor)
        started_at = self._clock.seconds()
        resume_position = (
            None if after is None or after == EVERYTHING else decode_position(after, scope)
        )
        bucket_config = await self._subscribe(bucket)
        position = resume_position or await self._initial_position(
            bucket_config, scope, with_all=after is not None
        )
        outcome = _PageResult((), position, False, 0.0)
        while after is not None or wait_s:
            with self.waiters.watch(bucket_config.bucket_id) as watch:
                is_waiting = self._clock.seconds() < started_at + wait_s
                outcome = await self._read_page(
                    bucket_config, scope, outcome.position, limit, is_waiting
                )
                now = self._clock.seconds()
                if outcome.changes or now >= started_at + max(
                    wait_s, (PAGE_BUDGET_S if outcome.has_more else 0)
                ):
                    break
                if outcome.has_more:
                    await self._sleep(0)
                else:
                    if await watch.wait(min(outcome.pause_s, started_at + wait_s - now)):
                        await self._sleep(SETTLE_S)
                    if self.waiters.is_stopped:
                        break
            bucket_config = await self.coordinator.find_bucket(bucket)
        return outcome.to_page(scope)

    async def _subscribe(self, name: str) -> Bucket:
        """Return a bucket, after ensuring that its change logs are kept for another `keep_ms`."""
        coordinator = self.coordinator
        bucket = await coordinator.find_bucket(name)
        now_ms = coordinator.wall_ms()
        until_ms = subscribed_until_ms(bucket.properties)
        if until_ms >= now_ms + self.keep_ms:
            return bucket
        # The margin limits configuration updates to about one a day.
        expiry = str(now_ms + self.keep_ms + self.keep_ms // 7)

        def extend_subscription(properties: BucketProperties) -> dict[str, str]:
            # A concurrent consumer may have extended the subscription already.
            return (
                {}
                if subscribed_until_ms(properties) >= now_ms + self.keep_ms
                else {LISTENED: expiry}
            )

        return await coordinator.change_documents(name, extend_subscription)

    async def _initial_position(self, bucket: Bucket, scope: Scope, *, with_all: bool) -> Position:
        """Return a position at the end of all logs. `with_all` adds a scan of existing files."""
        position = Position(bucket.bucket_id, 0, self.coordinator.wall_ms())
        reports = await self._read_logs(position, scope, 1, is_waiting=False)
        offsets = {tag_of(name): report.log.last for name, report in reports.items()}
        return Position(
            bucket.bucket_id,
            max(report.stamp for report in reports.values()),
            position.since_ms,
            read=offsets,
            passing=frozenset(offsets if with_all else ()),
            is_first_pass=with_all,
            skipped_ms=0 if with_all else min(report.now_ms for report in reports.values()),
        )

    def _ring_members(self) -> list[str]:
        """Return the ring's members, including those of a ring change in progress."""
        view = self.coordinator.view
        rings = [view.ring] if view.second_ring is None else [view.ring, view.second_ring]
        return sorted({member.name for ring in rings for member in ring.members})

    async def _read_logs(
        self, position: Position, scope: Scope, limit: int, *, is_waiting: bool
    ) -> dict[str, MemberNews]:
        """Read all live members' logs. Raise `NotReady` if fewer than half the nodes respond."""
        view = self.coordinator.view
        members = self._ring_members()
        # Only a few members log each file, so larger clusters need fewer entries from each.
        member_limit = min(limit, max(LOOKUP_FILES_MAX, 4 * limit // len(members)))
        calls = {}
        for name in members:
            if name == view.name or may_be_up(view, name):
                tag = tag_of(name)
                scan_key = position.passed if tag in position.passing else None
                waiter = view.name if is_waiting else ""
                offset = position.read.get(tag, 0)
                op = FeedRead(position.bucket_id, scope, offset, member_limit, scan_key, waiter)
                calls[name] = view.replica(name).call(op)
        replies, _ = await gather_replies(self._clock, calls, REPLY_TIMEOUT_S)
        reports = {name: replies[name].news for name in sorted(replies)}
        if 2 * len(hosts_of(reports)) < len(hosts_of(members)):
            missing_hosts = ", ".join(hosts_of(name for name in members if name not in reports))
            raise NotReady(
                "The change feed needs at least half of the nodes, "
                f"but {missing_hosts} did not respond."
            )
        return reports

    async def _read_page(
        self, bucket: Bucket, scope: Scope, position: Position, limit: int, is_waiting: bool
    ) -> _PageResult:
        if position.bucket_id != bucket.bucket_id:
            raise PositionExpired("This feed cursor belongs to a different or deleted bucket.")
        coordinator = self.coordinator
        requested_ms = self.coordinator.wall_ms()
        reports = await self._read_logs(position, scope, limit, is_waiting=is_waiting)
        members = self._ring_members()
        page = PageBuilder(position, reports, set(members), limit, with_minor=scope.with_minor)
        is_late = position.since_ms < requested_ms - self.keep_ms
        if is_late and page.unresumable_members:
            retention = format_seconds(self.keep_ms / 1000)
            raise PositionExpired(
                f"The feed keeps changes for {retention}, and this position is older."
            )
        await self._wait_to_settle(page, is_waiting)
        first_sequence, high_water_mark = allocate_sequence_numbers(reports, position.order, limit)
        lookup = FileLookup(
            coordinator, bucket, scope, page, set(reports), high_water_mark, is_late
        )
        await self._look_up_files(lookup)
        next_position, has_more = page.finish(first_sequence + limit, requested_ms)
        # A member that returned entries sends no wake-up, so poll it again soon.
        pause_s = SETTLE_S if any(log.entries for log in page.logs.values()) else POLL_S
        if page.is_blocked or any(
            n not in reports and may_be_up(coordinator.view, n) for n in members
        ):
            pause_s = RETRY_S
        changes = _page_changes(page, bucket, first_sequence, requested_ms)
        outcome = _PageResult(changes, next_position, has_more, pause_s, page.is_complete)
        if lookup.blocked_reason and len(outcome.changes) < limit:
            outcome = await self._read_ahead(lookup, outcome, limit - len(outcome.changes))
        if page.is_blocked and not (page.has_advanced or outcome.has_more):
            raise NotReady(
                "The change feed is temporarily unavailable. "
                f"{lookup.blocked_reason or 'A node is unresponsive.'}"
            )
        return outcome

    async def _look_up_files(self, lookup: FileLookup) -> None:
        """Look up a page's files until the page is complete or its time budget is spent."""
        page = lookup.page
        deadline = self._clock.seconds() + PAGE_BUDGET_S
        while (
            self._clock.seconds() < deadline
            and (files := page.next_files(LOOKUP_FILES_MAX)) is not None
        ):
            page.apply_findings(await self._lookup_slots.run(lookup.find_states, files))
            await self._sleep(0)  # Yield to the reactor, since local lookups may be synchronous.

    async def _read_ahead(
        self, lookup: FileLookup, outcome: _PageResult, limit: int
    ) -> _PageResult:
        """Extend a page with the changes logged after an unreadable file that blocks the cursor."""
        start = lookup.page.read_ahead_position(outcome.position)
        scope = lookup.scope
        if not start.read:
            return outcome
        reports = await self._read_logs(start, scope, limit, is_waiting=False)
        blocked_reports = {
            name: report for name, report in reports.items() if tag_of(name) in start.read
        }
        page = PageBuilder(
            start,
            blocked_reports,
            set(blocked_reports),
            limit,
            with_minor=scope.with_minor,
            is_ahead=True,
        )
        await self._wait_to_settle(page, is_waiting=False)
        first_sequence, high_water_mark = allocate_sequence_numbers(reports, start.order, limit)
        await self._look_up_files(
            attrs.evolve(lookup, page=page, members=set(reports), sequence=high_water_mark)
        )
        position, has_more = page.finish_read_ahead(outcome.position, first_sequence + limit)
        ahead_changes = _page_changes(
            page, lookup.bucket, first_sequence, self.coordinator.wall_ms()
        )
        ahead_keys = {change.key for change in ahead_changes}
        changes = (
            *(change for change in outcome.changes if change.key not in ahead_keys),
            *ahead_changes,
        )
        # Set `has_more` after reading ahead, since the consumer is not caught up.
        return _PageResult(
            changes, position, outcome.has_more or has_more or bool(ahead_changes), RETRY_S
        )

    async def _wait_to_settle(self, page: PageBuilder, is_waiting: bool) -> None:
        """Wait until the page's newest write has had time to reach all owners."""
        age_ms = page.newest_age_ms
        settle_s = BUSY_SETTLE_S if is_waiting and len(page.holders) > BUSY_FILES else SETTLE_S
        if age_ms is not None and age_ms < settle_s * 1000:
            await self._sleep(settle_s - max(age_ms, 0) / 1000)

    async def _sleep(self, seconds: float) -> None:
        await deferLater(self._clock, seconds)  # type: ignore[arg-type]


def _page_changes(
    page: PageBuilder, bucket: Bucket, first_sequence: int, now_ms: int
) -> tuple[Change, ...]:
    plain_id = NULL if versioning_of(bucket.properties) else ""
    return tuple(
        Change(
            file.decode(),
            "deleted" if state.is_deleted else "stored",
            state.version,
            plain_id if state.version_id == NULL else state.version_id,
            wall_ms_of(state.stamp) or now_ms,
            sequence,
            is_minor,
            state.is_deleted and state.is_expired,
            page.unreported_since_ms,
            state.author,
        )
        for sequence, (file, (state, is_minor)) in enumerate(page.reports.items(), first_sequence)
    )
