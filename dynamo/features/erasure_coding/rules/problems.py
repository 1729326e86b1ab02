"""The erasure coding problems that are reported to operators."""

from __future__ import annotations

from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.phrases import format_size


def coding_waits(bucket: str, size: int, why: str) -> Problem:
    """Report that large files stay replicated because encoding is blocked."""
    says = (
        f"{format_size(size)} of this node's replicas in bucket {bucket!r} are not "
        f"erasure-coded yet. {why}"
    )
    means = "These files are safe, but use more space until then."
    return Problem("coding_waits", "note", bucket, says, means)


def conversion_waits(bucket: str, why: str) -> Problem:
    """Report that fragments cannot be converted or moved for lack of space."""
    says = f"The erasure-coded files in bucket {bucket!r} cannot get their new fragments. {why}"
    means = "They keep their present fragments. Those of a removed node are not replaced yet."
    do = Remedy("Delete files, or add a disk or a node. The conversion then resumes by itself.")
    return Problem("conversion_waits", "warn", bucket, says, means, (do,))


def freeing_waits(node: str, why: str) -> Problem:
    """Report that garbage collection of fragments is blocked."""
    says = f"The fragments of deleted files and buckets still take disk space: {why}."
    do = Remedy("Start any node that is down. If it is permanently lost, remove it from the ring.")
    return Problem("freeing_waits", "note", node, says, "The space is freed afterwards.", (do,))
