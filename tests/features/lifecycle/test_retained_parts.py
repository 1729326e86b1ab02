"""A node keeps the parts of an upload only while it waits for their object."""

from unittest.mock import patch

import pytest

from dynamo.features.lifecycle.retained_parts import release_unneeded_parts
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.kernel.model.formats.upload_names import UPLOAD_META
from dynamo.kernel.storage.records.commit_effects import CompletedUpload
from tests.support.cluster import Body, TestCluster
from tests.support.versioned_bucket import VersionedBucket


def is_released(cluster, name, upload):
    node = cluster.nodes[name]
    jobs = node.records.reference_jobs
    with (
        patch.dict(jobs.retained_lists, {upload: [1]}),
        patch.object(type(jobs), "release_parts") as release,
    ):
        cluster.run(release_unneeded_parts(node.coordinator, node.records))
    return [call.args for call in release.mock_calls] == [(upload,)]


@pytest.mark.parametrize("is_versioned", [False, True])
def test_only_an_owner_that_lacks_an_existing_object_keeps_its_parts(is_versioned):
    cluster = TestCluster(4, conflicts="latest", quorum="strict")
    if is_versioned:
        VersionedBucket(cluster, "Enabled")
    first, second, late_owner, outsider = cluster.ranking("k")
    coordinator = cluster.nodes[first].coordinator
    upload = CompletedUpload(cluster.nodes[first].buckets.get("b").bucket_id, "k", "id")
    cluster.cut(late_owner)
    content = Upload(body=Body(b"object"), meta={UPLOAD_META: upload.id})
    cluster.run(coordinator.put(PutRequest("b", "k", content, options=STRICT)))
    assert not is_released(cluster, late_owner, upload), "without a quorum"
    cluster.heal()
    assert not is_released(cluster, late_owner, upload)
    assert is_released(cluster, late_owner, upload._replace(id="replaced"))
    assert is_released(cluster, late_owner, upload._replace(bucket_id=b"deleted!"))
    assert is_released(cluster, second, upload)
    assert is_released(cluster, outsider, upload)
