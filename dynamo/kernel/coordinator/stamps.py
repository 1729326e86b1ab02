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


async def read_stamps(
    replication: ReplicationContext,
    question: StampRead,
    owners: Sequence[str],
    asked: str,
    quorum: QuorumOptions,
) -> StampReply:
    """Return the highest stamp that most `owners` hold, and whether one of them knows the write.

    The stamps of the node `asked` are known already. With a sloppy quorum, this returns after a
    moment even if too few owners have answered. With a strict one, it raises `QuorumNotMet`.
    """
    view, needed = replication.view, majority(len(owners)) - (asked in owners)
    if needed <= 0:
        return StampReply(0)

    def cost(name: str) -> tuple[bool, bool, bool, str]:
        # One more question costs nothing for a node that is about to be sent a batch. Otherwise
        # each node begins with the next one by name, so that all nodes get the same share.
        return not view.is_healthy(name), not view.replica(name).is_batching, name < asked, name

    names = sorted([name for name in owners if name != asked], key=cost)
    inquiry = replication.inquire(names, question, needed)
    patience = quorum.timeout if quorum.strict else min(quorum.timeout, 2 * ASK_NEXT_AFTER_S)
    await inquiry.start(patience)
    if quorum.strict and len(inquiry.answers) < needed:
        why = str(inquiry.error or "no answer")
        raise QuorumNotMet("write", len(inquiry.answers), needed, why)
    stamp, knows_write = 0, False
    for reply in inquiry.answers.values():
        assert isinstance(reply, StampReply)
        stamp, knows_write = max(stamp, reply.stamp), knows_write or reply.knows_write
    return StampReply(stamp, knows_write)
