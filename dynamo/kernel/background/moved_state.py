"""Extension point for feature state that must reach a partition's new owner before its records."""

from collections.abc import Iterable, Sequence
from typing import Protocol

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import ClusterView


class PartitionState(Protocol):
    """Per-partition state that is transferred along with the partition's records.

    Implemented by `dynamo.features.conditional_writes.take_over.ProposalTakeOver`.
    """

    async def copy_from(self, members: Sequence[str]) -> dict[str, DynamoError]:
        """Fetch the state of this node's partitions from these members. Return errors by member."""


@attrs.define(eq=False, repr=False)
class StateCopyTracker:
    """Tracks from which members `PartitionState` was copied during one recovery or ring change."""

    view: ClusterView
    states: Sequence[PartitionState]
    copied: set[str] = attrs.field(factory=set)

    def restart_from_scratch(self) -> None:
        """Reset the set of copied members, discarding the results of requests in flight."""
        self.copied = set()

    async def copy_state(self, names: Iterable[str]) -> dict[str, DynamoError]:
        """Copy the state of members not yet in `copied`. Return the errors by member."""
        copied_names = self.copied
        requested_names = set(names)
        if requested_names <= copied_names:
            return {}
        # Earlier sources are asked again, because all must agree on something, such as a ballot.
        sources = sorted(
            requested_names | {name for name in copied_names if self.view.is_healthy(name)}
        )
        errors: dict[str, DynamoError] = {}
        for state in self.states:
            errors |= await state.copy_from(sources)
        copied_names.update(name for name in sources if name not in errors)
        return {name: error for name, error in errors.items() if name not in copied_names}
