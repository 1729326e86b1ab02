"""Finds grants whose prefix covers more or less than it suggests."""

from dynamo.text.setting_changes import ChangeWarning


def is_raw_prefix(prefix: str) -> bool:
    """Return True if a prefix is no folder, so that `customer-1` also covers `customer-17/`."""
    return bool(prefix) and not prefix.endswith("/")


def explain_raw_prefix(bucket: str, prefix: str, opt_in: str) -> str:
    """Return why a new grant is refused. `opt_in` tells how to ask for a raw prefix."""
    path = f"{bucket}/{prefix}"
    if path.endswith("/*"):
        return (
            f"In the grant on {path}, the * is not a wildcard. For the whole folder, write "
            f"{path[:-1]} instead. For names that begin with that character, {opt_in}."
        )
    return (
        f"A grant on {path} would cover every name that begins with it, such as {path}0/. For a "
        f"folder, write {path}/ instead. If you mean all those names, {opt_in}."
    )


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
    return []
