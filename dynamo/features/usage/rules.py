"""Counters with a bounded number of labels, and the ranking of their rows."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain

import attrs
import msgspec

STEP_S = 10
STEPS = 30
WINDOW_S = STEP_S * STEPS

LABELS_MAX = 1000
"""The most keys, and the most buckets, that have a series in the metrics of one process. A step
keeps as many of its busiest labels whenever it has grown to twice that number."""

BUSIEST_MAX = 50
"""So many of a step's busiest labels get a series, even if quiet ones must make room."""

# No key's id has a comma, and no bucket's name has a slash.
ANONYMOUS = ",anonymous"
ADMIN = ",admin"
OTHER_KEYS = ",other"
OTHER_BUCKETS = "/other"


class Counts(msgspec.Struct, array_like=True, gc=False):
    requests: int = 0
    errors: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0

    def add(self, other: Counts) -> None:
        self.requests += other.requests
        self.errors += other.errors
        self.received_bytes += other.received_bytes
        self.sent_bytes += other.sent_bytes

    @property
    def total_bytes(self) -> int:
        return self.received_bytes + self.sent_bytes


Rows = dict[str, Counts]
"""Counts by label."""


def add_rows(tables: Iterable[Mapping[str, Counts]]) -> Rows:
    """Return the sum for each label."""
    sums: Rows = {}
    for table in tables:
        for label, counts in table.items():
            (sums.get(label) or sums.setdefault(label, Counts())).add(counts)
    return sums


def rank(rows: Mapping[str, Counts]) -> list[str]:
    """Return the labels with the most requests first. Bytes break ties."""
    return sorted(rows, key=lambda label: (-rows[label].requests, -rows[label].total_bytes, label))


def select_busiest(rows: Mapping[str, Counts], limit: int) -> list[str]:
    """Return up to `limit` ranked labels: in turn, those with the most requests and bytes."""
    by_requests = rank(rows)
    by_bytes = sorted(by_requests, key=lambda label: -rows[label].total_bytes)
    in_turn = dict.fromkeys(chain.from_iterable(zip(by_requests, by_bytes, strict=True)))
    selected = set(list(in_turn)[:limit])
    return [label for label in by_requests if label in selected]


def fold_rows(rows: Mapping[str, Counts], limit: int, other: str) -> Rows:
    """Keep the `limit` busiest rows, and add the rest to the row `other`."""
    kept = set(select_busiest(rows, limit))
    return add_rows({label if label in kept else other: counts} for label, counts in rows.items())


@attrs.define(eq=False, repr=False)
class UsageTable:
    """The counts of keys or of buckets: in total, and in each of the last `STEPS` time steps.

    The steps keep their busiest labels, whether or not these have a total. A total stays while it
    has counts in the window, so that a scrape sees its last value, unless one of the busiest labels
    needs its room. After that, it goes if its key or bucket is gone, or if the table is full.
    """

    other: str
    """The label for everything that has none of its own."""

    exists: Callable[[str], bool]

    fixed_labels: tuple[str, ...] = ()
    """Further labels that are always there."""

    totals: Rows = attrs.field(init=False)
    _steps: deque[Rows] = attrs.field(init=False, factory=lambda: deque([{}], maxlen=STEPS))
    """The current step comes first."""

    _idle_labels: dict[str, None] = attrs.field(init=False, factory=dict)
    """The labels that may make room for new ones."""

    def __attrs_post_init__(self) -> None:
        self.totals = {label: Counts() for label in (self.other, *self.fixed_labels)}

    def add(self, label: str, counts: Counts) -> None:
        """Count in the current step, and in the totals."""
        if len(self._steps[0]) >= 2 * LABELS_MAX:
            self._steps[0] = fold_rows(self._steps[0], LABELS_MAX, self.other)
        self._steps[0].setdefault(label, Counts()).add(counts)
        if label not in self.totals:
            if len(self.totals) <= LABELS_MAX + len(self.fixed_labels):
                self.totals[label] = Counts()
            elif self._idle_labels:
                del self.totals[self._idle_labels.popitem()[0]]
                self.totals[label] = Counts()
            else:
                label = self.other
        self._idle_labels.pop(label, None)
        self.totals[label].add(counts)

    def advance(self, steps: int) -> None:
        """Begin a new step, `steps` after the current one."""
        if not self._steps[0].keys() <= self.totals.keys():
            self._admit_busiest()
        self._steps.extendleft({} for _ in range(min(steps, STEPS)))
        kept_labels = {self.other, *self.fixed_labels}.union(*self._steps)
        self._idle_labels = {}
        for label in [label for label in self.totals if label not in kept_labels]:
            if self.exists(label):
                self._idle_labels[label] = None
            else:
                del self.totals[label]

    def _admit_busiest(self) -> None:
        """Let the current step's busiest labels replace the totals that have rested longest.

        They begin at zero, because `other` has their earlier counts, and no total may fall.
        """
        busiest = select_busiest(self._steps[0], BUSIEST_MAX)
        newcomers = [label for label in busiest if label not in self.totals]
        replaceable = self.totals.keys() - {self.other, *self.fixed_labels, *busiest}
        by_last_use = dict.fromkeys(chain(*self._steps, self.totals))
        quiet_labels = (label for label in reversed(by_last_use) if label in replaceable)
        for newcomer, quiet_label in zip(newcomers, quiet_labels, strict=False):
            del self.totals[quiet_label]
            self.totals[newcomer] = Counts()

    def read_window(self) -> Rows:
        return add_rows(self._steps)

    def read_history(self, labels: Collection[str]) -> list[Rows]:
        """Return the counts of `labels` in each completed step, newest first."""
        steps = list(self._steps)[1:]
        return [{label: step[label] for label in labels if label in step} for step in steps]
