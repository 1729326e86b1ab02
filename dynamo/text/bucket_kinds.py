"""Defines an S3 bucket: the kind that CreateBucket, `bucket make --s3` and `apply` create."""

import re
import shlex
from collections.abc import Mapping
from typing import Any

S3_PROPERTIES: Mapping[str, Any] = {"conflicts": "latest", "quorum": "strict"}
"""The properties in which an S3 bucket differs from the default."""

S3_NAME_RULE = "3 to 63 lowercase letters, digits, dots and hyphens"

_S3_NAME = re.compile(
    r"(?=.{3,63}\Z)(?!xn--|sthree-)(?!([0-9]+\.){3}[0-9]+\Z)(?!.*(-s3alias|--[a-z]+-s3|\.mrap)\Z)"
    r"[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*"
)


def is_s3_bucket_name(name: str) -> bool:
    """Return True if AWS allows this name for a new bucket."""
    return bool(_S3_NAME.fullmatch(name))


def format_bucket_set(bucket: str, options: str) -> str:
    """Return a `dynamo bucket set` command that a shell accepts, whatever the bucket's name."""
    if bucket.startswith("-"):
        return f"dynamo bucket set {options} -- {shlex.quote(bucket)}"
    return f"dynamo bucket set {shlex.quote(bucket)} {options}"


def advise_conversion(bucket: str, more_options: str = "") -> str:
    """Return the sentences that tell how to make an S3 bucket of one that keeps siblings."""
    options = " ".join(f"--{name} {value}" for name, value in S3_PROPERTIES.items())
    command = format_bucket_set(bucket, f"{options} {more_options}".strip())
    return (
        f"To convert it to an S3 bucket, run `{command}`. Files that have siblings then keep only "
        "the newest one."
    )


def ask_to_discard_siblings(bucket: str) -> str:
    """Return the question that precedes a change to last-write-wins."""
    return (
        f"Files in {bucket} that have siblings keep only the newest one. Switching back does not "
        "restore the others. Continue?"
    )


def advise_versioning(bucket: str, conflicts: str) -> str:
    """Return the sentences that tell how to enable versioning in a bucket of either kind."""
    if conflicts == "latest":
        return f"To enable versioning, run `{format_bucket_set(bucket, '--versioning on')}`."
    reason = "Versioning requires last-write-wins, but this bucket keeps siblings."
    return f"{reason} {advise_conversion(bucket, '--versioning on')}"
