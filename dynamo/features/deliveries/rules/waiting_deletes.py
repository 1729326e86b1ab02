"""Describes the deletes that a mirror holds back, for both nodes and commands."""

from collections.abc import Sequence

from dynamo.text.phrases import format_count

DAMAGE_REMEDY = (
    "Upload such a file again, or delete it. If it was renamed, first save the target's copy "
    "under the old name, which may be the last."
)


def describe_waiting_deletes(bucket: str, count: int, damaged_files: Sequence[str]) -> str:
    """Say how many deletes wait, and for what."""
    deletes = f"{format_count(count, 'delete')} of {bucket} {'waits' if count == 1 else 'wait'}"
    if damaged_files:
        return f"{deletes} for {', '.join(damaged_files)}, which the source cannot read."
    return f"{deletes} until the earlier writes are copied."
