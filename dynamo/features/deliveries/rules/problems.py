"""Rules that find problems of webhooks and of mirrors.

A target has each problem once, however many buckets are sent to it. All nodes say the same
sentence, so numbers that change stand only in what the problem means.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from dynamo.features.deliveries.rules.deliveries import (
    DeliveryStatus,
    explain_holding,
    spoken_examples,
)
from dynamo.ops.problems.rules.snapshot import Problem, Remedy, Severity
from dynamo.text.phrases import spoken_count, spoken_names, spoken_time

FAILS_S = 5.0
"""Seconds for which a target must have failed. A single failure is no problem."""

BEHIND_S = 300.0
"""Seconds for which a change must have waited at a target that works."""

GAP_S = 86400.0
"""Seconds for which a gap in the feed, or a loss of copies, is reported."""

REFUSED_FEW = 3
"""If a target has refused more files than these, and taken none since, it fails as a whole."""

NOUNS = {"webhook": "webhook", "copy": "mirror"}

_CHECK = {
    "webhook": "Start the receiver, or correct its URL under events.webhooks.",
    "copy": "Check that the other store is up, and that it accepts the mirror's key.",
}
_ALLOW = {
    "webhook": "Add it under events.webhooks on the nodes and restart them, or take it out of the "
    "bucket's notification configuration.",
    "copy": "Add the remote again with `dynamo remote add`, or end the mirror with `dynamo mirror "
    "rm`.",
}

Statuses = Sequence[DeliveryStatus]
Words = tuple[str, str, str]
"""What is the matter with a target, what that means, and what to do."""


def delivery_problems(deliveries: Statuses, now: float) -> Iterator[Problem]:
    """Yield the problems of all targets. `now` is in seconds since the epoch."""

    def age_s(time_ms: int) -> float:
        return now - time_ms / 1000

    def fails(delivery: DeliveryStatus) -> bool:
        since_ms = delivery.failing_since_ms
        return _is(delivery, "failing") and since_ms > 0 and age_s(since_ms) >= FAILS_S

    yield from (_holds(delivery) for delivery in deliveries if delivery.held)

    rules: dict[str, tuple[Callable[[DeliveryStatus], bool], Callable[[Statuses], Words]]] = {
        "fails": (lambda d: fails(d) and not d.is_unreadable, _fails),
        "waits": (lambda d: fails(d) and d.is_unreadable, _unreadable),
        "unserved": (lambda d: d.state == "unserved", _unserved),
        "refuses": (lambda d: d.refused > 0 and not fails(d), _refuses),
        "behind": (lambda d: _is(d, "sending") and d.behind_s >= BEHIND_S, _behind),
        "gap": (lambda d: d.gap_ms > 0 and age_s(d.gap_ms) < GAP_S, _gap),
        "lost_copies": (lambda d: d.missed_ms > 0 and age_s(d.missed_ms) < GAP_S, _lost_copies),
    }
    for code, (applies, describe) in rules.items():
        by_target: dict[tuple[str, str], list[DeliveryStatus]] = {}
        for delivery in filter(applies, deliveries):
            named = NOUNS[delivery.kind], delivery.title or delivery.target
            by_target.setdefault(named, []).append(delivery)
        for (noun, target), found in sorted(by_target.items()):
            says, means, remedy = describe(found)
            severity: Severity = "note" if code == "behind" else "warn"
            says = f"The {noun} {target} {says}."
            yield Problem(f"{noun}_{code}", severity, target, says, means, (Remedy(remedy),))


def _is(delivery: DeliveryStatus, state: str) -> bool:
    """Return True if a delivery has a state, and not only because of the files that are refused."""
    refused = min(delivery.refused, REFUSED_FEW) if state == "failing" else delivery.refused
    only_refused = 0 < delivery.waiting <= refused and not delivery.has_more
    return delivery.state == state and not only_refused


def _holds(delivery: DeliveryStatus) -> Problem:
    target, command = delivery.title or delivery.target, delivery.resume_command
    what = "has stopped" if delivery.is_stopped else "holds back files"
    return Problem(
        "mirror_stopped" if delivery.is_stopped else "mirror_holds",
        "bad" if delivery.is_stopped else "warn",
        f"{target} {delivery.bucket} {delivery.mirror}",
        f"The mirror of {delivery.bucket} to {target} {what}, because the other side is ahead.",
        explain_holding(delivery),
        (
            Remedy(
                "Bring these files here. No content is lost on that side.", f"{command} --fetch"
            ),
            Remedy("Or give them up. It shows how many, and asks.", f"{command} --overwrite"),
        ),
    )


def _lost_copies(found: Statuses) -> Words:
    means = f"Copies of files of {_buckets(found)} were missing there. They are sent again."
    remedy = (
        "Find out what has deleted them, such as a lifecycle rule or a lost disk. Then `dynamo "
        "mirror verify` shows if all are back, and `dynamo mirror resume` ends this warning."
    )
    return "has lost copies", means, remedy


def _fails(found: Statuses) -> Words:
    last = max(found, key=lambda delivery: delivery.last_error_ms)
    means = f"{last.last_error} {_waiting(found)} They are sent when it works again."
    return "does not answer, or refuses what is sent", means, _CHECK[last.kind]


def _unreadable(found: Statuses) -> Words:
    means = f"{found[0].last_error} Those of {_buckets(found)} are sent later, and none is lost."
    remedy = "Start the nodes that are down. The target itself needs nothing."
    return "waits for nodes of this cluster", means, remedy


def _unserved(found: Statuses) -> Words:
    means = f"The changes of {_buckets(found)} are not sent meanwhile."
    return "is known to no node that is up", means, _ALLOW[found[0].kind]


def _refuses(found: Statuses) -> Words:
    count = sum(delivery.refused for delivery in found)
    files = "more than " * any(d.has_more_refused for d in found) + spoken_count(count, "file")
    examples = spoken_examples([f"{d.bucket}/{k}" for d in found for k in d.refused_keys], count)
    means = f"It lacks {files}: {examples}. {found[0].last_error} All others are sent."
    remedy = "Look for the reason in its log. The files are tried again until it takes them."
    if found[0].kind == "copy":
        remedy = "Mend the cause. `dynamo mirror resume BUCKET` then tries all of them at once."
    return "refuses some files", means, remedy


def _behind(found: Statuses) -> Words:
    remedy = "If it does not catch up, check its speed, and any limit on the bandwidth."
    return "is far behind", _waiting(found), remedy


def _gap(found: Statuses) -> Words:
    means = (
        f"It was too far behind in {_buckets(found)}. It gets all files that are there, but may "
        "still have files that were deleted meanwhile."
    )
    remedy = "Compare what the receiver knows with a listing of the bucket."
    if found[0].kind == "copy":
        remedy = "Compare both sides with `dynamo mirror verify`."
    return "may have missed deletes", means, remedy


def _buckets(found: Statuses) -> str:
    return spoken_names({delivery.bucket for delivery in found})


def _waiting(found: Statuses) -> str:
    """Return a sentence on the changes that wait."""
    count = sum(delivery.waiting for delivery in found)
    if not count:
        return f"The changes of {_buckets(found)} wait."
    changes = spoken_count(count, "change")
    if any(delivery.has_more for delivery in found):
        changes = f"More than {changes}"
    oldest = spoken_time(max(delivery.behind_s for delivery in found))
    wait = f"waits, for {oldest}" if count == 1 else f"wait, the oldest for {oldest}"
    return f"{changes} of {_buckets(found)} {wait}."
