"""A node that may be stale reads each request's bucket from a majority."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.kernel.coordinator.buckets.bucket_register import BucketRegister


def test_requests_share_a_read_of_their_bucket_only_until_it_is_sent(monkeypatch):
    reads = []
    results = []

    async def latest(self, name, until):
        reads.append(Deferred())
        return name, await reads[-1]

    monkeypatch.setattr(BucketRegister, "read_latest", latest)
    clock = Clock()
    register = BucketRegister(None, None, clock, None)
    for names in ("aba", "a"):
        for name in names:
            register.revalidate(name).addCallback(results.append)
        clock.advance(0)
    for number, read in enumerate(reads):
        read.callback(number)
    assert results == [("a", 0), ("a", 0), ("b", 1), ("a", 2)]
