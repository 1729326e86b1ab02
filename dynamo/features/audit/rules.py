"""Audit entries, queries and result merging."""

from collections.abc import Mapping, Sequence

import msgspec

from dynamo.api.audit import AuditEntry, Kind, Outcome
from dynamo.features.audit.filters import (
    find_literal_start,
    is_printed_client,
    list_printed_paths,
    matches_printed_client,
)
from dynamo.features.audit.moves import find_destination, format_move_path
from dynamo.features.old_formats.subjects import is_subject_with_name
from dynamo.text.setting_changes import SettingChange

SHARES: Mapping[Kind, float] = {
    "delete": 0.5,
    "change": 0.1,
    "refusal": 0.1,
    "expiry": 0.15,
    "request": 0.15,
}
"""Each kind's share of the log capacity, so that a flood of one kind cannot evict the others."""

DELETE_KINDS: tuple[Kind, ...] = ("delete", "expiry")
REFUSED_STATUSES = (401, 403)
NUMBER_MAX = (1 << 63) - 1

_FILE_LOCK_ACTIONS = ("PutObjectRetention", "PutObjectLegalHold")
_ABOVE_NAMES = "~"
_json_string = msgspec.json.encode

SortKey = tuple[int, str]
"""An entry's cluster-wide sort key: (sequence number, member name)."""


def files_of(entry: AuditEntry) -> list[str]:
    """`file` and, for a move, its new name."""
    destination = find_destination(entry.action, entry.target)
    return [entry.file, destination] if destination else [entry.file]


def share_of(entry: AuditEntry) -> Kind:
    """The kind whose capacity the entry uses.

    Backup programs renew the lock of every file, which must not evict changes of settings, or
    the release of a lock.
    """
    is_lock_change = entry.kind == "change" and entry.action in _FILE_LOCK_ACTIONS
    if is_lock_change and not any(map(_weakens_lock, entry.changes)):
        return "request"
    return entry.kind


def has_issuer(entry: AuditEntry, issuer: str, url: str | None) -> bool:
    """Match an issuer's name or URL. `url` finds the entries that lack `issuer_name`."""
    if not entry.issuer_name and entry.issuer == url:
        return True
    return issuer in (entry.issuer, entry.issuer_name)


def has_subject(entry: AuditEntry, subject: str) -> bool:
    """Match a subject, alone or as `NAME (SUBJECT)`."""
    if entry.issuer and not entry.issuer_name and is_subject_with_name(entry.subject, subject):
        return True
    return subject in (entry.subject, f"{entry.display_name} ({entry.subject})")


