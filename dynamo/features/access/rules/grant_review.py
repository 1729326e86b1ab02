"""Finds grants whose prefix covers more or less than it suggests."""

from __future__ import annotations

from dynamo.text.setting_changes import ChangeWarning


def list_grant_warnings(bucket: str, prefix: str) -> list[ChangeWarning]:
    """Return the warnings of a grant. `bucket` is `*` for all buckets."""
    path = f"{bucket}/{prefix}"
    if "*" in prefix:
        message = (
            f"In the grant on {path}, a * in the prefix is not a wildcard. It matches only names "
            "with that character."
        )
        return [ChangeWarning("no_effect", "prefix", message)]
    if prefix.startswith("/"):
        message = f"The grant on {path} covers only files whose names begin with a slash."
        return [ChangeWarning("no_effect", "prefix", message)]
    if prefix and not prefix.endswith("/"):
        message = (
            f"The grant on {path} covers every name that begins with it, such as {path}0/. If you "
            f"mean a folder, replace it with one that ends in a slash: {path}/"
        )
        return [ChangeWarning("opens_more", "prefix", message)]
    return []
