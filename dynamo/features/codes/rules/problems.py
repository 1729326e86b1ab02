"""The problems of coded files, in words for operators."""

from __future__ import annotations

from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import spoken_size


def coding_waits(bucket: str, size: int, why: str) -> Problem:
    """Return the problem of large files that keep their full copies for now."""
    says = (
        f"{spoken_size(size)} of this node's copies in bucket {bucket!r} are not coded yet. {why}"
    )
    means = "These files are safe, but take the room of full copies."
    return Problem("coding_waits", "note", bucket, says, means)


def freeing_waits(node: str, why: str) -> Problem:
    """Return the problem of deleted and replaced files whose fragments cannot go now."""
    says = f"Deleted and replaced files that were coded still take their room: {why}."
    return Problem("freeing_waits", "note", node, says, "It is freed by itself afterwards.")
