"""Uploading a lost file again repairs it, as the problem `files_lost` advises."""

import pytest

from dynamo.errors import MissingChunks
from tests.features.erasure_coding.cluster import BODY, CodedCluster
from tests.kernel.replica.test_chunk_verification import spoil


@pytest.mark.long
def test_the_new_replicas_are_not_freed_for_corrupt_fragments_of_the_same_content() -> None:
    cluster = CodedCluster(6, "4+2")
    cluster.store()
    spoil(cluster, *cluster.ranking("k")[3:])
    with pytest.raises(MissingChunks):
        cluster.bodies("n1", "k")
    cluster.mend()
    cluster.store()
    cluster.pass_time(11)
    assert cluster.bodies("n1", "k") == [BODY]
