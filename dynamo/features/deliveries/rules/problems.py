"""Health checks common to webhooks and mirrors.

Each problem is reported once per target, across all buckets. Its summary must be identical on all
nodes, so changing numbers appear only in the details.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import attrs

from dynamo.api.deliveries import DeliveryStatus
from dynamo.api.problems import Remedy, Severity
from dynamo.features.deliveries.rules.deliveries import GAP_WARNING_MS
from dynamo.features.deliveries.rules.waiting_deletes import describe_waiting_deletes
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import NAMES_MAX, format_count, format_names, format_seconds
from dynamo.text.redaction import redact_target_text

FAILURE_GRACE_S = 5.0
"""How long a target must keep failing before it is reported."""

BEHIND_S = 300.0
"""Lag at which a working target is reported as behind."""


REFUSED_TOLERANCE = 3
"""A target that rejects more files than this, with no success since, counts as failing."""

URGENCY_ORDER = (
    "stopped",
    "holds",
    "deletes_wait",
    "fails",
    "waits",
    "unserved",
    "refuses",
    "behind",
    "gap",
)
"""Problem code suffixes, most urgent first. Unlisted ones sort last."""

Statuses = Sequence[DeliveryStatus]
ProblemText = tuple[str, str, str]
"""A problem's summary, details and remedy."""


DescribeProblem = Callable[[Statuses, "TargetMessages"], ProblemText]


@attrs.frozen(kw_only=True)
class TargetMessages:
    """The noun and the remedies used in problem reports for one type of target."""

    noun: str
    if_failing: str
    if_unserved: str
    if_refusing: str
    after_gap: str


def target_problems(
    deliveries: Statuses, now: float, messages: TargetMessages
) -> Iterator[Problem]:
    """Yield the problems of targets of one kind. `now` is in seconds since the epoch."""

    def is_failing(delivery: DeliveryStatus) -> bool:
        since_ms = delivery.failing_since_ms
        return (
            _is_in_state(delivery, "failing")
            and since_ms > 0
            and now - since_ms / 1000 >= FAILURE_GRACE_S
        )

    rules: dict[str, tuple[Callable[[DeliveryStatus], bool], DescribeProblem]] = {
        "fails": (
            lambda status: is_failing(status) and not status.is_unreadable,
            _describe_failure,
        ),
        "waits": (lambda status: is_failing(status) and status.is_unreadable, _describe_unreadable),
        "unserved": (lambda status: status.state == "unserved", _describe_unserved),
        "refuses": (
            lambda status: status.refused > 0 and not is_failing(status),
            _describe_refusals,
        ),
        "behind": (
            lambda status: (
                _is_in_state(status, "sending")
                and status.behind_s >= BEHIND_S
                and not status.deletes_wait_for
            ),
            _describe_lag,
        ),
        "gap": (lambda status: is_recent(status.gap_ms, now), _describe_gap),
    }
    for code, (applies, describe) in rules.items():
        yield from problems_per_target(filter(applies, deliveries), code, describe, messages)


def problems_per_target(
    deliveries: Iterable[DeliveryStatus],
    code: str,
    describe: DescribeProblem,
    messages: TargetMessages,
) -> Iterator[Problem]:
    """Yield a problem for each target of these deliveries."""
    by_target: dict[str, list[DeliveryStatus]] = {}
    for delivery in deliveries:
        by_target.setdefault(delivery.title or delivery.target, []).append(delivery)
    severity: Severity = "note" if code == "behind" else "warn"
    for target, statuses in sorted(by_target.items()):
        summary, details, remedy = describe(statuses, messages)
        summary = f"The {messages.noun} {target} {summary}."
        yield Problem(
            f"{messages.noun}_{code}", severity, target, summary, details, (Remedy(remedy),)
        )


def sort_by_urgency(problems: Iterable[Problem]) -> list[Problem]:
    """Sort problems by urgency, regardless of target type."""
    ranks = {suffix: rank for rank, suffix in enumerate(URGENCY_ORDER)}
    return sorted(
        problems, key=lambda problem: ranks.get(problem.code.partition("_")[2], len(ranks))
    )


def is_recent(time_ms: int, now: float) -> bool:
    """Return True if an incident at this time is still reported. 0 means no incident."""
    return time_ms > 0 and now - time_ms / 1000 < GAP_WARNING_MS / 1000


