"""A coordinator without features serves plain files, and refuses in words what needs one."""

from typing import Any

import pytest

from dynamo.errors import AccessDenied, UnsupportedFeature
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.extension_points import CoordinatorExtensions
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import VERSIONING
from tests.support.cluster import Body, TestCluster


def with_bare_n1(**properties: Any) -> tuple[TestCluster, Coordinator]:
    """Return a cluster, and a coordinator without features that now serves the clients of n1."""
    cluster = TestCluster(3, conflicts="latest", quorum="strict", **properties)
    node = cluster.nodes["n1"]
    whole = node.coordinator
    node.coordinator = Coordinator(
        whole.replicas, whole.bodies, whole.tokens, CoordinatorExtensions()
    )
    return cluster, node.coordinator


def test_condition_is_rejected_and_guard_is_ignored() -> None:
    cluster, _ = with_bare_n1()
    cluster.put("n1", "k", b"one")
    with pytest.raises(UnsupportedFeature, match="conditional writes"):
        cluster.put("n1", "k", b"two", condition=lambda current: None)
    with pytest.raises(UnsupportedFeature, match="conditional writes"):
        cluster.delete("n1", "k", condition=lambda current: None)
    assert cluster.bodies("n1", "k") == [b"one"]
    guard = PermissionGuard(lambda version: False, lambda: AccessDenied("denied", "No."))
    cluster.put("n1", "k", b"three", condition=guard)
    assert cluster.bodies("n1", "k") == [b"three"]


def test_a_bucket_with_a_quota_takes_no_write_that_nobody_has_checked() -> None:
    cluster, _ = with_bare_n1(max_bytes=100)
    with pytest.raises(UnsupportedFeature, match="quotas"):
        cluster.put("n1", "k", b"one")
    assert cluster.bodies("n1", "k") == []


def test_files_with_versions_are_neither_replaced_nor_shown_outdated() -> None:
    cluster, bare = with_bare_n1()
    cluster.put("n1", "k", b"old")
    cluster.run(bare.change_documents("b", lambda _: {VERSIONING: "Enabled"}))
    cluster.put("n2", "k", b"new")
    with pytest.raises(UnsupportedFeature, match="versioning"):
        cluster.put("n1", "k", b"newer")
    with pytest.raises(UnsupportedFeature, match="versioning"):
        cluster.delete("n1", "k")
    with pytest.raises(UnsupportedFeature, match="versioning"):
        cluster.bodies("n1", "k")
    with pytest.raises(UnsupportedFeature, match="versioning"):
        cluster.run(
            bare.list("b", prefix="", delimiter="", start_after="", limit=9, options=STRICT)
        )
    assert cluster.bodies("n2", "k") == [b"new"]


def test_contents_are_neither_stored_in_the_clear_nor_served_encrypted() -> None:
    cluster, bare = with_bare_n1()
    with pytest.raises(UnsupportedFeature, match="encryption"):
        cluster.run(
            bare.put(PutRequest("b", "k", Upload(body=Body(b"x"), key=bytes(32)), options=STRICT))
        )
    cluster.run(bare.change_documents("b", lambda _: {ENCRYPTION: "AES256"}))
    with pytest.raises(UnsupportedFeature, match="encryption"):
        cluster.put("n1", "k", b"secret")
    cluster.put("n2", "k", b"secret")
    with pytest.raises(UnsupportedFeature, match="encryption"):
        cluster.bodies("n1", "k")
    assert cluster.bodies("n2", "k") == [b"secret"]