class AuditQuery(msgspec.Struct, frozen=True):
    file: str = ""
    """A file, or a prefix ending in a slash. A move to it and its bucket's deletion match too."""

    key: str = ""
    """The id or the name of an access key that an entry has in any role, or a subject. Like
    `file`, it may be as printed."""

    kinds: tuple[Kind, ...] = tuple(SHARES)
    least: int = 0
    most: int = NUMBER_MAX
    """The inclusive range of sequence numbers."""

    issuer: str = ""
    """The name or the URL of an issuer. Older members ignore it."""

    issuer_url: str | None = None
    """The URL of the issuer, if `issuer` is the name of a registered one."""

    @property
    def shares(self) -> set[Kind]:
        """The values of `AuditEntry.share` that a matching entry can have."""
        return {*self.kinds, "request"} if "change" in self.kinds else set(self.kinds)

    def matches(self, entry: AuditEntry) -> bool:
        if entry.kind not in self.kinds or not self.least <= entry.number <= self.most:
            return False
        return (
            self.matches_issuer(entry) and self._matches_client(entry) and self._matches_file(entry)
        )

    def matches_issuer(self, entry: AuditEntry) -> bool:
        return not self.issuer or has_issuer(entry, self.issuer, self.issuer_url)

    def prefilters(self) -> list[list[bytes]]:
        """Return substrings for prefiltering: a matching line contains one from each list."""
        spellings = [_json_string(self.key), _json_string(f"({self.key})")[1:]]
        if self.key.endswith(")"):  # NAME (SUBJECT)
            spellings.append(_json_string(self.key[:-1].rpartition(" (")[2])[1:])
        if is_printed_client(self.key):
            spellings.append(_json_string(self.key.partition(" ")[0].rstrip("…."))[:-1])
        filters = [spellings] if self.key else []
        if self.issuer:
            filters.append([_json_string(text) for text in (self.issuer, self.issuer_url) if text])
        if self.file:
            starts = self._literal_path, format_move_path(self._literal_path)
            filters.append([*(_json_string(s)[:-1] for s in starts), _json_string(self._bucket)])
        return filters

    def _matches_client(self, entry: AuditEntry) -> bool:
        named_keys = entry.claimed_key, entry.claimed_name, entry.target_key, entry.target_name
        if self.key in ("", entry.key, entry.name, *named_keys) or has_subject(entry, self.key):
            return True
        return is_printed_client(self.key) and matches_printed_client(entry, self.key)

    def _matches_file(self, entry: AuditEntry) -> bool:
        if matches_file_filter(entry.file, self.file):
            return True
        if entry.kind == "delete" and entry.file == self._bucket:
            return True
        paths = (
            path for file in files_of(entry) for path in list_printed_paths(file, entry.version)
        )
        return any(matches_file_filter(path, self.file) for path in paths)

    @property
    def _literal_path(self) -> str:
        return find_literal_start(self.file)

    @property
    def _bucket(self) -> str:
        return self.file.partition("/")[0] + "/"


def matches_file_filter(file: str, file_filter: str) -> bool:
    """Return True if `file_filter` is empty, this file, or one of its parent folders."""
    return file.startswith(file_filter) if file_filter.endswith("/") else file_filter in ("", file)


def outcome_of(status: int) -> Outcome:
    """Map an HTTP status to an audit outcome. 0 means that no response was sent."""
    if not status:
        return "unknown"
    return "refused" if status in REFUSED_STATUSES else "failed" if status >= 400 else "done"


def merge_entries(
    member_entries: Mapping[str, Sequence[AuditEntry]],
    member_limit: int,
    cursor: SortKey,
    limit: int,
) -> tuple[list[AuditEntry], SortKey | None]:
    """Merge the members' results into a page below `cursor`. Return it and the next cursor.

    A member that returned `member_limit` entries may have more, so the page must end at its last
    entry. Duplicates from members of the same host are removed.
    """
    last_keys = [
        _sort_key(entries[-1], name)
        for name, entries in member_entries.items()
        if len(entries) >= member_limit
    ]
    page_end = max(last_keys, default=None)
    if page_end and page_end >= cursor:  # A member returned only entries with the cursor's number.
        page_end = cursor[0] - 1, _ABOVE_NAMES
    entries_by_key = {
        _sort_key(entry, name): entry
        for name, entries in member_entries.items()
        for entry in entries
    }
    keys = sorted(
        (key for key in entries_by_key if key < cursor and not (page_end and key < page_end)),
        reverse=True,
    )
    page = [msgspec.structs.replace(entries_by_key[key], node=key[1]) for key in keys[:limit]]
    return page, keys[limit - 1] if len(keys) > limit else page_end


def _weakens_lock(change: SettingChange) -> bool:
    """Return True unless a change sets a hold or a retention, or only extends a retention."""
    if isinstance(change.old, dict) and isinstance(change.new, dict):
        is_shorter = change.new.get("until", "") < change.old.get("until", "")
        return bool(is_shorter or change.new.get("mode") != change.old.get("mode"))
    return bool(change.old) and change.new != change.old


def _sort_key(entry: AuditEntry, sender: str) -> SortKey:
    return entry.number, entry.node or sender
