"""Reads a key's highest timestamp before a last-write-wins write.

A majority of owners responds after the write began, so the result covers every write that a
majority acknowledged earlier, regardless of clock skew. For the same reason, it shows whether a
write with an idempotency key is a retry.
"""

from collections.abc import Sequence

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.dates import NEW_FILE
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.wire.peer_messages import StampRead, StampReply


class TimestampQuery:
    """A timestamp read from a majority of `owners`, which starts on construction.

    The dot's `issuer` counts without being queried.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        op: StampRead,
        owners: Sequence[str],
        issuer: str,
        quorum: QuorumOptions,
    ) -> None:
        self.issuer = issuer
        self._quorum = quorum
        self._majority = majority(len(owners))
        self._needed = self._majority - (issuer in owners)
        # Break ties in name order after `issuer`, to spread the load.
        names = sorted(set(owners) - {issuer}, key=lambda name: (name < issuer, name))
        names = replication.selector.rank(names)
        self._request = replication.hedged_request(names, op, self._needed)
        timeout = quorum.timeout
        if not quorum.strict:
            timeout = min(timeout, 2 * replication.optional_wait_s(names))
        self._finished = self._request.start(timeout)

    async def is_new_write(self) -> bool:
        """Return True if enough owners respond, and all are up to date and lack the write."""
        await self._finished
        replies = self._request.responses.values()
        return len(replies) >= self._needed and all(
            reply.is_current and not reply.knows_write for reply in replies
        )

    async def highest_stamp(self) -> StampReply:
        """Return the highest timestamp and date, and whether any owner already has this write.

        Without a majority, a strict quorum raises `QuorumNotMet`; a sloppy one uses what arrived.
        """
        await self._finished
        replies = self._request.responses
        if self._quorum.strict and (missing := self._needed - len(replies)) > 0:
            reason = str(self._request.error or "no answer")
            if self._quorum.w < self._majority:
                reason += f"; a strict quorum needs a majority even with w={self._quorum.w}"
            raise QuorumNotMet("write", self._majority - missing, self._majority, reason)
        stamp = 0
        knows_write = False
        dating = NEW_FILE
        for reply in replies.values():
            stamp = max(stamp, reply.stamp)
            knows_write = knows_write or reply.knows_write
            dating = max(dating, reply.dating)
        return StampReply(stamp, knows_write, dating=dating)
