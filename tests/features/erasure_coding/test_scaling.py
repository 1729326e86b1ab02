"""Downloads, restarts and retries do no work that grows with the amount of data."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from tests.features.erasure_coding.cluster import CHUNK, CodedCluster, content


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.parametrize("code", ["", "4+2"])
def test_a_download_looks_up_few_chunks_and_none_on_the_commit_thread(code):
    cluster, body = CodedCluster(6, code), content(120 * CHUNK)
    cluster.store(body=body)
    records = cluster.nodes["n1"].records
    with (
        spy(type(records.chunks), "has") as lookups,
        spy(type(records.committer), "between_commits") as stalls,
    ):
        assert cluster.bodies("n1", "k") == [body]
    assert 0 < lookups.call_count <= 80
    assert not stalls.called
