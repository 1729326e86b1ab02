"""Prints the response of `GET /v1/deliveries` as a table."""

from collections.abc import Iterator, Sequence

from dynamo.api.deliveries import DeliveryStatus
from dynamo.cli.support.terminal import print_table, print_text
from dynamo.features.deliveries.rules.waiting_deletes import DAMAGE_REMEDY, describe_waiting_deletes
from dynamo.text.phrases import MISSING, format_count, render_duration, render_names, render_number

ROWS_MAX = 10
"""Maximum rows shown without --all."""

COLUMNS = ("BUCKET", "TARGET", "STATE", "WAITING", "BEHIND", "SENT")
NOUNS = {"webhook": "webhook", "copy": "mirror"}

_STATES = {
    "failing": "failing",
    "unserved": "not running",
    "unknown": "unknown",
    "sending": "sending",
    "current": "up to date",
}
"""The label of each delivery state, most urgent first."""


def print_deliveries(
    deliveries: Sequence[DeliveryStatus], now: float, *, everything: bool = False
) -> None:
    """Print the delivery table, followed by any errors. `now` is the node's time."""
    sorted_deliveries = sorted(deliveries, key=_urgency)
    visible_deliveries = sorted_deliveries if everything else sorted_deliveries[:ROWS_MAX]
    if visible_deliveries:
        print_table(
            COLUMNS,
            [_format_row(delivery, now) for delivery in visible_deliveries],
            right="WAITING BEHIND SENT",
        )
    if hidden_count := len(sorted_deliveries) - len(visible_deliveries):
        print_text(
            f"{render_number(hidden_count)} more {'is' if hidden_count == 1 else 'are'} not listed "
            "(use --all)."
        )
    for sentence in dict.fromkeys(
        message for delivery in visible_deliveries for message in _describe_failures(delivery)
    ):
        print_text(sentence)


def _urgency(delivery: DeliveryStatus) -> tuple[int, bool, str, str]:
    states = list(_STATES)
    rank = states.index(delivery.state) if delivery.state in states else 0
    return rank, not delivery.refused, delivery.bucket, delivery.target


def _format_target(delivery: DeliveryStatus) -> str:
    noun = NOUNS.get(delivery.kind, delivery.kind)
    return f"{noun} {delivery.title or delivery.target}"


def _format_row(delivery: DeliveryStatus, now: float) -> tuple[str, ...]:
    state = _STATES.get(delivery.state) or str(delivery.state)
    if delivery.held and not delivery.failing_since_ms:
        state = "stopped" if delivery.is_stopped else "conflicts"
    elif has_only_gap(delivery):
        state = "missed deletes"
    elif delivery.state == "sending" and delivery.deletes_wait_for:
        state = "deletes wait"
    elif delivery.state == "sending" and has_only_refused(delivery):
        state = "files not sent" if delivery.was_down else "files rejected"
    elif delivery.failing_since_ms:
        state += f" for {render_duration(now - delivery.failing_since_ms / 1000)}"
    is_known = delivery.state not in ("unknown", "unserved")
    waiting = render_number(delivery.waiting) + ("+" if delivery.has_more else "")
    return (
        delivery.bucket,
        _format_target(delivery),
        state,
        waiting if delivery.waiting else MISSING,
        render_duration(delivery.behind_s) if delivery.behind_s >= 1 else MISSING,
        render_number(delivery.sent) if is_known else MISSING,
    )


def has_only_refused(delivery: DeliveryStatus) -> bool:
    """Return True if the backlog consists only of rejected files."""
    return 0 < delivery.waiting <= delivery.refused and not delivery.has_more


def has_only_gap(delivery: DeliveryStatus) -> bool:
    """Return True if a mirror would be up to date, had it not missed deletes."""
    has_other_cause = delivery.failing_since_ms or delivery.held
    return delivery.state == "failing" and bool(delivery.gap_ms) and not has_other_cause


def format_waiting_deletes(delivery: DeliveryStatus) -> str:
    """Say what a mirror's deletes wait for and what to do, or return "" if none waits."""
    if not (count := delivery.waiting_deletes):
        return ""
    damaged_files = delivery.deletes_wait_for
    message = describe_waiting_deletes(delivery.bucket, count, damaged_files)
    return f"{message} {DAMAGE_REMEDY}" if damaged_files else message


def format_refused(delivery: DeliveryStatus) -> tuple[str, str]:
    """Return the formatted count of rejected files, and some example keys."""
    count = "more than " if delivery.has_more_refused else ""
    count += format_count(delivery.refused, "file")
    keys = delivery.refused_keys
    is_complete = delivery.refused <= len(keys)
    return count, render_names(keys) if is_complete else f"{', '.join(keys)} and others"


def _describe_failures(delivery: DeliveryStatus) -> Iterator[str]:
    if delivery.held:
        # Without another failure, `last_error` lists the conflicts and how to resolve them.
        summary = (
            f"It skips {format_count(delivery.held, 'file')} in conflict. Run `dynamo doctor` "
            "for advice."
        )
        reason = summary if delivery.failing_since_ms else delivery.last_error
        yield f"The {_format_target(delivery)} needs a decision. {reason}"
    if delivery.failing_since_ms:
        verb = "is blocked" if delivery.is_unreadable else "is failing"
        yield f"The {_format_target(delivery)} {verb}: {delivery.last_error}"
    if delivery.refused:
        count, examples = format_refused(delivery)
        verb = "cannot send" if delivery.was_down else "rejects"
        yield f"The {_format_target(delivery)} {verb} {count} of {delivery.bucket}: {examples}."
    if waiting_deletes := format_waiting_deletes(delivery):
        yield waiting_deletes
    if has_only_gap(delivery):
        yield f"The {_format_target(delivery)} may have missed deletes. {delivery.last_error}"
    elif delivery.gap_keys:
        yield (
            f"The {_format_target(delivery)} may have missed deletes of {delivery.bucket}. Run "
            "`dynamo doctor` for advice."
        )
    if omissions := delivery.omissions:
        bucket = delivery.bucket
        yield (
            f"Some copies of {bucket} in the {_format_target(delivery)} lack "
            f"{render_names(omissions)}."
        )
