"""The erasure coding problems that are reported to operators."""

from __future__ import annotations

from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.phrases import format_size


def coding_waits(bucket: str, size: int, reason: str) -> Problem:
    """Report that large files stay replicated because encoding is blocked."""
    summary = (
        f"{format_size(size)} of this node's replicas in bucket {bucket!r} are not "
        f"erasure-coded yet. {reason}"
    )
    impact = "These files are safe, but use more space until then."
    return Problem("coding_waits", "note", bucket, summary, impact)


def conversion_waits(bucket: str, reason: str) -> Problem:
    """Report that fragments cannot be converted or moved for lack of space."""
    summary = (
        f"The erasure-coded files in bucket {bucket!r} cannot get their new fragments. {reason}"
    )
    impact = "They keep their present fragments. Those of a removed node are not replaced yet."
    remedy = Remedy("Delete files, or add a disk or a node. The conversion then resumes by itself.")
    return Problem("conversion_waits", "warn", bucket, summary, impact, (remedy,))


def freeing_waits(node: str, reason: str) -> Problem:
    """Report that garbage collection of fragments is blocked."""
    summary = f"The fragments of deleted files and buckets still take disk space: {reason}."
    remedy = Remedy(
        "Start any node that is down. If it is permanently lost, remove it from the ring."
    )
    return Problem(
        "freeing_waits", "note", node, summary, "The space is freed afterwards.", (remedy,)
    )
