"""Prints the response of `GET /v1/deliveries` as a table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dynamo.client.terminal import print_table, print_text
from dynamo.text.phrases import MISSING, format_count, names, number, span

Json = Mapping[str, Any]

ROWS_MAX = 10
"""Maximum rows shown without --all."""

HEAD = ("BUCKET", "TARGET", "STATE", "WAITING", "BEHIND", "SENT")
NOUNS = {"webhook": "webhook", "copy": "mirror"}

_STATES = {
    "failing": "failing",
    "unserved": "not running",
    "unknown": "unknown",
    "sending": "sending",
    "current": "up to date",
}
"""The label of each delivery state, most urgent first."""


def print_deliveries(deliveries: Sequence[Json], now: float, *, everything: bool = False) -> None:
    """Print the delivery table, followed by any errors. `now` is the node's time."""
    ordered = sorted(deliveries, key=_urgency)
    shown = ordered if everything else ordered[:ROWS_MAX]
    if shown:
        print_table(HEAD, [_row(each, now) for each in shown], right="WAITING BEHIND SENT")
    if more := len(ordered) - len(shown):
        print_text(f"{number(more)} more {'is' if more == 1 else 'are'} not listed (use --all).")
    for sentence in dict.fromkeys(text for each in shown for text in _failures(each)):
        print_text(sentence)


def _urgency(delivery: Json) -> tuple[int, bool, str, str]:
    states = list(_STATES)
    rank = states.index(delivery["state"]) if delivery["state"] in states else 0
    return rank, not delivery["refused"], delivery["bucket"], delivery["target"]


def _target(delivery: Json) -> str:
    noun = NOUNS.get(delivery["kind"], delivery["kind"])
    return f"{noun} {delivery['title'] or delivery['target']}"


def _row(delivery: Json, now: float) -> tuple[str, ...]:
    state = _STATES.get(delivery["state"]) or str(delivery["state"])
    if delivery.get("held") and not delivery["failing_since_ms"]:
        state = "stopped" if delivery["is_stopped"] else "conflicts"
    elif delivery["state"] == "sending" and has_only_refused(delivery):
        state = "files rejected"
    elif delivery["failing_since_ms"]:
        state += f" for {span(now - delivery['failing_since_ms'] / 1000)}"
    is_known = delivery["state"] not in ("unknown", "unserved")
    waiting = number(delivery["waiting"]) + "+" * delivery["has_more"]
    return (
        delivery["bucket"],
        _target(delivery),
        state,
        waiting if delivery["waiting"] else MISSING,
        span(delivery["behind_s"]) if delivery["behind_s"] >= 1 else MISSING,
        number(delivery["sent"]) if is_known else MISSING,
    )


def has_only_refused(delivery: Json) -> bool:
    """Return True if the backlog consists only of rejected files."""
    return 0 < delivery["waiting"] <= delivery["refused"] and not delivery["has_more"]


def name_refused(delivery: Json) -> tuple[str, str]:
    """Return the formatted count of rejected files, and some example keys."""
    count = "more than " * delivery.get("has_more_refused", False)
    count += format_count(delivery["refused"], "file")
    keys = delivery["refused_keys"]
    are_all = delivery["refused"] <= len(keys)
    return count, names(keys) if are_all else f"{', '.join(keys)} and others"


def _failures(delivery: Json) -> Iterator[str]:
    if delivery.get("held"):
        # Without another failure, `last_error` lists the conflicts and how to resolve them.
        short = (
            f"It skips {format_count(delivery['held'], 'file')} in conflict. Run `dynamo doctor` "
            "for advice."
        )
        why = short if delivery["failing_since_ms"] else delivery["last_error"]
        yield f"The {_target(delivery)} needs a decision. {why}"
    if delivery["failing_since_ms"]:
        verb = "is blocked" if delivery["is_unreadable"] else "is failing"
        yield f"The {_target(delivery)} {verb}: {delivery['last_error']}"
    if delivery["refused"]:
        count, examples = name_refused(delivery)
        yield f"The {_target(delivery)} rejects {count} of {delivery['bucket']}: {examples}."
    if lacking := delivery.get("omissions"):
        bucket = delivery["bucket"]
        yield f"Some copies of {bucket} in the {_target(delivery)} lack {names(lacking)}."
