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

    `reports` holds the replies of those `members` that responded. With `is_ahead`, unreadable files
    are skipped.
    """

    def __init__(
        self,
        position: Position,
        reports: Mapping[str, MemberNews],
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
        self._news = reports
        self._members = members
        self._remaining = limit
        self.logs = {
            name: report.log for name, report in reports.items() if report.log.is_continued
        }
        """The logs that can be resumed at the consumer's position."""
        self._passing = [name for name in self.logs if tag_of(name) in position.passing]
        tags = {tag(name) for name in members for tag in (tag_of, ahead_tag_of)}
        self._departed = {tag: n for tag, n in position.read.items() if tag not in tags}
        """Log offsets of members that have left, kept until everything else is read."""
        drained_members = {name for name, log in self.logs.items() if log.is_at_end}
        has_all_entries = drained_members >= members and not (
            is_ahead or self._passing or self._departed
        )
        self._has_all_entries = has_all_entries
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
        items = []
        for name, log in self.logs.items():
            pulled_offsets = set(log.pulled)
            void_offsets = set(log.void)
            for offset, file, is_minor in log.entries:
                items.append(_Step(offset, name, file, is_minor))
                self.holders[file].add(name)
                if offset not in pulled_offsets:
                    self._written.add(file)
                if offset not in void_offsets:
                    self._changed.add(file)
        return sorted(items)

    def _scanned_files(self) -> list[_Step]:
        """Return the next scanned keys, up to the point that all scanned members have reached."""
        scans = [(name, self._news[name]) for name in self._passing]
        last_keys = [report.files[-1] for _, report in scans if report.has_more_files]
        self._passing_holders: defaultdict[bytes, set[str]] = defaultdict(set)
        stop_key = min(last_keys, default=None)
        for name, report in scans:
            for file in report.files:
                if stop_key is None or file <= stop_key:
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
            item = self._steps[0]
            if item.member not in self._unread and item.file not in self._findings:
                if len(files) == count and item.file not in files:
                    break
                files[item.file] = None
            self._taken.append(self._steps.popleft())
        return list(files)

    def take(self, findings: Mapping[bytes, FileFinding]) -> None:
        """Apply lookup results. A missing result blocks the logs that contain that file."""
        self._findings.update(findings)
        items, self._taken = self._taken, []
        for index, item in enumerate(items):
            if item.member in self._unread:
                continue
            finding = self._findings.get(item.file)
            if self._is_ahead and finding is None:
                continue
            if finding is None or not (self._is_ahead or self._was_queried(item, finding)):
                self._unread[item.member] = item
            elif not self._report(item, finding.state):
                self._steps.extendleft(reversed(items[index:]))
                return

    def _was_queried(self, item: _Step, finding: FileFinding) -> bool:
        if item.member != _FULL_SCAN:
            return item.member in finding.heard
        return self._passing_holders[item.file].issubset(finding.heard)

    def _report(self, item: _Step, state: FileState | None) -> bool:
        """Consume an entry, and report its file if needed. Return False if the page is full."""
        is_initial_scan = item.member == _FULL_SCAN and self._before.is_first_pass
        if state is not None and not (is_initial_scan and state.is_deleted and self._skips_deleted):
            earlier_report = self.reports.get(item.file)
            if earlier_report is None and not self._remaining:
                return False
            if earlier_report is None or earlier_report[1]:
                self._remaining -= earlier_report is None
                self.reports[item.file] = state, item.is_minor
        if item.member == _FULL_SCAN:
            self._passed = item.file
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
        position = self._before
        is_old = state.is_dated and state.touched_ms < max(
            position.skipped_ms, position.resolved_ms
        )
        return is_old and file not in self._written and not self._takes_repeats

    def is_void(self, file: bytes, owners: Set[str]) -> bool:
        """Return True if all owners logged only no-op deletes for this file.

        This requires the complete logs of all members, including any that just left.
        """
        is_void = file not in self._changed and owners <= self.holders[file]
        return is_void and self._has_all_entries and not self._takes_repeats

    def is_known(
        self, state: FileState, witnesses: Set[str], is_majority: Callable[[Set[str]], bool]
    ) -> bool:
        """Return True if a state was already reported to the consumer.

        `witnesses` are members with exactly this state and no unread entries for it. One is enough,
        unless the state predates the consumer or has attributes (a minor change may have masked
        another). Then a majority (`is_majority`) is needed until the state is below the watermark.
        """
        has_notes = state.version is not None and bool(state.version.notes)
        is_resolved = state.touched_ms < self._before.resolved_ms and not self._takes_repeats
        if is_resolved or (state.stamp > self._before.began and not has_notes):
            return bool(witnesses)
        return is_majority(witnesses)

    @property
    def unread_ms(self) -> int:
        """The time since which writes may not have been reported to the consumer."""
        position = self._before
        return max(position.skipped_ms, position.resolved_ms, position.since_ms - ARRIVAL_MS)

    @property
    def is_blocked(self) -> bool:
        """True if a log or the full scan is blocked by an unreadable file."""
        return bool(self._unread)

    @property
    def is_complete(self) -> bool:
        """True if the page has consumed all entries of all members."""
        return self._has_all_entries and not (self._unread or self._steps)

    def read_ahead_position(self, cursor: Position) -> Position:
        """Return the position for reading past unreadable files, given the regular cursor."""
        offsets = {
            tag_of(name): cursor.read.get(ahead_tag_of(name), cursor.read[tag_of(name)])
            for name in self._unread
            if name != _FULL_SCAN
        }
        return msgspec.structs.replace(cursor, read=offsets, passing=frozenset())

    def finish_ahead(self, cursor: Position, sequence: int) -> tuple[Position, bool]:
        """Return the cursor with updated read-ahead offsets, and whether more entries remain."""
        ahead_position, has_more = self.finish(sequence, cursor.since_ms)
        ahead_offsets = {
            ahead_tag_of(name): ahead_position.read[tag_of(name)] for name in self._news
        }
        return msgspec.structs.replace(
            cursor, read=cursor.read | ahead_offsets, order=sequence
        ), has_more

    def finish(self, sequence: int, now_ms: int) -> tuple[Position, bool]:
        """Return the position after the page, and whether more is available immediately."""
        old_position = self._before
        first_unread = dict(self._unread)
        for item in self._steps:
            first_unread.setdefault(item.member, item)
        tags = {tag_of(name) for name in self._members if name not in self._news}
        # An unresponsive member drops out of the current scan, and is scanned later.
        offsets = {
            tag: n for tag, n in old_position.read.items() if tag in tags - old_position.passing
        }
        times_ms = [now_ms]
        for name, log in self.logs.items():
            offsets[tag_of(name)] = (
                self._last_before(first_unread[name]) if name in first_unread else log.last
            )
            if name in first_unread or not log.is_at_end:
                times_ms.append(
                    (first_unread[name].number if name in first_unread else log.last)
                    // NUMBERS_A_MS
                )
        scanned_members = self._passing
        scan_key = self._passed
        is_first_pass = old_position.is_first_pass
        if _FULL_SCAN not in first_unread and not any(
            self._news[name].has_more_files for name in scanned_members
        ):
            scanned_members = self.strangers
            scan_key = b""
            is_first_pass = False
            offsets.update({tag_of(name): self._news[name].log.last for name in scanned_members})
        for name in sorted(self._members):
            ahead_offset = old_position.read.get(ahead_tag_of(name), 0)
            if ahead_offset > offsets.get(tag_of(name), ahead_offset):
                offsets[ahead_tag_of(name)] = ahead_offset
        # Until its scan ends, a member may have unreported tombstones of any age.
        since_ms = (
            old_position.since_ms
            if scanned_members and not is_first_pass
            else max(old_position.since_ms, min(times_ms))
        )
        unfinished_members = [
            name for name, log in self.logs.items() if name in first_unread or not log.is_at_end
        ]
        unfinished_members += [_FULL_SCAN] if scanned_members else []
        if unfinished_members:
            offsets |= {
                tag: n for tag, n in self._departed.items() if tag not in old_position.passing
            }
        position = Position(
            old_position.bucket_id,
            old_position.began,
            since_ms,
            sequence,
            offsets,
            frozenset(map(tag_of, scanned_members)),
            scan_key,
            is_first_pass,
            old_position.skipped_ms,
            old_position.resolved_ms if unfinished_members else self._resolve(now_ms),
        )
        return position, any(name not in self._unread for name in unfinished_members)

    def _resolve(self, now_ms: int) -> int:
        """Return the watermark for a consumer that has read all logs to the end."""
        watermarks = [
            self._news[name].resolved_ms if name in self.logs else 0 for name in self._members
        ]
        return max(self._before.resolved_ms, min([now_ms, *watermarks]))

    def _last_before(self, item: _Step) -> int:
        """Return the log offset just before this entry."""
        entries = self.logs[item.member].entries
        earlier_offsets = [offset for offset, _, _ in entries if offset < item.number]
        return earlier_offsets[-1] if earlier_offsets else self._before.read[tag_of(item.member)]