def format_examples(names: Sequence[str], count: int) -> str:
    """Format a list such as "a, b and 5 others". `count` is the total number of items."""
    if count <= NAMES_MAX:
        return format_names(names)
    examples = sorted(names)[: NAMES_MAX - 1]
    return f"{', '.join(examples)} and {count - len(examples):,} others"


def _is_in_state(delivery: DeliveryStatus, state: str) -> bool:
    """Return True if a delivery is in `state` for a reason other than rejected files."""
    refused_count = (
        min(delivery.refused, REFUSED_TOLERANCE) if state == "failing" else delivery.refused
    )
    has_only_refused = 0 < delivery.waiting <= refused_count and not delivery.has_more
    return delivery.state == state and not has_only_refused


def _describe_error(status: DeliveryStatus) -> str:
    """Return the last error as observers may see it."""
    error = redact_target_text(status.last_error)
    return error if error == status.last_error else f"{error} `dynamo mirror ls` has its message."


def _describe_failure(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    latest_failure = max(statuses, key=lambda delivery: delivery.last_error_ms)
    details = (
        f"{_describe_error(latest_failure)} {_describe_backlog(statuses)} Delivery resumes when "
        "the target recovers."
    )
    return "is unreachable or rejects requests", details, messages.if_failing


def _describe_unreadable(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    buckets = format_buckets(statuses)
    details = f"{statuses[0].last_error} Changes to {buckets} will be sent later, and none is lost."
    remedy = "Start the nodes that are down. No action is needed on the target."
    return "is waiting for nodes of this cluster", details, remedy


def _describe_unserved(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    details = f"Changes to {format_buckets(statuses)} are not being sent."
    return "is not configured on any running node", details, messages.if_unserved


def _describe_refusals(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    count = sum(delivery.refused for delivery in statuses)
    files = (
        "more than " if any(status.has_more_refused for status in statuses) else ""
    ) + format_count(count, "file")
    examples = format_examples(
        [f"{status.bucket}/{key}" for status in statuses for key in status.refused_keys], count
    )
    details = f"The target lacks {files}: {examples}. {_describe_error(statuses[0])}"
    if not any(status.deletes_wait_for for status in statuses):
        details += " All other files are sent."
    verb = "cannot send" if all(status.was_down for status in statuses) else "rejects"
    return f"{verb} some files", details, messages.if_refusing


def _describe_lag(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    remedy = "If the target does not catch up, check its throughput and any bandwidth limit."
    waits = (
        describe_waiting_deletes(status.bucket, status.waiting_deletes, status.deletes_wait_for)
        for status in statuses
        if status.waiting_deletes
    )
    return "is far behind", " ".join([_describe_backlog(statuses), *waits]), remedy


def _describe_gap(statuses: Statuses, messages: TargetMessages) -> ProblemText:
    return "may have missed deletes", describe_missed_deletes(statuses), messages.after_gap


def describe_missed_deletes(statuses: Statuses) -> str:
    if paths := [f"{status.bucket}/{key}" for status in statuses for key in status.gap_keys]:
        return (
            "The target has files or versions that the source no longer has, such as "
            f"{format_names(paths[:NAMES_MAX])}. The source has no record of their deletes, so the "
            "mirror keeps them."
        )
    return (
        f"The target of {format_buckets(statuses)} lagged for most of the change feed's retention, "
        "or longer. It receives all existing files, but files that were deleted meanwhile may "
        "still exist."
    )


def format_buckets(statuses: Statuses) -> str:
    return format_names({delivery.bucket for delivery in statuses})


def _describe_backlog(statuses: Statuses) -> str:
    """Describe the size and age of the backlog."""
    count = sum(delivery.waiting for delivery in statuses)
    if not count:
        return f"Changes to {format_buckets(statuses)} are pending."
    changes = format_count(count, "change")
    if any(delivery.has_more for delivery in statuses):
        changes = f"More than {changes}"
    oldest_age = format_seconds(max(delivery.behind_s for delivery in statuses))
    pending_phrase = (
        f"has been pending for {oldest_age}"
        if count == 1
        else f"are pending, the oldest for {oldest_age}"
    )
    return f"{changes} of {format_buckets(statuses)} {pending_phrase}."
