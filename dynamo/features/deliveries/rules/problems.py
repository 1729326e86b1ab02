"""Health checks common to webhooks and mirrors.

Each problem is reported once per target, across all buckets. Its summary must be identical on all
nodes, so changing numbers appear only in the details.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

import attrs

from dynamo.features.deliveries.rules.deliveries import GAP_SHOWN_MS, DeliveryStatus
from dynamo.ops.problems.rules.snapshot import Problem, Remedy, Severity
from dynamo.text.phrases import NAMES_MAX, format_count, format_names, format_time

FAILS_S = 5.0
"""How long a target must keep failing before it is reported."""

BEHIND_S = 300.0
"""Lag at which a working target is reported as behind."""


REFUSED_FEW = 3
"""A target that rejects more files than this, with no success since, counts as failing."""

URGENCY_ORDER = ("stopped", "holds", "fails", "waits", "unserved", "refuses", "behind", "gap")
"""Problem code suffixes, most urgent first. Unlisted ones sort last."""

Statuses = Sequence[DeliveryStatus]
Words = tuple[str, str, str]
"""A problem's summary, details and remedy."""


Describe = Callable[[Statuses, "TargetMessages"], Words]


@attrs.frozen(kw_only=True)
class TargetMessages:
    """The noun and the remedies used in problem reports for one type of target."""

    noun: str
    if_failing: str
    if_unserved: str
    if_refusing: str
    after_gap: str


def target_problems(deliveries: Statuses, now: float, words: TargetMessages) -> Iterator[Problem]:
    """Yield the problems of targets of one kind. `now` is in seconds since the epoch."""

    def fails(delivery: DeliveryStatus) -> bool:
        since_ms = delivery.failing_since_ms
        return _is(delivery, "failing") and since_ms > 0 and now - since_ms / 1000 >= FAILS_S

    rules: dict[str, tuple[Callable[[DeliveryStatus], bool], Describe]] = {
        "fails": (lambda d: fails(d) and not d.is_unreadable, _fails),
        "waits": (lambda d: fails(d) and d.is_unreadable, _unreadable),
        "unserved": (lambda d: d.state == "unserved", _unserved),
        "refuses": (lambda d: d.refused > 0 and not fails(d), _refuses),
        "behind": (lambda d: _is(d, "sending") and d.behind_s >= BEHIND_S, _behind),
        "gap": (lambda d: is_recent(d.gap_ms, now), _gap),
    }
    for code, (applies, describe) in rules.items():
        yield from once_per_target(filter(applies, deliveries), code, describe, words)


def once_per_target(
    deliveries: Iterable[DeliveryStatus], code: str, describe: Describe, words: TargetMessages
) -> Iterator[Problem]:
    """Yield a problem for each target of these deliveries."""
    by_target: dict[str, list[DeliveryStatus]] = {}
    for delivery in deliveries:
        by_target.setdefault(delivery.title or delivery.target, []).append(delivery)
    severity: Severity = "note" if code == "behind" else "warn"
    for target, found in sorted(by_target.items()):
        says, means, remedy = describe(found, words)
        says = f"The {words.noun} {target} {says}."
        yield Problem(f"{words.noun}_{code}", severity, target, says, means, (Remedy(remedy),))


def sort_by_urgency(problems: Iterable[Problem]) -> list[Problem]:
    """Sort problems by urgency, regardless of target type."""
    ranks = {matter: rank for rank, matter in enumerate(URGENCY_ORDER)}
    return sorted(problems, key=lambda each: ranks.get(each.code.partition("_")[2], len(ranks)))


def is_recent(time_ms: int, now: float) -> bool:
    """Return True if an incident at this time is still reported. 0 means no incident."""
    return time_ms > 0 and now - time_ms / 1000 < GAP_SHOWN_MS / 1000


def format_examples(names: Sequence[str], count: int) -> str:
    """Format a list such as "a, b and 5 others". `count` is the total number of items."""
    if count <= NAMES_MAX:
        return format_names(names)
    shown = sorted(names)[: NAMES_MAX - 1]
    return f"{', '.join(shown)} and {count - len(shown):,} others"


def _is(delivery: DeliveryStatus, state: str) -> bool:
    """Return True if a delivery is in `state` for a reason other than rejected files."""
    refused = min(delivery.refused, REFUSED_FEW) if state == "failing" else delivery.refused
    only_refused = 0 < delivery.waiting <= refused and not delivery.has_more
    return delivery.state == state and not only_refused


def _fails(found: Statuses, words: TargetMessages) -> Words:
    last = max(found, key=lambda delivery: delivery.last_error_ms)
    means = f"{last.last_error} {_waiting(found)} Delivery resumes when the target recovers."
    return "is unreachable or rejects requests", means, words.if_failing


def _unreadable(found: Statuses, words: TargetMessages) -> Words:
    buckets = name_buckets(found)
    means = f"{found[0].last_error} Changes to {buckets} will be sent later, and none is lost."
    remedy = "Start the nodes that are down. No action is needed on the target."
    return "is waiting for nodes of this cluster", means, remedy


def _unserved(found: Statuses, words: TargetMessages) -> Words:
    means = f"Changes to {name_buckets(found)} are not being sent."
    return "is not configured on any running node", means, words.if_unserved


def _refuses(found: Statuses, words: TargetMessages) -> Words:
    count = sum(delivery.refused for delivery in found)
    files = "more than " * any(d.has_more_refused for d in found) + format_count(count, "file")
    examples = format_examples([f"{d.bucket}/{k}" for d in found for k in d.refused_keys], count)
    means = f"The target lacks {files}: {examples}. {found[0].last_error} All other files are sent."
    return "rejects some files", means, words.if_refusing


def _behind(found: Statuses, words: TargetMessages) -> Words:
    remedy = "If the target does not catch up, check its throughput and any bandwidth limit."
    return "is far behind", _waiting(found), remedy


def _gap(found: Statuses, words: TargetMessages) -> Words:
    means = (
        f"The target lagged beyond the change feed's retention for {name_buckets(found)}. It "
        "receives all existing files, but may still have files that were deleted meanwhile."
    )
    return "may have missed deletes", means, words.after_gap


def name_buckets(found: Statuses) -> str:
    return format_names({delivery.bucket for delivery in found})


def _waiting(found: Statuses) -> str:
    """Describe the size and age of the backlog."""
    count = sum(delivery.waiting for delivery in found)
    if not count:
        return f"Changes to {name_buckets(found)} are pending."
    changes = format_count(count, "change")
    if any(delivery.has_more for delivery in found):
        changes = f"More than {changes}"
    oldest = format_time(max(delivery.behind_s for delivery in found))
    wait = (
        f"has been pending for {oldest}" if count == 1 else f"are pending, the oldest for {oldest}"
    )
    return f"{changes} of {name_buckets(found)} {wait}."
