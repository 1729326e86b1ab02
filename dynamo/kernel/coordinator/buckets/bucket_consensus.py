"""Paxos for the transitions of a bucket name that exclude each other.

While a name has retained buckets, a purge excludes an undelete, and an undelete excludes another
use of the same generation. A merge cannot choose between them afterwards, because a purge frees
data. So the next state is first only a proposal in `Bucket.vote`, and has no effect until it is
chosen. docs/internals/kernel/undelete.md has the proof.
"""

from collections.abc import Callable
from random import Random

import attrs
from msgspec.structs import replace
from twisted.internet.task import deferLater

from dynamo.errors import NotReady
from dynamo.kernel.coordinator.buckets.bucket_ballots import BACKOFF_S
from dynamo.kernel.coordinator.buckets.bucket_register import BucketRegister
from dynamo.kernel.model.bucket import Bucket, BucketVote
from dynamo.kernel.model.retention import revives_purged_data


@attrs.define(eq=False, repr=False)
class BucketConsensus:
    """The Paxos proposer for purge and undelete. Acceptors only merge bucket states."""

    register: BucketRegister
    rng: Random

    async def decide(
        self, bucket: Bucket, derive: Callable[[Bucket], Bucket], deadline: float
    ) -> Bucket:
        """Reach consensus on `derive(current state)`, publish it and return it.

        `derive` may raise, and must accept its own result. Raises `QuorumNotMet` or `NotReady` at
        the `deadline`.
        """
        register = self.register
        clock = self.register.clock
        while True:
            ballot = (bucket.vote.promised[0] + 1, self.rng.randbytes(16))
            bucket = await register.replicate(bucket.with_vote(BucketVote(ballot)), deadline)
            if bucket.vote.promised == ballot:
                earlier_proposal = bucket.vote.proposal
                if earlier_proposal is not None and revives_purged_data(bucket, earlier_proposal):
                    earlier_proposal = None  # The bucket has since been deleted without retention.
                proposal = earlier_proposal or replace(derive(bucket), vote=BucketVote())
                vote = BucketVote(ballot, ballot, proposal)
                bucket = await register.replicate(bucket.with_vote(vote), deadline)
                if bucket.vote.promised == ballot:
                    bucket = bucket.merge(proposal).with_vote(BucketVote(ballot, ballot))
                    await register.publish(bucket, deadline)
                    if earlier_proposal is None:
                        return bucket
                    continue
            if clock.seconds() + 2 * BACKOFF_S[1] >= deadline:
                raise NotReady(
                    f"Other requests kept changing the bucket {bucket.name!r}. This change may "
                    "still take effect. Try again."
                )
            await deferLater(clock, self.rng.uniform(*BACKOFF_S))  # type: ignore[arg-type]
            bucket = bucket.merge(register.table.get(bucket.name))
