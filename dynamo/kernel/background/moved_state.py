"""The seam for state of features that has to reach a new owner before the records do."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import ClusterView


class MovedState(Protocol):
    """State that a member keeps beside the records of its partitions, and that moves with them.

    Implemented by `dynamo.features.conditional_writes.take_over.ProposalTakeOver`.
    """

    async def copy_from(self, members: Sequence[str]) -> dict[str, DynamoError]:
        """Copy what these members hold for this node. Return the error of each one that failed."""


@attrs.define(eq=False)
class StateSources:
    """The members whose state this node has copied for one recovery, or one change of owners."""

    view: ClusterView
    states: Sequence[MovedState]
    copied: set[str] = attrs.field(factory=set)

    def begin_anew(self) -> None:
        """Forget all sources, also those that are being asked now."""
        self.copied = set()

    async def take(self, names: Iterable[str]) -> dict[str, DynamoError]:
        """Copy the state of the members that are not `copied` yet. Return the error of each one
        that failed."""
        copied, wanted = self.copied, set(names)
        if wanted <= copied:
            return {}
        # Earlier sources are asked again, because all must agree on something, such as a ballot.
        asked = sorted(wanted | {name for name in copied if self.view.is_healthy(name)})
        failed: dict[str, DynamoError] = {}
        for state in self.states:
            failed |= await state.copy_from(asked)
        copied.update(name for name in asked if name not in failed)
        return {name: error for name, error in failed.items() if name not in copied}
