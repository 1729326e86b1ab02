"""Decides which files a feed page looks up and reports, and computes the next position.

Invariant: if a member's log has no unread entry for a file, the consumer knows a state at least as
new as that member's replica. An entry is therefore consumed only by a lookup that includes this
replica.

If the lookup fails, the log blocks at that entry. A second, *read-ahead* offset then reports later
changes promptly, at the cost of possible duplicates.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping, Set
from typing import NamedTuple

import msgspec

from dynamo.features.feed.rules.entries import NUMBERS_A_MS, LogExcerpt
from dynamo.features.feed.rules.position import Position, ahead_tag_of, tag_of
from dynamo.features.feed.rules.replica_states import FileState


class MemberNews(msgspec.Struct, frozen=True, array_like=True):
    """A member's log entries and scanned keys after a consumer's position."""

    log: LogExcerpt

    stamp: int
    """A reading of the member's hybrid clock."""

    now_ms: int
    """The member's current time, from which its log offsets are derived."""

    order: int
    """The highest sequence number that the member has seen (see `sequencers`)."""

    files: tuple[bytes, ...] = ()
    """The next keys of a full scan, sorted."""

    has_more_files: bool = False

    resolved_ms: int = 0
    """Watermark: all earlier writes that this member coordinated or hinted are on their owners."""


class FileFinding(NamedTuple):
    """The result of looking up a changed file."""

    state: FileState | None
    """None if there is nothing to report."""

    heard: Collection[str]
    """The members whose replicas the lookup included."""


class _Step(NamedTuple):
    """A log entry or scanned key to process."""

    number: int
    member: str
    file: bytes
    is_minor: bool


ARRIVAL_MS = 60_000
"""Assumed maximum delay before a write is logged, used while the watermark lags."""

_FULL_SCAN = ""
"""Placeholder member name for keys that come from a full scan rather than a member's log."""


