"""Tests of the memory of S3 requests."""

from twisted.internet.task import Clock

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.redundancy.s3_usage import EXPIRY_S, S3UsageTracker


def test_a_request_expires_although_members_keep_passing_it_on() -> None:
    clock = Clock()
    trackers = [S3UsageTracker(clock), S3UsageTracker(clock)]
    bucket = Bucket("b", 1, False, 1, 1, BucketProperties())
    trackers[0].record_request(bucket)
    for step in range(10):
        requested_at = clock.seconds()
        ages = trackers[step % 2].list_ages()
        clock.advance(EXPIRY_S / 10)  # The report is delayed.
        trackers[1 - step % 2].merge(ages, requested_at)
        assert [tracker.is_used(bucket.bucket_id) for tracker in trackers] == [True, True]
    revision = trackers[0].revision
    assert [tracker.list_ages() for tracker in trackers] == [{}, {}]
    assert trackers[0].revision > revision
