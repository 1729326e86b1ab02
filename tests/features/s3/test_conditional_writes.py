"""`If-Match` and `If-None-Match` on writes, as clients see them through S3 and `/v1`."""

import base64
import hashlib
import json
from functools import partial

import pytest

from dynamo.features.conditional_writes import writer
from dynamo.kernel.model import record
from tests.support.cluster import API_PORT
from tests.support.s3 import MIB, S3Cluster, request_of

ABSENT = {"If-None-Match": "*"}
FAILED = (412, "PreconditionFailed")
NODES = ("n1", "n2", "n3")


def checked(body):
    return {"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()}


def set_versioning(s3, bucket, state):
    body = f"<VersioningConfiguration><Status>{state}</Status></VersioningConfiguration>".encode()
    assert s3.ask("PUT", f"/{bucket}?versioning", body, checked(body)).status == 200


@pytest.fixture(scope="module", params=["plain", "enabled", "suspended"])
def bucket(request, s3):
    """Return the name of a bucket in each state of versioning."""
    s3.make_bucket(request.param)
    if request.param != "plain":
        set_versioning(s3, request.param, request.param.title())
    return request.param


def test_a_file_is_created_once(s3, bucket):
    assert s3.ask("PUT", f"/{bucket}/once", b"first", ABSENT).status == 200
    for node in NODES:
        assert s3.ask("PUT", f"/{bucket}/once", b"second", ABSENT, at=node).error == FAILED
    assert s3.get("once", bucket).body == b"first"
    assert s3.ask("DELETE", f"/{bucket}/once").status == 204
    assert s3.ask("PUT", f"/{bucket}/once", b"third", ABSENT, at="n2").status == 200
    assert s3.get("once", bucket).body == b"third"


@pytest.mark.parametrize("star", ['"*"', "'*'", 'W/"*"', '""*""', '\\"*\\"', '"*'])
@pytest.mark.parametrize("api", ["s3", "v1"])
def test_quoted_asterisk_is_a_wildcard(s3, star, api):
    name = f"star-{api}-{star.encode().hex()}"
    where = {"port": API_PORT} if api == "v1" else {}
    path = f"/v1/buckets/box/objects/{name}" if where else f"/box/{name}"

    def ask(method, header, body=b""):
        return s3.ask(method, path, body, {header: star}, **where).status

    assert [ask("PUT", "If-None-Match", body) for body in (b"first", b"second")] == [200, 412]
    assert s3.get(name).body == b"first"
    assert (ask("GET", "If-None-Match"), ask("GET", "If-Match")) == (304, 200)
    assert (ask("PUT", "If-Match", b"third"), ask("DELETE", "If-Match")) == (200, 204)


@pytest.mark.parametrize("spelling", ['""{}""', '"{}', 'other, "{}"'])
def test_an_etag_with_wrong_quotes_is_still_compared(s3, spelling):
    tag = spelling.format(s3.put("quotes", b"first").headers["etag"].strip('"'))
    assert s3.ask("PUT", "/box/quotes", b"second", {"If-None-Match": tag}).error == FAILED
    assert s3.ask("PUT", "/box/quotes", b"second", {"If-Match": tag}).status == 200


def test_a_file_is_replaced_only_from_its_present_etag(s3, bucket):
    path = f"/{bucket}/chain"
    assert s3.ask("PUT", path, b"x", {"If-Match": "*"}).error == (404, "NoSuchKey")
    etag = s3.put("chain", b"0", bucket).headers["etag"]
    for step, node in enumerate(2 * NODES, start=1):
        made = s3.ask("PUT", path, b"%d" % step, {"If-Match": etag.strip('"')}, at=node)
        assert made.status == 200
        assert s3.ask("PUT", path, b"stale", {"If-Match": etag}).error == FAILED
        assert s3.get("chain", bucket).body == b"%d" % step
        etag = made.headers["etag"]
    s3.put("chain", b"plain", bucket)
    assert s3.get("chain", bucket).body == b"plain"


@pytest.mark.long
def test_one_of_many_concurrent_creates_wins(s3, bucket):
    requests = [request_of("PUT", f"/{bucket}/race", b"%d" % n, ABSENT) for n in range(51)]
    got = [s3.begin_sending(each, at=NODES[n % 3]) for n, each in enumerate(requests)]
    s3.cluster.until(lambda: all(got), "all are answered")
    statuses = [each[0].status for each in got]
    assert sorted(statuses) == [200, *[412] * 50]
    assert s3.get("race", bucket).body == b"%d" % statuses.index(200)


def test_a_repeated_request_gets_the_response_of_its_first_attempt(s3, bucket):
    path, won = f"/{bucket}/again", {**ABSENT, "amz-sdk-invocation-id": "won"}
    lost = {**ABSENT, "amz-sdk-invocation-id": "lost"}
    first = s3.ask("PUT", path, b"a", won)
    assert s3.ask("PUT", path, b"b", lost).error == FAILED
    assert s3.ask("DELETE", path).status == 204
    second = s3.ask("PUT", path, b"a", won, at="n2")
    assert (first.status, second.status) == (200, 200)
    for name in ("etag", "x-amz-version-id"):
        assert second.headers.get(name) == first.headers.get(name)
    assert s3.ask("PUT", path, b"b", lost, at="n3").error == FAILED
    assert s3.get("again", bucket).status == 404


@pytest.mark.long
def test_a_retry_gets_no_412_if_its_first_attempt_may_be_forgotten(s3, bucket, monkeypatch):
    for module in (record, writer):
        monkeypatch.setattr(module, "REPLACED_IF_DECIDED_MAX", 32)
    path, mine = f"/{bucket}/busy", {**ABSENT, "amz-sdk-invocation-id": "mine"}
    etag = s3.ask("PUT", path, b"0", {**mine, "amz-sdk-request": "attempt=1"}).headers["etag"]
    for step in range(1, 35):
        etag = s3.ask("PUT", path, b"%d" % step, {"If-Match": etag}).headers["etag"]
    assert s3.ask("PUT", path, b"0", {**mine, "amz-sdk-request": "attempt=2"}).status == 503


def test_a_large_file_is_created_once_and_leaves_no_other_chunks(s3, bucket):
    def chunks():
        s3.cluster.pass_time(1)
        return [len(node.chunks.stored) for node in s3.cluster.up]

    before, body = chunks(), bucket.encode() * (MIB // 4)
    assert s3.ask("PUT", f"/{bucket}/large", body, ABSENT).status == 200
    assert s3.ask("PUT", f"/{bucket}/large", body[1:], ABSENT, at="n2").error == FAILED
    assert s3.get("large", bucket).body == body
    assert chunks() == [count + -(-len(body) // MIB) for count in before]


def test_an_upload_stays_after_its_condition_has_failed(s3, bucket):
    etag = s3.put("parts", b"old", bucket).headers["etag"]
    upload = s3.begin("parts", bucket)
    etags = {1: upload.put(1, b"new")}
    assert upload.complete(etags, if_none_match="*").error == FAILED
    for _ in range(2):
        assert upload.complete(etags, if_match=etag).status == 200
    assert s3.get("parts", bucket).body == b"new"


def test_copy_condition_applies_to_the_destination(s3, bucket):
    s3.put("source", b"copied", bucket)
    headers = {**ABSENT, "x-amz-copy-source": f"{bucket}/source"}
    assert s3.ask("PUT", f"/{bucket}/target", headers=headers).status == 200
    assert s3.ask("PUT", f"/{bucket}/target", headers=headers).error == FAILED
    assert s3.get("target", bucket).body == b"copied"


def test_a_delete_takes_only_the_expected_version(s3, bucket):
    path, old = f"/{bucket}/gone", s3.put("gone", b"old", bucket).headers["etag"]
    new = s3.put("gone", b"new", bucket).headers["etag"]
    assert s3.ask("DELETE", path, headers={"If-Match": old}).error == FAILED
    assert s3.get("gone", bucket).body == b"new"
    assert s3.ask("DELETE", path, headers={"If-Match": new}).status == 204
    assert s3.get("gone", bucket).status == 404
    assert s3.ask("DELETE", path, headers={"If-Match": new}).error == (404, "NoSuchKey")
    assert s3.ask("DELETE", path, headers={"If-Match": "*"}).error == FAILED


def test_each_object_of_a_delete_has_its_own_condition(s3, bucket):
    etag = s3.put("many-1", b"1", bucket).headers["etag"]
    s3.put("many-2", b"2", bucket)
    objects = [f"<Object><Key>many-{n}</Key><ETag>{etag}</ETag></Object>" for n in (1, 2)]
    body = f"<Delete>{''.join(objects)}</Delete>".encode()
    answer = s3.ask("POST", f"/{bucket}?delete", body, checked(body))
    assert answer.texts("Deleted/Key") == ["many-1"]
    assert answer.texts("Error/Code") == ["PreconditionFailed"]
    assert [s3.get(f"many-{n}", bucket).status for n in (1, 2)] == [404, 200]


DELETE_CONDITIONS = [
    ("If-Match", "ETag", "etag", '"other"'),
    ("x-amz-if-match-size", "Size", "content-length", "9"),
    (
        "x-amz-if-match-last-modified-time",
        "LastModifiedTime",
        "last-modified",
        "2015-01-01T00:00:00Z",
    ),
]
"""Each condition as a header and as an element, the header that shows it, and a wrong value."""


def delete_if(s3, bucket, key, condition, value, *, is_bulk, version=""):
    """Delete an object with a condition. Return the code of the error, or ""."""
    header, name = condition[:2]
    if not is_bulk:
        query = version and f"?versionId={version}"
        return s3.ask("DELETE", f"/{bucket}/{key}{query}", headers={header: value}).code
    named = version and f"<VersionId>{version}</VersionId>"
    body = f"<Delete><Object><Key>{key}</Key>{named}<{name}>{value}</{name}></Object></Delete>"
    answer = s3.ask("POST", f"/{bucket}?delete", body.encode(), checked(body.encode()))
    return answer.code or answer.text("Error/Code") or ""


@pytest.mark.parametrize("is_bulk", [False, True])
@pytest.mark.parametrize("condition", DELETE_CONDITIONS[1:], ids=["size", "time"])
def test_a_delete_can_depend_on_the_size_and_the_time(s3, bucket, condition, is_bulk):
    delete = partial(delete_if, s3, bucket, condition=condition, is_bulk=is_bulk)
    s3.put("sized", b"", bucket)
    right, wrong = s3.get("sized", bucket).headers[condition[2]], condition[3]
    assert delete("sized", value=wrong) == "PreconditionFailed"
    assert delete("sized", value="soon") == "InvalidArgument"
    assert s3.get("sized", bucket).status == 200
    assert delete("sized", value=right) == ""
    assert s3.get("sized", bucket).status == 404
    assert delete("sized", value=right) == ("" if bucket == "plain" else "PreconditionFailed")
    assert delete("never", value=wrong) == ""
    assert s3.ask("GET", f"/{bucket}?versions&prefix=never").texts("DeleteMarker/Key") == []


def test_all_conditions_of_a_delete_must_hold(s3):
    etag = s3.put("both", b"1").headers["etag"]
    for tag, size, status in ((etag, "2", 412), ('"other"', "1", 412), (etag, "1", 204)):
        headers = {"If-Match": tag, "x-amz-if-match-size": size}
        assert s3.ask("DELETE", "/box/both", headers=headers).status == status


@pytest.mark.parametrize("is_bulk", [False, True])
@pytest.mark.parametrize("condition", DELETE_CONDITIONS, ids=["etag", "size", "time"])
def test_a_condition_applies_to_the_version_that_a_delete_names(s3, condition, is_bulk):
    s3.make_bucket("named")
    set_versioning(s3, "named", "Enabled")
    delete = partial(delete_if, s3, "named", "k", condition, is_bulk=is_bulk)
    s3.put("k", b"old", "named")
    shown = s3.get("k", "named").headers
    old, right = shown["x-amz-version-id"], shown[condition[2]]
    marker = s3.ask("DELETE", "/named/k").headers["x-amz-version-id"]
    s3.put("k", b"the newest", "named")
    assert delete(right, version=marker) == "PreconditionFailed"
    assert delete(condition[3], version=old) == "PreconditionFailed"
    assert s3.ask("GET", f"/named/k?versionId={old}").body == b"old"
    assert [delete(right, version=old) for _ in range(2)] == ["", ""]
    assert s3.ask("GET", f"/named/k?versionId={old}").status == 404
    assert s3.get("k", "named").body == b"the newest"


def test_tag_update_preserves_the_order_of_a_conditional_version(s3, bucket):
    path, etag = f"/{bucket}/tagged", s3.put("tagged", b"0", bucket).headers["etag"]
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    for body in (b"1", b"2"):
        etag = s3.ask("PUT", path, body, {"If-Match": etag}).headers["etag"]
        assert s3.ask("PUT", f"{path}?tagging", tags, checked(tags)).status == 200
        assert s3.get("tagged", bucket).body == body


def test_conditional_versions_are_ordered_among_plain_versions(s3):
    s3.make_bucket("history")
    etag = s3.put("k", b"null", "history").headers["etag"]
    set_versioning(s3, "history", "Enabled")
    ids = ["null"]
    for step in range(6):
        headers = {} if step == 2 else {"If-Match": etag}
        made = s3.ask("PUT", "/history/k", b"%d" % step, headers)
        etag = made.headers["etag"]
        ids.append(made.headers["x-amz-version-id"])
    assert s3.ask("GET", "/history?versions").texts("Version/VersionId") == ids[::-1]
    assert s3.ask("GET", f"/history/k?versionId={ids[1]}").body == b"0"
    assert s3.ask("DELETE", f"/history/k?versionId={ids[-1]}").status == 204
    before = s3.get("k", "history")
    assert before.body == b"4"
    assert s3.ask("PUT", "/history/k", b"6", {"If-Match": before.headers["etag"]}).status == 200
    set_versioning(s3, "history", "Suspended")
    etag = s3.get("k", "history").headers["etag"]
    assert s3.ask("PUT", "/history/k", b"7", {"If-Match": etag}).status == 200
    assert s3.get("k", "history").body == b"7"


def test_rest_api_accepts_the_same_conditions(s3):
    def ask(method, body=b"", query="", **headers):
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return s3.ask(method, f"/v1/buckets/box/objects/own{query}", body, fields, port=API_PORT)

    assert ask("PUT", b"0", if_match='"a"').status == 404
    etag = ask("PUT", b"1", if_none_match="*").headers["etag"]
    refused = ask("PUT", b"2", if_none_match="*")
    assert (refused.status, json.loads(refused.body)["code"]) == (412, "precondition_failed")
    assert ask("PUT", b"2", if_match=etag.strip('"')).status == 400
    assert ask("PUT", b"2", if_match=f"W/{etag}").status == 412
    for weaker in ("?w=1", "?quorum=sloppy", "?n=2"):
        assert ask("PUT", b"2", weaker, if_match=etag).status == 501
    etag = ask("PUT", b"2", if_match=f'"other", {etag}').headers["etag"]
    assert (
        s3.ask("PUT", "/box/own", b"3", {"If-Match": s3.get("own").headers["etag"]}).status == 200
    )
    assert ask("DELETE", if_match=etag).status == 412
    assert ask("DELETE", if_match=ask("GET").headers["etag"]).status == 204


@pytest.mark.parametrize(
    "settings",
    [{}, {"conflicts": "latest"}, {"conflicts": "latest", "quorum": "strict", "w": 1}],
)
def test_other_buckets_name_the_settings_that_conditions_need(s3, settings):
    name, kind = f"other-{len(settings)}", {"Content-Type": "application/json"}
    made = s3.ask("PUT", f"/v1/buckets/{name}", json.dumps(settings).encode(), kind, port=API_PORT)
    assert made.status == 201
    answer = s3.ask("PUT", f"/{name}/k", b"x", ABSENT)
    assert answer.error == (501, "NotImplemented")
    assert "conflicts: latest and quorum: strict" in answer.text("Message")
    assert s3.get("k", name).status == 404


@pytest.mark.long
def test_new_and_wiped_owners_still_reject_a_second_create():
    s3 = S3Cluster()
    s3.make_bucket()
    cluster = s3.cluster
    assert s3.ask("PUT", "/box/k", b"first", ABSENT).status == 200
    cluster.start("n2", "n1", wipe=True)
    cluster.start("n4", "n1")
    cluster.until(lambda: cluster.whole() and len(cluster.nodes["n1"].ring()) == 4, "n4 has joined")
    cluster.until(lambda: all(node.node_state.has_all_data for node in cluster.up), "all have data")
    for node in cluster.nodes:
        assert s3.ask("PUT", "/box/k", b"second", ABSENT, at=node).error == FAILED
        assert s3.ask("PUT", f"/box/{node}", b"new", ABSENT, at=node).status == 200
