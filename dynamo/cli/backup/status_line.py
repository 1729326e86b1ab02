"""The line about backups in `dynamo status`."""

from dynamo.api.cluster import BackupAgeJson
from dynamo.text.phrases import format_seconds, render_names

CLOCK_SKEW_S = 600
"""Clocks that differ by more than this are reported."""


def describe_last_backup(backup: BackupAgeJson | None) -> str:
    """Return the line for the field `backup` of `/v1/cluster`."""
    if backup is None:
        return "Last backup: none recorded."
    if backup.age_s < -CLOCK_SKEW_S:
        return f"Last backup: dated {backup.time}, which is in the future. Check the clocks."
    prune_note = (
        " That run could not prune: see `dynamo backup prune`." if backup.pruning_blocked else ""
    )
    exclusion_note = ""
    if excluded := backup.excluded:
        unnamed_count = excluded.count - len(excluded.names)
        names = [*excluded.names, *([f"{unnamed_count:,} more"] if unnamed_count > 0 else [])]
        exclusion_note = f", without {render_names(names)}"
    age = format_seconds(max(backup.age_s, 0))
    return f"Last backup: {age} ago{exclusion_note}.{prune_note}"
