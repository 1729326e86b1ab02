"""What a host's audit log cannot tell: when it began, and which entries are lost for good.

Each fact is an empty file beside the segments, so it shares their fate, and fits on a full disk.
Its name has the event, a sequence number and, for another host, that host's name.
"""

import re
from contextlib import suppress
from urllib.parse import quote, unquote

import attrs
import msgspec

from dynamo.runtime.folder import Folder

DEPARTURES_MAX = 64
"""The number of departed hosts that a reply names. It has the most recent ones."""

_MARKER_NAME = re.compile(r"([a-z]+)-([0-9]{16})-(.*)\.event")
_ENTRY_FILE_NAME = re.compile(r"[a-z]+-([0-9]{16})(?:-[0-9]+)?\.(?:log|dropped)")

_Event = tuple[str, str]
"""What has happened, and to which other host, or ""."""

_START = ("began", "")
_OFF = ("off", "")


class LogGap(msgspec.Struct, frozen=True):
    """Entries of `node` from before the sequence number `before` may be lost."""

    node: str
    cause: str
    before: int


class LogCoverage(msgspec.Struct, frozen=True):
    since: int
    """The sequence number at which the log begins."""

    gaps: list[LogGap]


@attrs.frozen(kw_only=True)
class HostFacts:
    """What the kernel knows about a host that has joined its cluster."""

    has_predecessor: bool
    """True if the members have known another data directory under this name."""

    is_restored: bool
    """True if this process has found its data directory in an earlier state."""

    members: frozenset[str]
    departed_hosts: frozenset[str]


@attrs.define(eq=False, repr=False)
class CoverageMarkers:
    """One process's access to the markers. Methods block, and only one may run at a time."""

    folder: Folder
    host: str
    started: int
    """The sequence number at which this process began to record."""

    _has_started: bool = False
    _unwritten: dict[_Event, int] = attrs.field(factory=dict)

    def mark_off(self) -> None:
        """Remember that an existing log records nothing for now. May raise `OSError`."""
        if file_names := list(self.folder.sizes()):
            self._unwritten[_OFF] = self.started
            self._write(file_names)

    def mark_failure(self, now: int) -> None:
        """Remember that entries could not be written. May raise `OSError`."""
        self._unwritten["failed", ""] = now
        self._write(list(self.folder.sizes()))

    def update(self, facts: HostFacts, now: int) -> LogCoverage:
        """Store what is new in `facts`, and return all that is known. May raise `OSError`."""
        file_names = list(self.folder.sizes())
        events = _read_events(file_names) | self._unwritten
        new_events = {("left", host): now for host in facts.departed_hosts}
        if _START not in events:
            new_events[_START] = self._find_beginning(file_names, now)
            if facts.has_predecessor or self._has_started:
                new_events["emptied", ""] = new_events[_START]
        self._has_started = True
        self._unwritten |= {event: new_events[event] for event in new_events.keys() - events.keys()}
        if facts.is_restored:
            self._unwritten["restored", ""] = self.started
        if _OFF in events:
            self._unwritten["disabled", ""] = self.started
        obsolete_events = {_OFF, *(("left", host) for host in facts.members)}
        events |= self._unwritten
        self._write(file_names, obsolete_events)
        gaps = [
            LogGap(host or self.host, cause, number)
            for (cause, host), number in events.items()
            if (cause, host) not in {_START, *obsolete_events}
        ]
        gaps.sort(key=lambda gap: (gap.cause == "left", -gap.before, gap.node, gap.cause))
        own_count = sum(gap.cause != "left" for gap in gaps)
        return LogCoverage(events[_START], gaps[: own_count + DEPARTURES_MAX])

    def _find_beginning(self, file_names: list[str], now: int) -> int:
        """Return the start of this process, unless the folder was deleted since, or has entries
        from before."""
        matches = filter(None, map(_ENTRY_FILE_NAME.fullmatch, file_names))
        return min([now if self._has_started else self.started, *(int(m[1]) for m in matches)])

    def _write(self, file_names: list[str], obsolete_events: set[_Event] | None = None) -> None:
        """Replace markers. What cannot be written stays in memory, so that searches report it."""
        new_names = {
            f"{cause}-{number:016d}-{quote(host, safe='')}.event": (cause, host)
            for (cause, host), number in self._unwritten.items()
        }
        removed_events = {*self._unwritten, *(obsolete_events or ())}
        with suppress(OSError):
            # A crash must not leave the beginning without the gap that precedes it.
            for name in sorted(new_names.keys() - file_names, reverse=True):
                self.folder.append(name, b"")
            for name in file_names:
                if name not in new_names and _read_events([name]).keys() & removed_events:
                    self.folder.remove(name)
            self._unwritten.clear()


def _read_events(file_names: list[str]) -> dict[_Event, int]:
    """Return the latest sequence number of each event."""
    matches = filter(None, map(_MARKER_NAME.fullmatch, sorted(file_names)))
    return {(match[1], unquote(match[3])): int(match[2]) for match in matches}
