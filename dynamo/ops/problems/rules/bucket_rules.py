"""Describes which requests of which buckets fail, and the quickest relief."""

from collections.abc import Iterator, Sequence
from shlex import quote

from dynamo.api.problems import Remedy
from dynamo.kernel.redundancy.rules.availability import AvailabilityForecast, LowerQuorumSuggestion
from dynamo.ops.problems.rules.snapshot import HealthSnapshot
from dynamo.text.phrases import format_count, format_names

SENTENCES_MAX = 4
"""The number of differently affected groups of buckets that a message describes."""


def describe_failing_buckets(snapshot: HealthSnapshot) -> str:
    """Return sentences that say which buckets cannot be read, written or listed, or ""."""
    total = snapshot.partitions.whole + snapshot.partitions.short + snapshot.partitions.unreadable
    by_effect: dict[str, list[str]] = {}
    groups = sorted(snapshot.availability.groups, key=lambda group: -len(group.outlook.unreadable))
    for group in groups:
        outlooks = {"": group.rest_outlook}
        if group.outlook != group.rest_outlook:
            outlooks = {"S3 ": group.s3_outlook, "REST ": group.rest_outlook}
        for api_label, outlook in outlooks.items():
            if group.names and outlook.spare < 0:
                effect = _describe_failure_rate(outlook, total, api_label)
                by_effect.setdefault(effect, []).extend(group.names)
    effects = list(by_effect.items())
    sentences = [
        f"In {_format_buckets(names)}, {effect}." for effect, names in effects[:SENTENCES_MAX]
    ]
    if other_buckets := sorted({name for _, names in effects[SENTENCES_MAX:] for name in names}):
        sentences.append(f"Requests also fail in {_format_buckets(other_buckets)}.")
    return " ".join(sentences)


def describe_what_still_works(snapshot: HealthSnapshot, may_lose_files: bool) -> str:
    """Return a sentence that says what still works while a node is down, or "" if in doubt."""
    availability = snapshot.availability
    is_faulty = snapshot.has_unavailable_data or snapshot.has_failing_disks
    if (
        not snapshot.joined
        or snapshot.alive < snapshot.needed
        or availability.spare < 0
        or is_faulty
    ):
        return ""
    if snapshot.serves_s3 and availability.assume_api("s3").spare < 0:
        return "REST requests still succeed. S3 requests need a strict quorum, and some would fail."
    if any(group.outlook.may_miss_writes for group in availability.groups):
        return "Requests still succeed, but reads may miss recent writes."
    return "Requests still succeed." if may_lose_files else "All data is still available."


def smaller_quorum_remedies(snapshot: HealthSnapshot) -> Iterator[Remedy]:
    """Yield the smaller quorums that restore requests, each with its price and its undoing."""
    buckets_by_relief: dict[LowerQuorumSuggestion, list[str]] = {}
    for group in snapshot.availability.groups:
        for relief in group.reliefs if group.names else ():
            buckets_by_relief.setdefault(relief, []).extend(group.names)
    for relief, names in sorted(buckets_by_relief.items())[:SENTENCES_MAX]:
        operations = "reads and listings" if relief.option == "r" else "writes"
        goal = f"To restore {operations} in {_format_buckets(names)} now"
        if not snapshot.availability.can_change_buckets:
            advice = (
                f"add ?{relief.option}={relief.replicas} to requests, which S3 clients cannot do"
            )
            yield Remedy(f"{goal}, {advice}. {_describe_tradeoff(relief)}")
            continue
        command = f"dynamo bucket set {quote(min(names))} --{relief.option}"
        plural_suffix = " of each" if len(names) > 1 else ""
        yield Remedy(
            f"{goal}, lower the quorum{plural_suffix}. {_describe_tradeoff(relief)}",
            f"{command} {relief.replicas}",
        )
        yield Remedy(
            "Undo that when the nodes are back or removed.", f"{command} {relief.previous}"
        )


def format_percentage(count: int, total: int) -> str:
    """Return a fraction that is neither 0 nor 1 as a percentage, such as "0.4 %" or "20 %"."""
    percent = 100 * count / total
    return f"{percent:.1g} %" if percent < 0.95 else f"{min(percent, 99):.0f} %"


def _describe_failure_rate(prospect: AvailabilityForecast, partitions: int, api_label: str) -> str:
    """Return a clause such as "about 20 % of reads and writes fail, and listings fail"."""
    kinds_by_count: dict[int, list[str]] = {}
    for kind, failures in (
        ("reads", prospect.unreadable),
        ("writes", prospect.unwritable),
    ):
        if failures:
            kinds_by_count.setdefault(len(failures), []).append(kind)
    clauses = []
    for count, kinds in kinds_by_count.items():
        share = "all" if count == partitions else f"about {format_percentage(count, partitions)} of"
        clauses.append(f"{share} {api_label}{' and '.join(kinds)} fail")
    if not prospect.can_list:
        effect = "lack files" if prospect.is_listing_partial else "fail"
        clauses.append(f"{api_label}listings {effect}")
    return ", and ".join(clauses)


def _describe_tradeoff(relief: LowerQuorumSuggestion) -> str:
    stale_warning = "A read may then return an outdated or deleted file, or miss a new one."
    if relief.option == "r":
        return stale_warning if relief.is_stale else "Reads still see every acknowledged write."
    loss_warning = f"A write may then be lost with {format_count(relief.replicas, 'disk')}."
    return f"{loss_warning} {stale_warning}" if relief.is_stale else loss_warning


def _format_buckets(names: Sequence[str]) -> str:
    return f"bucket{'s' if len(names) > 1 else ''} {format_names(map(repr, names))}"
