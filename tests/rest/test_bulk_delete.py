"""`DELETE /v1/buckets/BUCKET/objects` does what single deletes do."""

import json
from random import Random

import pytest

from dynamo.client.calls import quote_segment
from dynamo.http.response_channel import ResponseChannel
from dynamo.kernel.coordinator.coordinator import Coordinator
from tests.features.access.policies import allow, deny, document
from tests.features.file_operations.paused_moves import pause_once
from tests.features.file_operations.store import KINDS, Rest, Store, decode, problem
from tests.support.cluster import API_PORT
from tests.support.keyed_store import APP, NOBODY, ROOT, request
from tests.support.s3 import ADMIN

NAMES = (".", "..", "a//b/", "/", " x ", "a b+%2F?#", "é☃", "a\nb\x01", "objects", "k" * 1000)
KEYS = [*NAMES, *(f"mine/{name}" for name in NAMES)]
CLIENTS = ("owner", "prefix", "policy", "reader", "guest", "nobody")
SAME_KEY = {"idempotency_key": "first"}


@pytest.fixture(scope="module")
def store():
    return Store()


def delete_together(bucket, keys, **headers):
    """Return the status and the error code of each key."""
    answer = bucket.call("DELETE objects", {"keys": keys}, **headers)
    if answer.status == 403:
        return dict.fromkeys(keys, problem(answer))
    result = decode(answer)
    failed = {f["key"]: (f["error"]["status"], f["error"]["code"]) for f in result["failed"]}
    assert sorted([*result["deleted"], *failed]) == sorted(set(keys))
    return dict.fromkeys(result["deleted"], (204, None)) | failed


def delete_singly(bucket, keys, **headers):
    answers = {
        key: bucket.call(f"DELETE objects/{quote_segment(key)}", **headers)
        for key in dict.fromkeys(keys)
    }
    return {
        key: problem(each) if each.body else (each.status, None) for key, each in answers.items()
    }


def make_bucket(store, kind, client):
    """Return a new bucket as its owner sees it, and as the client does."""
    store.call("DELETE /v1/keys/app/policy", token=ADMIN)
    if client == "guest":
        owner, guest = store.share_bucket()
        if kind == "versioned":
            owner.set_versioning("Enabled")
        return owner, guest
    owner = store.add_bucket(kind)
    grants = {"prefix": {"right": "write", "prefix": "mine/"}, "reader": {"right": "read"}}
    if client in grants:
        assert owner.call("PUT keys/app", grants[client]).status < 300
    if client == "policy":
        name = owner.name
        policy = document(allow("DeleteObject", f"{name}/*"), deny("*", f"{name}/mine/*"))
        assert store.call("PUT /v1/keys/app/policy", policy, ADMIN).status == 204
    store.cluster.pass_time(0.1)
    return owner, Rest(store, owner.name, {"owner": ROOT, "nobody": NOBODY}.get(client, APP))


def write_history(owner, author, kind, key, random):
    """Leave a file missing, stored, deleted, with siblings, or on hold."""
    key = quote_segment(key)
    state = random.choice(("missing", "stored", "stored", "deleted", "special"))
    if state == "missing":
        return
    context = owner.get(key).headers["x-dynamo-context"]
    stored = author.s3.put(key, b"one") if author is not owner else owner.put(key, b"one")
    assert stored.status == 200, stored
    if state == "deleted":
        owner.delete(key)
    elif state == "special" and kind == "siblings":
        decode(owner.put(key, b"two", x_dynamo_context=context))
    elif state == "special" and kind == "locked":
        assert owner.hold(key, owner.version_id(stored), True).status < 300


def read_audit_log(bucket):
    line = f"GET /v1/audit?file={bucket.name}/&limit=1000"
    return decode(bucket.store.call(line, token=ADMIN))["entries"]


def observe(owner, cursor):
    """Return what readers, consumers of the feed and auditors see, without ids and times."""
    store = owner.store
    store.cluster.pass_time(3)
    files = [(f["key"], f["etag"]) for f in decode(owner.call("GET objects"))["objects"]]
    versions = [(key, id_ == "null", is_marker) for key, id_, is_marker in owner.versions()]
    changes = decode(owner.call(f"GET changes?after={cursor}"))["changes"]
    events = {(c["key"], c["event"], json.dumps(c.get("author"))) for c in changes}
    audited = sorted(
        (entry["file"].partition("/")[2], entry["key"], entry["outcome"], entry["status"])
        for entry in read_audit_log(owner)
        if "/objects" in entry["action"]
    )
    return files, versions, events, audited


def play(store, kind, client, delete):
    """Delete some files, write some of them again, and repeat the delete."""
    random = Random(f"{kind} {client}")
    owner, deleter = make_bucket(store, kind, client)
    keys = random.sample(KEYS, 7)
    for key in keys:
        author = deleter if client == "guest" and key.startswith("mine/") else owner
        write_history(owner, author, kind, key, random)
    store.cluster.pass_time(3)
    cursor = decode(owner.call("GET changes"))["next"]
    listed = [*keys[1:], keys[1]]
    first = delete(deleter, listed, **SAME_KEY)
    seen = observe(owner, cursor)
    rewritten = [quote_segment(key) for key in keys[::2]]
    for key in rewritten:
        decode(owner.put(key, b"later"))
    second = delete(deleter, listed, **SAME_KEY)
    assert {owner.get(key).body for key in rewritten} == {b"later"}
    return first, seen, second, observe(owner, cursor)[:2]


