"""Holds a mirror's deletes back until the earlier writes are delivered or reported as rejected.

Otherwise the target would have a renamed file under neither name. The feed reports states and not
the order of writes, so a delete goes through three steps:

1. It is held when the feed reports it, or when the sender finds it while it sends another change.
2. A later read of the feed catches up with that moment. All earlier writes are then on its page or
   before it. That page is the delete's *barrier*.
3. The changes up to the barrier are delivered. The delete returns to the backlog, with a permit.

A write that the source cannot read is not rejected: the target may have its only intact copy under
the old name. Deletes wait until it is repaired, replaced or deleted, or until too many are held.

Later writes are on later pages, so they do not delay it. Permits are not checkpointed: after a
restart, each delete begins again.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from math import inf
from typing import NamedTuple

import attrs

from dynamo.features.deliveries.rules.backlog import Backlog
from dynamo.features.feed.rules.changes import Change, ChangePage

MISSED = -1
"""Sentinel `Change.order` for files that were queued by the audit, not by the change feed."""

RENAMES_MAX = 4
"""How often in a row a file may be renamed before its delivery. A held delete may have replaced a
write, so earlier deletes wait for its barrier too. Without a limit, steady deletes would starve."""

STALLED_FAILURES = 12
"""Failures, beyond one per write, after which a target that responds gets the deletes anyway."""


class Damage(NamedTuple):
    """A version whose content the source cannot read."""

    version_id: str
    is_current: bool


@attrs.define(eq=False, repr=False)
class DeletePermits:
    """Tells a sender which files it may delete in one attempt, and collects the other deletes."""

    granted: frozenset[str] = frozenset()
    denied: set[str] = attrs.field(factory=set)

    damaged: dict[str, Damage] = attrs.field(factory=dict)
    """The files that have failed because the source cannot read one of their versions."""

    has_reached_target: bool = False
    """Set by the sender once the target has responded to a probe."""

    def request(self, key: str) -> bool:
        """Return True if the file or its versions may be deleted now. Otherwise note the key."""
        if key not in self.granted:
            self.denied.add(key)
        return key in self.granted


@attrs.define(eq=False, repr=False)
class _HeldDelete:
    change: Change
    page: float
    """The first page on which the delete may have replaced a write."""

    reports: int = 0
    barrier: float = inf
    held_ms: float = inf
    """The start of the first feed read after the delete was held."""


class DeleteOrder:
    """The held deletes of one mirror. With a `capacity` of 0, as for webhooks, none is held."""

    def __init__(self, backlog: Backlog, capacity: int = 0) -> None:
        self._backlog = backlog
        self._capacity = capacity
        self._next_page = 1
        self._writes: dict[str, float] = {change.key: 0 for change in backlog.retry_list}
        """For each file that deletes wait for, the page of its oldest change that is not in
        flight. It may turn out to be a delete."""
        self._attempts: dict[DeletePermits, dict[str, float]] = {}
        """The same for the changes in flight."""
        self._damaged: dict[str, float] = {}
        """The same for the writes from the feed that the source cannot read."""
        self._damaged_versions: dict[str, str] = {}
        """The version id of each of those writes."""
        self._held: dict[str, _HeldDelete] = {}
        """In the order in which they were held, which is also that of their barriers."""
        self._audited: dict[str, Change] = {}
        """Deletes that the audit has found. The rest of its round may find the earlier writes."""
        self._permitted: set[str] = set()
        self._failures = 0
        """Changes that a responding target has failed in a row while deletes were held."""
        self._is_on_trial = False
        """True if the permits were given because all writes failed, and no delete has succeeded."""

    def __len__(self) -> int:
        return len(self._held) + len(self._audited)

    def __contains__(self, key: str) -> bool:
        return key in self._held or key in self._audited

    @property
    def changes(self) -> list[Change]:
        """The held deletes of files that are not in the backlog, for checkpoints and the status."""
        changes = chain((held.change for held in self._held.values()), self._audited.values())
        return [change for change in changes if change.key not in self._backlog]

    @property
    def blockers(self) -> dict[str, str]:
        """The version id of each unreadable file that a held delete waits for, by key."""
        barriers = (held.barrier for held in self._held.values() if held.barrier < inf)
        last_barrier = max(barriers, default=-inf)
        return {
            key: self._damaged_versions[key]
            for key, page in self._damaged.items()
            if page <= last_barrier
        }

    @property
    def is_full(self) -> bool:
        """True if the feed and the audit must pause until some deletes are sent or rejected."""
        released_count = min(len(self._permitted), self._backlog.unrefused_count)
        return 0 < self._capacity <= len(self) + released_count

    @property
    def needs_feed(self) -> bool:
        """True if a delete has no barrier, so that the next read must not be a long poll."""
        return bool(self._held) and next(reversed(self._held.values())).barrier == inf

    @property
    def needs_audit(self) -> bool:
        return bool(self._audited)

    def begin_read(self, now_ms: int) -> None:
        """Note that a read of the feed begins."""
        for held in reversed(self._held.values()):
            if held.held_ms <= now_ms:  # Otherwise it is new, or the clock was set back.
                break
            held.held_ms = now_ms

    def add_page(self, changes: Sequence[Change], page: ChangePage) -> None:
        """Hold the deletes among the wanted changes of a page, and queue the others."""
        number = self._next_page
        self._next_page += 1
        for held in reversed(self._held.values()):
            if held.barrier < inf:
                break
            if page.has_reached(held.held_ms):
                self._set_barriers(number, held)
                break
        queued_changes = []
        for change in changes:
            if self._capacity and change.event == "deleted":
                self._hold_reported(change, number)
                if change.key not in self._backlog:
                    continue
            self._writes.setdefault(change.key, number)
            queued_changes.append(change)
        self._backlog.add_page(queued_changes, page.next, page.since_ms)
        self._release_due()

    def add_missed(self, changes: Sequence[Change], *, ends_round: bool) -> None:
        """Queue the changes that a step of the audit has found."""
        for change in changes:
            if change.key not in self._backlog:
                self._writes[change.key] = self._next_page
        self._backlog.add_missed(changes)
        if ends_round:
            self._hold_audited()

    def begin_attempt(self, changes: Iterable[Change]) -> DeletePermits:
        """Return the permits for a batch from the backlog. Follow with `end_attempt`."""
        pages = {change.key: self._writes.pop(change.key, inf) for change in changes}
        permits = DeletePermits(frozenset(self._permitted.intersection(pages)))
        self._attempts[permits] = pages
        return permits

    def end_attempt(
        self,
        permits: DeletePermits,
        changes: Sequence[Change],
        failures: Collection[str],
        *,
        is_down: bool,
    ) -> None:
        """Record an attempt in which the files in `failures` failed, after the backlog has."""
        pages = self._attempts.pop(permits)
        for change in changes:
            key = change.key
            if key in permits.denied:
                self._hold(change, pages[key])
            elif key not in failures:
                self._forget(key)
                self._failures = 0
                self._is_on_trial &= key not in permits.granted
            is_pending = key in failures and key in self._backlog and change.event != "deleted"
            damage = permits.damaged.get(key)
            if not is_pending or (damage and not damage.is_current):
                self._damaged.pop(key, None)
                self._damaged_versions.pop(key, None)
            elif damage and change.order != MISSED:
                self._damaged.setdefault(key, pages[key])
                self._damaged_versions[key] = damage.version_id
            if key not in self._backlog:
                self._writes.pop(key, None)
            elif key in failures and not self._backlog.is_refused(key):
                self._writes[key] = min(pages[key], self._writes.get(key, inf))
        if is_down:
            self._count_outage(permits, len(failures))
        self._release_due()

    def _count_outage(self, permits: DeletePermits, count: int) -> None:
        """Try the deletes if every write fails: only they can free space on a full target."""
        if permits.granted and self._is_on_trial:
            self._permitted.clear()
        is_stalled = permits.has_reached_target and bool(self._held)
        self._failures = self._failures + count if is_stalled else 0
        if self._failures >= STALLED_FAILURES + len(self._writes) and not self._attempts:
            self._failures = 0
            self._is_on_trial = True
            self._release(list(self._held))

    def _hold_reported(self, change: Change, page: int) -> None:
        """Hold a delete from the feed. If the name is deleted again, it needs a new barrier."""
        earlier = self._held.get(change.key) or _HeldDelete(change, page)
        earlier.change = change
        if earlier.reports < RENAMES_MAX:
            self._forget(change.key)
            self._held[change.key] = _HeldDelete(change, earlier.page, earlier.reports + 1)

    def _hold(self, change: Change, page: float) -> None:
        key = change.key
        if key in self._permitted:  # It was released during the attempt.
            self._backlog.add_deletes([change])
        elif key in self._held:
            held = self._held[key]
            held.change = change
            held.page = min(page, held.page)
        elif change.order == MISSED:
            self._audited[key] = change
        else:
            self._audited.pop(key, None)
            self._held[key] = _HeldDelete(change, page)

    def _hold_audited(self) -> None:
        self._held |= {key: _HeldDelete(change, inf) for key, change in self._audited.items()}
        self._audited = {}

    def _forget(self, key: str) -> None:
        self._held.pop(key, None)
        self._audited.pop(key, None)
        self._permitted.discard(key)

    def _set_barriers(self, number: int, last: _HeldDelete) -> None:
        for held in self._held.values():
            held.barrier = min(held.barrier, number)
            if held is last:
                return

    def _release_due(self) -> None:
        if not self:
            return
        is_overflowing = len(self) >= self._capacity
        if is_overflowing:
            self._hold_audited()
        if not self._held:
            return
        first = next(iter(self._held.values()))
        if is_overflowing and first.barrier == inf:
            # No further page fits, so the older half waits only for what has been read.
            self._set_barriers(self._next_page - 1, [*self._held.values()][len(self) // 2])
        tables = (self._writes, {} if is_overflowing else self._damaged, *self._attempts.values())
        page = min(min(pages.values(), default=inf) for pages in tables)
        if first.barrier >= page:
            return
        for _ in range(0 if is_overflowing else RENAMES_MAX - 1):
            page = min([page, *(held.page for held in self._held.values() if held.barrier >= page)])
        self._release([key for key, held in self._held.items() if held.barrier < page])

    def _release(self, keys: list[str]) -> None:
        self._permitted.update(keys)
        self._backlog.add_deletes([self._held.pop(key).change for key in keys])
