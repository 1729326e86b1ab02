"""The question for the highest stamp of a key.

The version with the highest stamp wins in a bucket with `conflicts: latest`. So before a write, the
entry node asks most owners for the highest stamp of the key. They answer after the write began, so
together they know all that was acknowledged before.
"""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.quorum.poll import ASK_NEXT_AFTER_S
from dynamo.kernel.wire.peer_messages import StampRead, StampReply


class StampInquiry:
    """The question to most `owners`. It is sent at once, so that the write can go on meanwhile.

    The node `known` is not asked, because the write learns its stamps in another way.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        question: StampRead,
        owners: Sequence[str],
        known: str,
        quorum: QuorumOptions,
    ) -> None:
        self.known, self._is_strict = known, quorum.strict
        self._needed = majority(len(owners)) - (known in owners)
        view = replication.view

        def cost(name: str) -> tuple[bool, bool, bool, str]:
            # One more question costs nothing for a node that is about to be sent a batch. Otherwise
            # each node begins with the next one by name, so that all nodes get the same share.
            return not view.is_healthy(name), not view.replica(name).is_batching, name < known, name

        names = sorted([name for name in owners if name != known], key=cost)
        self._inquiry = replication.inquire(names, question, self._needed)
        patience = quorum.timeout if quorum.strict else min(quorum.timeout, 2 * ASK_NEXT_AFTER_S)
        self._ended = self._inquiry.start(patience)

    async def highest(self) -> StampReply:
        """Return the highest stamp, and whether one of the owners knows the write.

        With a sloppy quorum, this returns after a moment even if too few owners have answered. With
        a strict one, it raises `QuorumNotMet`.
        """
        await self._ended
        answers = self._inquiry.answers
        if self._is_strict and len(answers) < self._needed:
            why = str(self._inquiry.error or "no answer")
            raise QuorumNotMet("write", len(answers), self._needed, why)
        stamp, knows_write = 0, False
        for reply in answers.values():
            stamp, knows_write = max(stamp, reply.stamp), knows_write or reply.knows_write
        return StampReply(stamp, knows_write)
