"""The problems of coded files, in words for operators."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from dynamo.features.codes.rules.words import name_away
from dynamo.kernel.hosts import hosts_of
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.text.phrases import spoken_count, spoken_size

MISSING = "fragments_missing"
NAMES_MAX = 3


def holders_away(bucket: str, away: Collection[str], spare: int) -> Problem:
    """Return the problem of a bucket whose holders are partly down."""
    hosts = [host for host in hosts_of(sorted(away)) if host in away]
    says = f"Fragments of the coded files in bucket {bucket!r} are on {name_away(away)}, "
    says += "and out of reach."
    start = Remedy(f"Bring {name_away(away)} back.")
    give_up = Remedy("If a disk is dead for good, replace it. Its fragments are then rebuilt.")
    if hosts:
        text = "Remove each node that is gone for good. Its fragments are then rebuilt."
        give_up = Remedy(text, f"dynamo ring remove {hosts[0]}")
    remedies = (start, give_up) if spare >= 0 else (start,)  # Without it, files would be lost.
    return Problem(MISSING, "warn" if spare > 0 else "bad", bucket, says, _means(spare), remedies)


def rebuilding(node: str, spare: int) -> Problem:
    """Return the problem of a member that has found files with too few fragments."""
    says = f"{node} lacks fragments of coded files, and rebuilds them from the others."
    hurry = Remedy("This ends by itself. Replace no further disk until then.")
    return Problem(MISSING, "warn" if spare > 0 else "bad", node, says, _means(spare), (hurry,))


def files_lost(bucket: str, keys: Sequence[str]) -> Problem:
    """Return the problem of files that cannot be computed from what all members have."""
    named = ", ".join(map(repr, sorted(keys)[:NAMES_MAX]))
    says = f"Too few fragments are left of at least {spoken_count(len(keys), 'file')} in bucket "
    says += f"{bucket!r}, such as {named}."
    do = (
        Remedy("If a disk that was taken out can still be read, put it back."),
        Remedy("Otherwise store these files again from a backup, or delete them."),
    )
    return Problem("files_lost", "bad", bucket, says, "These files cannot be read.", do)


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


def _means(spare: int) -> str:
    if spare < 0:
        return "Some of these files cannot be read now."
    if spare == 0:
        return "Enough fragments are left, but some files would be lost with one more disk."
    return f"Enough fragments are left to survive the loss of {spoken_count(spare, 'more node')}."
