"""The part of a peer message's header that shows whether the sender's records can be trusted.

Tombstone purges are numbered by *generation*. Every member stores a generation before any member
purges under it. A data directory with a lower generation than a finished purge has therefore missed
that purge: it is a snapshot, a copy or a replaced disk, and may hold files that were deleted. It is
*outdated*. The proof is in docs/internals/kernel/tombstones.md.
"""

import msgspec

BOOTS_MAX = 2


class Standing(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A data directory's cluster, and the purges that it has taken part in."""

    lineage: int = 0
    """The id of the cluster, or 0 without a layout."""

    prepared: int = 0
    """The highest generation that this directory has stored."""

    purged: int = 0
    """The highest generation that all members are known to have stored."""

    is_outdated: bool = False
    """True while the directory is known to be outdated, and has not recovered."""

    intact_since: int = 0
    """The first generation after the directory's last recovery, or 0 if it has needed none."""

    has_lost_tombstones: bool = False
    """True while it is outdated because it has lost tombstones that had no second replica."""

    def is_behind(self, other: Standing) -> bool:
        """Return True if `other` knows of a purge that this directory has missed."""
        return self.lineage == other.lineage and self.prepared < other.purged


class Testimony(msgspec.Struct, frozen=True, array_like=True):
    """What a running process has heard from a member since its own start."""

    prepared: int = 0
    """The highest generation."""

    boots: tuple[str, ...] = ()
    """The member's latest processes, without those that turned out to be outdated."""

    def with_message(self, boot: str, standing: Standing) -> Testimony:
        if standing.prepared <= self.prepared and (boot in self.boots) != standing.is_outdated:
            return self
        boots = [known_boot for known_boot in self.boots if known_boot != boot][-BOOTS_MAX:]
        if not standing.is_outdated:
            boots.append(boot)
        return Testimony(max(self.prepared, standing.prepared), tuple(boots))
