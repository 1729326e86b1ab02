"""Decides which files a feed page looks up and reports, and computes the next position.

Invariant: if a member's log has no unread entry for a file, the consumer knows a state at least as
new as that member's replica. An entry is therefore consumed only by a lookup that includes this
replica.

If the lookup fails, the log blocks at that entry. A second, *read-ahead* offset then reports later
changes promptly, at the cost of possible duplicates.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping, Set
from typing import NamedTuple

import msgspec

from dynamo.features.feed.rules.entries import OFFSETS_PER_MS, LogExcerpt
from dynamo.features.feed.rules.position import Position, read_ahead_tag, tag_of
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


class FileLookupResult(NamedTuple):
    """The result of looking up a changed file."""

    state: FileState | None
    """None if there is nothing to report."""

    responders: Collection[str]
    """The members whose replicas the lookup included."""


class _WorkItem(NamedTuple):
    """A log entry or scanned key to process."""

    offset: int
    member: str
    file: bytes
    is_minor: bool


ARRIVAL_MS = 60_000
"""Assumed maximum delay before a write is logged, used while the watermark lags."""

_FULL_SCAN = ""
"""Placeholder member name for keys that come from a full scan rather than a member's log."""


class PageBuilder:
    """Builds one feed page. Alternate `next_files` and `apply_findings` until no files are left.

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
        self._allows_duplicates = with_minor
        self._position = position
        self._member_reports = reports
        self._members = members
        self._remaining = limit
        self.logs = {
            name: report.log for name, report in reports.items() if report.log.is_continued
        }
        """The logs that can be resumed at the consumer's position."""
        self._scanned_members = [name for name in self.logs if tag_of(name) in position.passing]
        tags = {tag(name) for name in members for tag in (tag_of, read_ahead_tag)}
        self._departed_offsets = {tag: n for tag, n in position.read.items() if tag not in tags}
        """Log offsets of members that have left, kept until everything else is read."""
        drained_members = {name for name, log in self.logs.items() if log.is_at_end}
        self._has_all_entries = drained_members >= members and not (
            is_ahead or self._scanned_members or self._departed_offsets
        )
        self.holders: defaultdict[bytes, set[str]] = defaultdict(set)
        """For each file, the members that logged it or returned it in the full scan."""
        self._written_files: set[bytes] = set()
        """Files with a log entry that did not come from a partition transfer."""
        self._changed_files: set[bytes] = set()
        """Files with a log entry that is not a no-op delete."""
        self._pending = deque(self._merge_logs() + self._scanned_files())
        self._in_flight: list[_WorkItem] = []
        self._findings: dict[bytes, FileLookupResult] = {}
        self._blockers: dict[str, _WorkItem] = {}
        """The first entry whose file could not be read, for each log and for the full scan."""
        self._scan_key = position.passed
        self.reports: dict[bytes, tuple[FileState, bool]] = {}
        """The state of each file to report, and True if all its changes are minor."""
        self.has_advanced = False

    def _merge_logs(self) -> list[_WorkItem]:
        """Merge all logs by time, so that the entries for one write are adjacent."""
        items = []
        for name, log in self.logs.items():
            pulled_offsets = set(log.pulled)
            void_offsets = set(log.void)
            for offset, file, is_minor in log.entries:
                items.append(_WorkItem(offset, name, file, is_minor))
                self.holders[file].add(name)
                if offset not in pulled_offsets:
                    self._written_files.add(file)
                if offset not in void_offsets:
                    self._changed_files.add(file)
        return sorted(items)

    def _scanned_files(self) -> list[_WorkItem]:
        """Return the next scanned keys, up to the point that all scanned members have reached."""
        scans = [(name, self._member_reports[name]) for name in self._scanned_members]
        last_keys = [report.files[-1] for _, report in scans if report.has_more_files]
        self._scan_holders: defaultdict[bytes, set[str]] = defaultdict(set)
        stop_key = min(last_keys, default=None)
        for name, report in scans:
            for file in report.files:
                if stop_key is None or file <= stop_key:
                    self._scan_holders[file].add(name)
                    self.holders[file].add(name)
        return [_WorkItem(0, _FULL_SCAN, file, False) for file in sorted(self._scan_holders)]

    @property
    def unresumable_members(self) -> list[str]:
        """The responding members whose logs cannot be resumed, and that need a full scan."""
        return [name for name in self._member_reports if name not in self.logs]

    @property
    def newest_age_ms(self) -> int | None:
        """The age of the newest entry if all logs are read to the end, else None."""
        if not all(log.is_at_end for log in self.logs.values()):
            return None
        ages = [
            self._member_reports[name].now_ms - log.entries[-1][0] // OFFSETS_PER_MS
            for name, log in self.logs.items()
            if log.entries
        ]
        return min(ages, default=None)

    def next_files(self, count: int) -> list[bytes] | None:
        """Return up to `count` files to look up, or None if the page is complete."""
        if not self._pending or not self._remaining:
            return None
        files: dict[bytes, None] = {}
        count = min(count, self._remaining)
        while self._pending:
            item = self._pending[0]
            if item.member not in self._blockers and item.file not in self._findings:
                if len(files) == count and item.file not in files:
                    break
                files[item.file] = None
            self._in_flight.append(self._pending.popleft())
        return list(files)

    def apply_findings(self, findings: Mapping[bytes, FileLookupResult]) -> None:
        """Apply lookup results. A missing result blocks the logs that contain that file."""
        self._findings.update(findings)
        items, self._in_flight = self._in_flight, []
        for index, item in enumerate(items):
            if item.member in self._blockers:
                continue
            finding = self._findings.get(item.file)
            if self._is_ahead and finding is None:
                continue
            if finding is None or not (self._is_ahead or self._was_queried(item, finding)):
                self._blockers[item.member] = item
            elif not self._consume_item(item, finding.state):
                self._pending.extendleft(reversed(items[index:]))
                return

    def _was_queried(self, item: _WorkItem, finding: FileLookupResult) -> bool:
        if item.member != _FULL_SCAN:
            return item.member in finding.responders
        return self._scan_holders[item.file].issubset(finding.responders)

    def _consume_item(self, item: _WorkItem, state: FileState | None) -> bool:
        """Consume an entry, and report its file if needed. Return False if the page is full."""
        is_initial_scan = item.member == _FULL_SCAN and self._position.is_first_pass
        if state is not None and not (is_initial_scan and state.is_deleted and self._skips_deleted):
            earlier_report = self.reports.get(item.file)
            if earlier_report is None and not self._remaining:
                return False
            if earlier_report is None or earlier_report[1]:
                self._remaining -= earlier_report is None
                self.reports[item.file] = state, item.is_minor
        if item.member == _FULL_SCAN:
            self._scan_key = item.file
        self.has_advanced = True
        return True

    def is_read(self, member: str, file: bytes) -> bool:
        """Return True if a member has no unread log entry or pending scan for this file."""
        log = self.logs.get(member)
        if log is None or not log.is_at_end or member in self.holders[file]:
            return False
        return member not in self._scanned_members or file <= self._position.passed

    def was_only_rebalanced(self, file: bytes, state: FileState) -> bool:
        """Return True if a file appears only because of rebalancing, without a new write."""
        position = self._position
        is_old = state.has_reliable_timestamp and state.last_changed_ms < max(
            position.skipped_ms, position.resolved_ms
        )
        return is_old and file not in self._written_files and not self._allows_duplicates

    def has_only_noop_deletes(self, file: bytes, owners: Set[str]) -> bool:
        """Return True if all owners logged only no-op deletes for this file.

        This requires the complete logs of all members, including any that just left.
        """
        is_void = file not in self._changed_files and owners <= self.holders[file]
        return is_void and self._has_all_entries and not self._allows_duplicates

    def is_known(
        self, state: FileState, witnesses: Set[str], is_majority: Callable[[Set[str]], bool]
    ) -> bool:
        """Return True if a state was already reported to the consumer.

        `witnesses` are members with exactly this state and no unread entries for it. One is enough,
        unless the state predates the consumer or has attributes (a minor change may have masked
        another). Then a majority (`is_majority`) is needed until the state is below the watermark.
        """
        has_notes = state.version is not None and bool(state.version.notes)
        is_resolved = (
            state.last_changed_ms < self._position.resolved_ms and not self._allows_duplicates
        )
        if is_resolved or (state.stamp > self._position.began and not has_notes):
            return bool(witnesses)
        return is_majority(witnesses)

    @property
    def unreported_since_ms(self) -> int:
        """The time since which writes may not have been reported to the consumer."""
        position = self._position
        return max(position.skipped_ms, position.resolved_ms, position.since_ms - ARRIVAL_MS)

    @property
    def is_blocked(self) -> bool:
        """True if a log or the full scan is blocked by an unreadable file."""
        return bool(self._blockers)

    @property
    def is_complete(self) -> bool:
        """True if the page has consumed all entries of all members."""
        return self._has_all_entries and not (self._blockers or self._pending)

    def read_ahead_position(self, cursor: Position) -> Position:
        """Return the position for reading past unreadable files, given the regular cursor."""
        offsets = {
            tag_of(name): cursor.read.get(read_ahead_tag(name), cursor.read[tag_of(name)])
            for name in self._blockers
            if name != _FULL_SCAN
        }
        return msgspec.structs.replace(cursor, read=offsets, passing=frozenset())

    def finish_read_ahead(self, cursor: Position, sequence: int) -> tuple[Position, bool]:
        """Return the cursor with updated read-ahead offsets, and whether more entries remain."""
        ahead_position, has_more = self.finish(sequence, cursor.since_ms)
        ahead_offsets = {
            read_ahead_tag(name): ahead_position.read[tag_of(name)] for name in self._member_reports
        }
        return msgspec.structs.replace(
            cursor, read=cursor.read | ahead_offsets, order=sequence
        ), has_more

    def finish(self, sequence: int, now_ms: int) -> tuple[Position, bool]:
        """Return the position after the page, and whether more is available immediately."""
        old_position = self._position
        first_unread = dict(self._blockers)
        for item in self._pending:
            first_unread.setdefault(item.member, item)
        offsets, read_until_ms = self._measure_progress(first_unread, now_ms)
        scanned_members = self._scanned_members
        scan_key = self._scan_key
        is_first_pass = old_position.is_first_pass
        if _FULL_SCAN not in first_unread and not any(
            self._member_reports[name].has_more_files for name in scanned_members
        ):
            scanned_members = self.unresumable_members
            scan_key = b""
            is_first_pass = False
            offsets.update(
                {tag_of(name): self._member_reports[name].log.last for name in scanned_members}
            )
        for name in sorted(self._members):
            ahead_offset = old_position.read.get(read_ahead_tag(name), 0)
            if ahead_offset > offsets.get(tag_of(name), ahead_offset):
                offsets[read_ahead_tag(name)] = ahead_offset
        # Until its scan ends, a member may have unreported tombstones of any age.
        since_ms = (
            old_position.since_ms
            if scanned_members and not is_first_pass
            else max(old_position.since_ms, read_until_ms)
        )
        unfinished_members = [
            name for name, log in self.logs.items() if name in first_unread or not log.is_at_end
        ]
        unfinished_members += [_FULL_SCAN] if scanned_members else []
        if unfinished_members:
            departed_offsets = self._departed_offsets.items()
            offsets |= {tag: n for tag, n in departed_offsets if tag not in old_position.passing}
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
            old_position.resolved_ms if unfinished_members else self._compute_watermark(now_ms),
        )
        return position, any(name not in self._blockers for name in unfinished_members)

    def _measure_progress(
        self, first_unread: Mapping[str, _WorkItem], now_ms: int
    ) -> tuple[dict[bytes, int], int]:
        """Return the offsets read by tag, and the time up to which all logs have been read."""
        old_position = self._position
        tags = {tag_of(name) for name in self._members if name not in self._member_reports}
        # An unresponsive member drops out of the current scan, and is scanned later.
        offsets = {
            tag: n for tag, n in old_position.read.items() if tag in tags - old_position.passing
        }
        times_ms = [now_ms]
        for name, log in self.logs.items():
            item = first_unread.get(name)
            offsets[tag_of(name)] = log.last if item is None else self._offset_before(item)
            if item is not None or not log.is_at_end:
                times_ms.append((log.last if item is None else item.offset) // OFFSETS_PER_MS)
        return offsets, min(times_ms)

    def _compute_watermark(self, now_ms: int) -> int:
        """Return the watermark for a consumer that has read all logs to the end."""
        watermarks = [
            self._member_reports[name].resolved_ms if name in self.logs else 0
            for name in self._members
        ]
        return max(self._position.resolved_ms, min([now_ms, *watermarks]))

    def _offset_before(self, item: _WorkItem) -> int:
        """Return the log offset just before this entry."""
        entries = self.logs[item.member].entries
        earlier_offsets = [offset for offset, _, _ in entries if offset < item.offset]
        return earlier_offsets[-1] if earlier_offsets else self._position.read[tag_of(item.member)]
