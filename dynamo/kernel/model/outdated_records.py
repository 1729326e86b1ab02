"""The rule by which an outdated node decides which of its records it may keep."""

from dynamo.kernel.model.record import Record, Version


def is_safe_to_keep(outdated: Record, current: Record, *, latest: bool) -> bool:
    """Return True if a record cannot bring back a deleted file, or delete a newer one.

    `current` is the merged record of the key's other owners.
    """
    own_dots = {version.id for version in outdated.versions}
    for version in current.versions:
        if version.id not in own_dots and _is_covered(version, outdated):
            # The other owners have a state that precedes this record, so no purge came in between.
            return True
    if any(version.deleted and not _is_covered(version, current) for version in outdated.versions):
        return False  # A later conditional write could sort before this tombstone.
    return _live_dots(current.merge(outdated, latest=latest)) == _live_dots(current)


def _is_covered(version: Version, record: Record) -> bool:
    return version.counter <= record.context.get(version.actor, 0)


def _live_dots(record: Record) -> set[str]:
    return {version.id for version in record.versions if not version.deleted}
