"""Each route needs the permissions of its S3 twin, and obeys the bucket's settings."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.features.access.policies import allow, deny, document
from tests.features.file_operations.store import (
    S3,
    Rest,
    Store,
    decode,
    problem,
)
from tests.support.keyed_store import APP, xml
from tests.support.s3 import ADMIN

COPY = {"PutObject", "PutObjectTagging"}
OPERATIONS = {
    "stream": ({"PutObject"}, lambda api, *_: api.stream("b", b"x")),
    "begin": ({"PutObject"}, lambda api, *_: api.begin("b")),
    "part": ({"PutObject"}, lambda api, _, upload: api.put_part("b", upload[0], 2, b"x")),
    "parts": ({"ListMultipartUploadParts"}, lambda api, _, upload: api.list_parts("b", upload[0])),
    "complete": ({"PutObject"}, lambda api, _, upload: api.complete("b", *upload)),
    "abort": ({"AbortMultipartUpload"}, lambda api, _, upload: api.abort("b", upload[0])),
    "uploads": ({"ListBucketMultipartUploads"}, lambda api, *_: api.list_uploads()),
    "versions": ({"ListBucketVersions"}, lambda api, *_: api.list_versions()),
    "copy": (COPY | {"GetObject", "GetObjectTagging"}, lambda api, *_: api.copy("a", "b")),
    "copy version": (
        COPY | {"GetObjectVersion", "GetObjectVersionTagging"},
        lambda api, version, _: api.copy("a", "b", version),
    ),
    "move": (
        COPY | {"GetObject", "GetObjectTagging", "DeleteObject"},
        lambda api, *_: api.move("a", "b"),
    ),
    "erase": ({"DeleteObjectVersion"}, lambda api, version, _: api.delete_version("a", version)),
    "bypass": (
        {"DeleteObjectVersion", "BypassGovernanceRetention"},
        lambda api, version, _: api.delete_version("a", version, "true"),
    ),
}
ACTIONS = sorted(set().union(*(actions for actions, _ in OPERATIONS.values())))


@pytest.fixture(scope="module")
def node():
    return Store(1)


def is_allowed(node, api, operation, token=APP):
    bucket = node.add_bucket("locked")
    version = bucket.s3.version_id(bucket.s3.put("a", b"x", x_amz_tagging="t=x"))
    upload = bucket.send_parts("b", b"x")
    answer = OPERATIONS[operation][1](api(node, bucket.name, token), version, upload)
    assert answer.status in (200, 201, 204, 403), answer
    if answer.status == 403 and api is Rest:
        assert (bucket.versions(), bucket.upload_ids()) == ([("a", version, False)], {upload[0]})
    return answer.status != 403


def set_policy(node, *statements):
    assert node.call("PUT /v1/keys/app/policy", document(*statements), ADMIN).status == 204


@pytest.mark.parametrize("operation", OPERATIONS)
def test_each_permission_is_necessary_and_together_they_suffice(node, operation):
    actions = sorted(OPERATIONS[operation][0])
    set_policy(node, *(allow(action, "*") for action in actions))
    assert is_allowed(node, Rest, operation)
    for token in ("", ADMIN):
        assert not is_allowed(node, Rest, operation, token)
    for action in actions:
        set_policy(node, allow("*", "*"), deny(action, "*"))
        assert not is_allowed(node, Rest, operation), action


@pytest.mark.long
@settings(max_examples=4 * settings().max_examples)
@given(operation=st.sampled_from(list(OPERATIONS)), data=st.data())
def test_any_policy_gives_a_route_the_result_of_its_twin(node, operation, data):
    actions = st.sampled_from(["*", *sorted(OPERATIONS[operation][0])]) | st.sampled_from(ACTIONS)
    resources = st.sampled_from(["*", "*/a", "*/b"])
    allows = data.draw(st.lists(st.builds(allow, actions, resources), min_size=1, max_size=5))
    set_policy(node, *allows, *data.draw(st.lists(st.builds(deny, actions, resources), max_size=1)))
    assert is_allowed(node, Rest, operation) == is_allowed(node, S3, operation)


@given(
    route=st.sampled_from(["stream", "parts", "copy", "move"]),
    size=st.sampled_from([10, 70_000]),
    spare_bytes=st.sampled_from([1, -1]),
    encryption=st.booleans(),
    has_retention=st.booleans(),
)
def test_each_write_obeys_the_settings_of_its_bucket(
    node, route, size, spare_bytes, encryption, has_retention
):
    source = node.add_bucket()
    source.put("a", bytes(size))
    bucket = node.add_bucket("locked", encryption=encryption)
    decode(node.call(f"PATCH /v1/buckets/{bucket.name}", {"max_bytes": size + spare_bytes}, ADMIN))
    if has_retention:
        rule = xml("Rule/DefaultRetention", "<Mode>COMPLIANCE</Mode><Days>1</Days>").decode()
        lock = xml(
            "ObjectLockConfiguration", f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"
        )
        assert bucket.s3.call("PUT ?object-lock", lock).status == 200
    if route == "stream":
        answer = bucket.stream("b", bytes(size))
    elif route == "parts":
        upload, _ = bucket.send_parts("b")
        answer = bucket.put_part("b", upload, 1, bytes(size))
        if answer.status == 200:
            answer = bucket.complete("b", upload, [bucket.part_etag(answer)])
    else:
        answer = bucket.call(f"POST {route}/b", {"bucket": source.name, "key": "a"})
    if spare_bytes < 0:
        assert problem(answer) == (507, "bucket_full")
        assert (source.get("a").status, bucket.get("b").status) == (200, 404)
        return
    file = bucket.s3.get("b")
    assert file.body == bytes(size)
    assert ("x-amz-server-side-encryption" in file.headers) == encryption
    deletion = bucket.delete_version("b", decode(answer)["id"], "true")
    assert deletion.status == (403 if has_retention else 204)
