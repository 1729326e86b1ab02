"""Describes the buckets that are near their quota.

These problems are notes, because one team's quota must not change an exit status or stop a rollout.
"""

from dynamo.api.problem_reports import BUCKET_NEAR_QUOTA
from dynamo.api.problems import Remedy
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.bucket_kinds import format_bucket_set
from dynamo.text.commands import format_bucket_command
from dynamo.text.phrases import format_count, format_size
from dynamo.text.quotas import WARNING_PERCENT, percent_used


def describe_quota(bucket: Bucket, used_bytes: int, *, is_exact: bool) -> Problem:
    """Return the note about one bucket."""
    name = bucket.name
    max_bytes = bucket.properties.max_bytes or 0
    percent = percent_used(used_bytes, max_bytes)
    uploads = "Old versions and unfinished" if has_versions(bucket.properties) else "Unfinished"
    return Problem(
        BUCKET_NEAR_QUOTA,
        "note",
        name,
        f"Bucket {name!r} {'is full: it ' if is_exact and percent >= 100 else ''}uses "
        f"{'about ' if not is_exact else ''}{percent} % of its quota of {format_size(max_bytes)}.",
        f"Uploads that would exceed the quota are refused. {uploads} uploads count too.",
        (
            Remedy(
                "Delete data. With a key for the bucket, this shows what takes the space.",
                format_bucket_command("du --versions", name),
            ),
            Remedy("Or raise the quota.", format_bucket_set(name, "--max SIZE")),
        ),
    )


def describe_further_quotas(count: int) -> Problem:
    """Return the note about the buckets that get none of their own."""
    return Problem(
        BUCKET_NEAR_QUOTA,
        "note",
        "cluster",
        f"{format_count(count, 'more bucket uses', 'more buckets use')} at least "
        f"{WARNING_PERCENT} % of the quota.",
        "Uploads that would exceed a quota are refused.",
        (Remedy("List the buckets with their quotas.", "dynamo bucket ls"),),
    )
