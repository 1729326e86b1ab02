"""What an undelete restores, and when deleted buckets exceed the memory for them."""

import attrs
import pytest

from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import CLOSING, Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import estimate_entry_size
from dynamo.kernel.model.documents import Document
from tests.kernel.model.test_retention import deleted_again_and_again, limit_to


@pytest.mark.parametrize(("closed_at", "reopened_at"), [(5, 20), (30, 31)])
def test_an_undeleted_bucket_keeps_its_date_and_is_no_longer_closing(closed_at, reopened_at):
    closing = BucketProperties().with_documents(closed_at, {CLOSING: "yes"})
    state = retention.delete(Bucket("b").create(1, 7, closing), 10, 1000)
    restored = retention.undelete(state, state.retained[0], 20)
    assert restored.created_ms == 7
    assert restored.properties.documents == (Document(CLOSING, reopened_at, ""),)


def test_only_a_new_undelete_can_revive_purged_data():
    state = deleted_again_and_again(1)
    purged = retention.purge(state, [1])
    undeleted = retention.undelete(state, state.retained[0], 10)
    assert retention.revives_purged_data(purged, undeleted)
    assert not retention.revives_purged_data(state, undeleted)
    assert not retention.revives_purged_data(purged, purged.create(10, 1, BucketProperties()))
    assert not retention.revives_purged_data(undeleted.delete(11), undeleted)


def test_deleted_buckets_stay_while_their_settings_fit_together():
    retained = deleted_again_and_again(3).retained
    size = sum(estimate_entry_size(each.bucket) for each in retained)
    for settings_bytes, excess in ((size, []), (size - 1, [retained[2]])):
        limits = attrs.evolve(limit_to(9), settings_bytes=settings_bytes)
        assert retention.over_cluster_limit(retained, limits) == excess