class PageBuilder:
    """Builds one feed page. Alternate `next_files` and `take` until no files are left.

    `news` holds the replies of those `members` that responded. With `is_ahead`, unreadable files
    are skipped.
    """

    def __init__(
        self,
        position: Position,
        news: Mapping[str, MemberNews],
        members: Set[str],
        limit: int,
        *,
        with_minor: bool = False,
        is_ahead: bool = False,
    ) -> None:
        self._is_ahead = is_ahead
        # Consumers of minor changes also want the noncurrent versions of deleted files.
        self._skips_deleted = not with_minor
        # Mirrors compare each change with their target, so duplicates are harmless.
        self._takes_repeats = with_minor
        self._before = position
        self._news = news
        self._members = members
        self._remaining = limit
        self.logs = {name: each.log for name, each in news.items() if each.log.is_continued}
        """The logs that can be resumed at the consumer's position."""
        self._passing = [name for name in self.logs if tag_of(name) in position.passing]
        tags = {tag(name) for name in members for tag in (tag_of, ahead_tag_of)}
        self._departed = {tag: n for tag, n in position.read.items() if tag not in tags}
        """Log offsets of members that have left, kept until everything else is read."""
        ends = {name for name, log in self.logs.items() if log.is_at_end}
        is_whole = ends >= members and not (is_ahead or self._passing or self._departed)
        self._has_all_entries = is_whole
        self.holders: defaultdict[bytes, set[str]] = defaultdict(set)
        """For each file, the members that logged it or returned it in the full scan."""
        self._written: set[bytes] = set()
        """Files with a log entry that did not come from a partition transfer."""
        self._changed: set[bytes] = set()
        """Files with a log entry that is not a no-op delete."""
        self._steps = deque(self._entries() + self._scanned_files())
        self._taken: list[_Step] = []
        self._findings: dict[bytes, FileFinding] = {}
        self._unread: dict[str, _Step] = {}
        """The first entry whose file could not be read, for each log and for the full scan."""
        self._passed = position.passed
        self.reports: dict[bytes, tuple[FileState, bool]] = {}
        """The state of each file to report, and True if all its changes are minor."""
        self.has_moved = False

    def _entries(self) -> list[_Step]:
        """Merge all logs by time, so that the entries for one write are adjacent."""
        steps = []
        for name, log in self.logs.items():
            pulled = set(log.pulled)
            void = set(log.void)
            for number, file, is_minor in log.entries:
                steps.append(_Step(number, name, file, is_minor))
                self.holders[file].add(name)
                if number not in pulled:
                    self._written.add(file)
                if number not in void:
                    self._changed.add(file)
        return sorted(steps)

    def _scanned_files(self) -> list[_Step]:
        """Return the next scanned keys, up to the point that all scanned members have reached."""
        lists = [(name, self._news[name]) for name in self._passing]
        ends = [news.files[-1] for _, news in lists if news.has_more_files]
        self._passing_holders: defaultdict[bytes, set[str]] = defaultdict(set)
        last = min(ends, default=None)
        for name, news in lists:
            for file in news.files:
                if last is None or file <= last:
                    self._passing_holders[file].add(name)
                    self.holders[file].add(name)
        return [_Step(0, _FULL_SCAN, file, False) for file in sorted(self._passing_holders)]

    @property
    def strangers(self) -> list[str]:
        """The responding members whose logs cannot be resumed, and that need a full scan."""
        return [name for name in self._news if name not in self.logs]

    @property
    def youngest_ms(self) -> int | None:
        """The age of the newest entry if all logs are read to the end, else None."""
        if not all(log.is_at_end for log in self.logs.values()):
            return None
        ages = [
            self._news[name].now_ms - log.entries[-1][0] // NUMBERS_A_MS
            for name, log in self.logs.items()
            if log.entries
        ]
        return min(ages, default=None)

    def next_files(self, count: int) -> list[bytes] | None:
        """Return up to `count` files to look up, or None if the page is complete."""
        if not self._steps or not self._remaining:
            return None
        files: dict[bytes, None] = {}
        count = min(count, self._remaining)
        while self._steps:
            step = self._steps[0]
            if step.member not in self._unread and step.file not in self._findings:
                if len(files) == count and step.file not in files:
                    break
                files[step.file] = None
            self._taken.append(self._steps.popleft())
        return list(files)

    def take(self, findings: Mapping[bytes, FileFinding]) -> None:
        """Apply lookup results. A missing result blocks the logs that contain that file."""
        self._findings.update(findings)
        taken, self._taken = self._taken, []
        for at, step in enumerate(taken):
            if step.member in self._unread:
                continue
            finding = self._findings.get(step.file)
            if self._is_ahead and finding is None:
                continue
            if finding is None or not (self._is_ahead or self._was_queried(step, finding)):
                self._unread[step.member] = step
            elif not self._report(step, finding.state):
                self._steps.extendleft(reversed(taken[at:]))
                return

    def _was_queried(self, step: _Step, finding: FileFinding) -> bool:
        if step.member != _FULL_SCAN:
            return step.member in finding.heard
        return self._passing_holders[step.file].issubset(finding.heard)

    def _report(self, step: _Step, state: FileState | None) -> bool:
        """Consume an entry, and report its file if needed. Return False if the page is full."""
        is_first = step.member == _FULL_SCAN and self._before.is_first_pass
        if state is not None and not (is_first and state.is_deleted and self._skips_deleted):
            known = self.reports.get(step.file)
            if known is None and not self._remaining:
                return False
            if known is None or known[1]:
                self._remaining -= known is None
                self.reports[step.file] = state, step.is_minor
        if step.member == _FULL_SCAN:
            self._passed = step.file
        self.has_moved = True
        return True

    def is_read(self, member: str, file: bytes) -> bool:
        """Return True if a member has no unread log entry or pending scan for this file."""
        log = self.logs.get(member)
        if log is None or not log.is_at_end or member in self.holders[file]:
            return False
        return member not in self._passing or file <= self._before.passed

    def has_only_moved(self, file: bytes, state: FileState) -> bool:
        """Return True if a file appears only because of rebalancing, without a new write."""
        before = self._before
        is_old = state.is_dated and state.touched_ms < max(before.skipped_ms, before.resolved_ms)
        return is_old and file not in self._written and not self._takes_repeats

    def is_void(self, file: bytes, owners: Set[str]) -> bool:
        """Return True if all owners logged only no-op deletes for this file.

        This requires the complete logs of all members, including any that just left.
        """
        is_void = file not in self._changed and owners <= self.holders[file]
        return is_void and self._has_all_entries and not self._takes_repeats

    def is_known(
        self, state: FileState, witnesses: Set[str], suffice: Callable[[Set[str]], bool]
    ) -> bool:
        """Return True if a state was already reported to the consumer.

        `witnesses` are members with exactly this state and no unread entries for it. One is enough,
        unless the state predates the consumer or has attributes (a minor change may have masked
        another). Then a majority (`suffice`) is needed until the state is below the watermark.
        """
        has_notes = state.version is not None and bool(state.version.notes)
        is_resolved = state.touched_ms < self._before.resolved_ms and not self._takes_repeats
        if is_resolved or (state.stamp > self._before.began and not has_notes):
            return bool(witnesses)
        return suffice(witnesses)

    @property
    def unread_ms(self) -> int:
        """The time since which writes may not have been reported to the consumer."""
        before = self._before
        return max(before.skipped_ms, before.resolved_ms, before.since_ms - ARRIVAL_MS)

    @property
    def is_blocked(self) -> bool:
        """True if a log or the full scan is blocked by an unreadable file."""
        return bool(self._unread)

    @property
    def is_complete(self) -> bool:
        """True if the page has consumed all entries of all members."""
        return self._has_all_entries and not (self._unread or self._steps)

    def read_ahead_position(self, behind: Position) -> Position:
        """Return the position for reading past unreadable files, given the regular cursor."""
        read = {
            tag_of(name): behind.read.get(ahead_tag_of(name), behind.read[tag_of(name)])
            for name in self._unread
            if name != _FULL_SCAN
        }
        return msgspec.structs.replace(behind, read=read, passing=frozenset())

    def finish_ahead(self, behind: Position, order: int) -> tuple[Position, bool]:
        """Return the cursor with updated read-ahead offsets, and whether more entries remain."""
        reached, has_more = self.finish(order, behind.since_ms)
        marks = {ahead_tag_of(name): reached.read[tag_of(name)] for name in self._news}
        return msgspec.structs.replace(behind, read=behind.read | marks, order=order), has_more

    def finish(self, order: int, now_ms: int) -> tuple[Position, bool]:
        """Return the position after the page, and whether more is available immediately."""
        before = self._before
        unread = dict(self._unread)
        for step in self._steps:
            unread.setdefault(step.member, step)
        tags = {tag_of(name) for name in self._members if name not in self._news}
        # An unresponsive member drops out of the current scan, and is scanned later.
        read = {tag: n for tag, n in before.read.items() if tag in tags - before.passing}
        times = [now_ms]
        for name, log in self.logs.items():
            read[tag_of(name)] = self._last_before(unread[name]) if name in unread else log.last
            if name in unread or not log.is_at_end:
                times.append((unread[name].number if name in unread else log.last) // NUMBERS_A_MS)
        passing = self._passing
        passed = self._passed
        is_first = before.is_first_pass
        if _FULL_SCAN not in unread and not any(
            self._news[name].has_more_files for name in passing
        ):
            passing = self.strangers
            passed = b""
            is_first = False
            read.update({tag_of(name): self._news[name].log.last for name in passing})
        for name in sorted(self._members):
            ahead = before.read.get(ahead_tag_of(name), 0)
            if ahead > read.get(tag_of(name), ahead):
                read[ahead_tag_of(name)] = ahead
        # Until its scan ends, a member may have unreported tombstones of any age.
        since_ms = before.since_ms if passing and not is_first else max(before.since_ms, min(times))
        more = [name for name, log in self.logs.items() if name in unread or not log.is_at_end]
        more += [_FULL_SCAN] if passing else []
        if more:
            read |= {tag: n for tag, n in self._departed.items() if tag not in before.passing}
        position = Position(
            before.bucket_id,
            before.began,
            since_ms,
            order,
            read,
            frozenset(map(tag_of, passing)),
            passed,
            is_first,
            before.skipped_ms,
            before.resolved_ms if more else self._resolve(now_ms),
        )
        return position, any(name not in self._unread for name in more)

    def _resolve(self, now_ms: int) -> int:
        """Return the watermark for a consumer that has read all logs to the end."""
        times = [self._news[name].resolved_ms if name in self.logs else 0 for name in self._members]
        return max(self._before.resolved_ms, min([now_ms, *times]))

    def _last_before(self, step: _Step) -> int:
        """Return the log offset just before this entry."""
        entries = self.logs[step.member].entries
        earlier = [number for number, _, _ in entries if number < step.number]
        return earlier[-1] if earlier else self._before.read[tag_of(step.member)]