@pytest.mark.parametrize("kind", ["siblings", "versioned"])
def test_single_deletes_with_the_key_of_a_list_spare_later_writes(store, kind):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"old")
    delete_together(bucket, ["a", "missing"], **SAME_KEY)
    for key in ("a", "missing"):
        bucket.put(key, b"later")
    delete_singly(bucket, ["a", "missing"], **SAME_KEY)
    assert bucket.get("a").body == bucket.get("missing").body == b"later"


def test_only_a_single_delete_can_spare_a_sibling(store):
    bucket = store.add_bucket("siblings")
    bucket.put("a", b"read")
    context = bucket.get("a").headers["x-dynamo-context"]
    bucket.put("a", b"unread")
    delete_singly(bucket, ["a"], x_dynamo_context=context)
    assert bucket.get("a").body == b"unread"
    delete_together(bucket, ["a"])
    assert bucket.get("a").status == 404


def test_a_retry_by_a_balancer_succeeds_and_spares_later_writes(store):
    bucket = store.add_bucket()
    for _ in range(2):
        bucket.put("a", b"content")
        assert delete_together(bucket, ["a"], idempotency_key="balancer-1") == {"a": (204, None)}
    assert bucket.get("a").body == b"content"


def test_an_invalid_request_deletes_nothing(store):
    bucket = store.add_bucket()
    bucket.put("a", b"content")
    url = f"/v1/buckets/{bucket.name}/objects"
    for text in (b"", b'["a"]', b'{"keys": ["a"', b'{"keys": ["a", "\xff"]}'):
        headers = {"Authorization": f"Bearer {ROOT}"}
        assert store.ask("DELETE", url, text, headers, port=API_PORT).status == 400, text
    bodies = (
        *({"keys": ["a", bad]} for bad in ("", "\0", "k" * 1025, 1, None, ["b"], "\ud800")),
        {"keys": ["a", *map(str, range(1000))]},
        *({"keys": keys} for keys in ([], "a", None)),
        {"keys": ["a"], "dry_run": True},
    )
    for body in bodies:
        assert bucket.call("DELETE objects", body).status == 400, body
    detail = decode(bucket.call("DELETE objects", {"keys": ["a", ""]}), 400)["detail"]
    assert detail == "keys[1]: The file's name is empty."
    good = {"keys": ["a"]}
    for headers in ({"if_match": "*"}, {"x_dynamo_context": "x"}, {"idempotency_key": "k" * 999}):
        assert bucket.call("DELETE objects", good, **headers).status in (400, 501), headers
    for line in ("DELETE objects?prefix=b", "DELETE objects?w=0", "DELETE objects/", "DELETE "):
        assert bucket.call(line, good).status == 400, line
    assert problem(Rest(store, "none").call("DELETE objects", good)) == (404, "no_such_bucket")
    assert bucket.get("a").body == b"content"


def test_each_file_reports_its_own_missed_quorum(store):
    result = decode(store.add_bucket().call("DELETE objects?w=4&n=4", {"keys": ["a", "b"]}))
    assert [(f["key"], f["error"]["status"]) for f in result["failed"]] == [("a", 503), ("b", 503)]


def test_a_client_that_may_delete_no_file_is_refused(store):
    stranger = Rest(store, store.add_bucket().name, APP)
    assert problem(stranger.call("DELETE objects", {"keys": ["a"]})) == (403, "access_denied")


def test_the_history_and_the_audit_log_name_the_client_and_the_file(store):
    bucket = store.add_bucket("versioned")
    delete_together(bucket, ["a"])
    (marker,) = decode(bucket.list_versions())["versions"]
    assert marker["author"]["name"] == "root"
    assert read_audit_log(bucket)[0]["target"] == f"{bucket.name}/a"


def begin_deleting(store, bucket, monkeypatch):
    """Return a pause after the permission check of the file "a", and a list for the response."""
    pauses = pause_once(monkeypatch, Coordinator, "delete")
    line = f"DELETE /v1/buckets/{bucket.name}/objects"
    responses = store.begin_sending(request(bucket.token, line, {"keys": ["a"]}), port=API_PORT)
    store.cluster.until(lambda: pauses, "the delete is authorized")
    return pauses[0], responses


def test_a_guest_does_not_delete_what_the_owner_has_just_written(store, monkeypatch):
    owner, guest = store.share_bucket()
    guest.s3.put("a", b"guest")
    pause, responses = begin_deleting(store, guest, monkeypatch)
    owner.s3.put("a", b"owner")
    pause.callback(None)
    store.cluster.until(lambda: responses, "the delete ends")
    assert (responses[0].status, owner.get("a").body) == (403, b"owner")


def test_nothing_is_deleted_for_a_client_that_has_left(store, monkeypatch):
    bucket = store.add_bucket()
    bucket.put("a", b"content")
    pause, responses = begin_deleting(store, bucket, monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr(ResponseChannel, "has_client_left", lambda *_: True)
        pause.callback(None)
        store.cluster.until(lambda: responses, "the delete ends")
    assert (responses[0].status, bucket.get("a").body) == (400, b"content")


@pytest.mark.parametrize(
    ("kind", "client"),
    [
        pytest.param(kind, client, marks=() if client in ("prefix", "guest") else pytest.mark.long)
        for kind in (*KINDS, "locked")
        for client in CLIENTS
        if client != "guest" or kind in ("latest", "versioned")
    ],
)
def test_a_list_and_its_retry_have_the_effects_of_single_deletes(store, kind, client):
    assert play(store, kind, client, delete_together) == play(store, kind, client, delete_singly)
