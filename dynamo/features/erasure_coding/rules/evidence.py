"""Decides from what the members know about a content whether its fragments may be freed."""

from collections import Counter
from collections.abc import Sequence
from functools import reduce

import msgspec

from dynamo.kernel.model.record import join_contexts


class ContentState(msgspec.Struct, frozen=True, array_like=True):
    """What one member, or the whole cluster, knows about one content of a key."""

    is_set_aside: bool = False
    is_needed: bool = False
    """True if something is, or may become, a version with this content."""

    fragments: tuple[tuple[int, int], ...] = ()
    """(k, index) of each fragment."""

    size: int = 0
    """The approximate bytes of the fragments on disk."""

    dots: dict[str, int] = {}
    """The versions for which the fragments were stored. Empty until an owner's scan adds them."""

    evidence: dict[str, int] | None = None
    """A context that covers the deleted versions with this content. None if no delete is known."""

    holders: tuple[str, ...] = ()
    """The member that has each of `fragments`. The member that asks fills this in."""

    @property
    def is_readable(self) -> bool:
        """Return True if there are enough different fragments of some scheme."""
        counts = Counter(k for k, _ in set(self.fragments))
        return any(count >= k for k, count in counts.items())

    @property
    def is_deleted(self) -> bool:
        """Return True if every version for which a fragment was stored is known to be deleted."""
        evidence = self.evidence
        return evidence is not None and all(
            counter <= evidence.get(actor, 0) for actor, counter in self.dots.items()
        )


def combine_states(states: Sequence[ContentState]) -> ContentState:
    """Return what several members know together."""
    contexts = [state.evidence for state in states if state.evidence is not None]
    return ContentState(
        is_set_aside=any(state.is_set_aside for state in states),
        is_needed=any(state.is_needed for state in states),
        fragments=tuple([fragment for state in states for fragment in state.fragments]),
        holders=tuple([name for state in states for name in state.holders]),
        size=sum(state.size for state in states),
        dots=reduce(join_contexts, [state.dots for state in states], {}),
        evidence=reduce(join_contexts, contexts) if contexts else None,
    )
