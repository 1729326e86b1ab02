"""The erasure coding problems that are reported to operators."""

from dynamo.api.problems import Remedy
from dynamo.kernel.hosts import format_member, host_of
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_count, format_size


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


def fragments_orphaned(member: str, files: int, size: int) -> Problem:
    """Report fragments that only the operator's consent can free."""
    summary = (
        f"{format_member(member)} has found {format_size(size)} of fragments of "
        f"{format_count(files, 'file')} that no node has a record of."
    )
    impact = (
        "Nothing proves that these files were deleted, so the fragments keep their disk space. "
        "If a volume or an evicted node is missing, bring it back: it may have the records."
    )
    remedies = (
        Remedy("List the files that all nodes have found.", "dynamo orphans list"),
        Remedy("If you need none of them, free the space.", "dynamo orphans discard"),
    )
    return Problem(
        "fragments_orphaned", "warn", host_of(member), summary, impact, remedies, size_bytes=size
    )
