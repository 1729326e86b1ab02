"""Copies and moves under `/v1`."""

from random import Random

import pytest
from blake3 import blake3

from dynamo.errors import NotReady
from dynamo.features.file_operations import moves
from dynamo.features.file_operations.moves import Move
from dynamo.features.file_operations.slow_responses import KEEPALIVE_S
from dynamo.kernel.coordinator.coordinator import Coordinator
from tests.features.file_operations.paused_moves import begin_move, pause_once
from tests.features.file_operations.store import (
    KINDS,
    decode,
    problem,
)
from tests.support.s3 import customer_key
from tests.support.sites import Site

CONTENT = Random(1).randbytes(70_000)
each_kind = pytest.mark.parametrize("kind", KINDS)


@pytest.mark.parametrize("origin", ["put", "s3", "one part", "parts"])
@pytest.mark.parametrize("encrypts_source", [False, True])
@pytest.mark.parametrize("encrypts_target", [False, True])
def test_a_copy_equals_a_put_and_a_move_stays_encrypted(
    store, origin, encrypts_source, encrypts_target
):
    source = store.add_bucket(encryption=encrypts_source)
    target = store.add_bucket("siblings", encryption=encrypts_target)
    write = {"put": source.put, "s3": source.s3.put}.get(origin, source.upload)
    parts = [CONTENT[:9], CONTENT[9:]] if origin == "parts" else [CONTENT]
    etag = write("a", *parts, cache_control="no-store").headers["etag"]
    source.set_tag("a", "kept")
    copy = decode(target.copy("a", "copy", bucket=source.name, tags=False))
    move = decode(target.call("POST move/moved", {"bucket": source.name, "key": "a"}))
    assert copy["etag"] == blake3(CONTENT).hexdigest()
    if "part" not in origin or encrypts_source >= encrypts_target:
        assert f'"{move["etag"]}"' == etag
    assert (target.tag("copy"), target.tag("moved"), source.get("a").status) == (None, "kept", 404)
    for key, is_encrypted in (
        ("copy", encrypts_target),
        ("moved", encrypts_source or encrypts_target),
    ):
        answer = target.s3.get(key)
        assert (answer.body, answer.headers["cache-control"]) == (CONTENT, "no-store")
        assert ("x-amz-server-side-encryption" in answer.headers) == is_encrypted


def test_a_file_above_the_limit_of_a_request_is_copied_unless_its_encryption_changes(store):
    bucket = store.add_bucket()
    bucket.upload("a", CONTENT, CONTENT, CONTENT)
    bucket.copy("a", "b")
    answer = store.add_bucket(encryption=True).call(
        "POST move/b", {"bucket": bucket.name, "key": "b"}
    )
    assert problem(answer) == (413, "too_large")
    assert bucket.get("b").body == 3 * CONTENT


def test_refused_moves_change_nothing(store):
    bucket = store.add_bucket("siblings")
    context = bucket.get("forked").headers["x-dynamo-context"]
    ids = [
        decode(bucket.put("forked", body, x_dynamo_context=context))["id"] for body in (b"1", b"2")
    ]
    bucket.put("a", b"a")
    bucket.s3.put("sealed", b"x", **customer_key(1))
    listing = decode(bucket.call("GET objects"))
    assert problem(bucket.move("a", "a")) == (400, "same_file")
    assert problem(bucket.move("forked", "a")) == (409, "concurrent_versions")
    assert problem(bucket.move("missing", "a")) == (404, "no_such_file")
    assert problem(bucket.move("a\0part/", "b")) == (400, "bad_name")
    assert problem(bucket.move("sealed", "a")) == (400, "customer_key_missing")
    answer = bucket.call(
        "POST move/forked", {"bucket": bucket.name, "key": "a", "overwrite": False}
    )
    assert problem(answer) == (409, "file_exists")
    assert decode(bucket.call("GET objects")) == listing
    bucket.copy("forked", "b", ids[0])
    assert bucket.get("b").body == b"1"


def test_a_sibling_that_arrives_during_a_move_survives(store, monkeypatch):
    bucket = store.add_bucket("siblings")
    bucket.put("a", b"first")
    stale_context = bucket.get("a").headers["x-dynamo-context"]
    bucket.put("a", b"copied", x_dynamo_context=stale_context)
    pauses = pause_once(monkeypatch, Move, "_delete_source")
    answers = begin_move(bucket, pauses)
    sibling = decode(bucket.put("a", b"sibling", x_dynamo_context=stale_context))["id"]
    pauses[0].callback(None)
    store.cluster.until(lambda: answers, "the move ends")
    assert not decode(answers[0])["source_deleted"]
    assert (bucket.get("a", sibling).body, bucket.get("b").body) == (b"sibling", b"copied")


def test_a_guest_does_not_move_what_the_owner_has_just_written(store, monkeypatch):
    owner, guest = store.share_bucket()
    assert guest.s3.put("a", b"guest").status == 200
    pauses = pause_once(monkeypatch, Move, "_read_target")
    answers = begin_move(guest, pauses)
    assert owner.s3.put("a", b"owner", x_amz_acl="public-read").status == 200
    pauses[0].callback(None)
    store.cluster.until(lambda: answers, "the move ends")
    assert problem(answers[0]) == (403, "access_denied")
    assert (owner.get("a").body, owner.get("b").status) == (b"owner", 404)


@each_kind
@pytest.mark.parametrize("is_after_check", [False, True])
def test_a_write_during_a_move_survives(store, monkeypatch, kind, is_after_check):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"copied")
    delete = "replace_version" if kind in ("siblings", "latest") else "add_marker_after"
    step = (moves, delete) if is_after_check else (Move, "_delete_source")
    pauses = pause_once(monkeypatch, *step)
    answers = begin_move(bucket, pauses)
    assert bucket.put("a", b"later").status == 200
    pauses[0].callback(None)
    store.cluster.until(lambda: answers, "the move ends")
    assert decode(answers[0])["source_deleted"] <= is_after_check
    assert (bucket.get("a").body, bucket.get("b").body) == (b"later", b"copied")


@each_kind
@pytest.mark.parametrize("content", [b"copied", b"later"])
def test_a_retry_finishes_a_move_and_deletes_only_what_it_has_copied(
    store, monkeypatch, kind, content
):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"copied")
    pauses = pause_once(monkeypatch, Move, "_delete_source")
    begin_move(bucket, pauses)
    pauses[0].errback(NotReady("The node stops."))
    if content == b"later":
        bucket.put("a", content)
    result = decode(bucket.move("a", "b", idempotency_key="k"))
    assert (bucket.get("a").status, bucket.get("b").body) == (404, content)
    bucket.put("a", b"new")
    assert decode(bucket.move("a", "b", idempotency_key="k")) == result
    assert (bucket.get("a").body, bucket.get("b").body) == (b"new", content)


def test_a_move_under_suspended_versioning_keeps_an_older_null_version(store):
    bucket = store.add_bucket()
    bucket.put("a", b"oldest")
    bucket.set_versioning("Enabled")
    bucket.put("a", b"current")
    bucket.set_versioning("Suspended")
    bucket.move("a", "b")
    assert (bucket.get("a").status, bucket.get("a", "null").body) == (404, b"oldest")
    bucket.put("a", b"next", if_none_match="*")
    assert bucket.get("a").body == b"next"


def test_a_file_that_was_undeleted_can_move_again(store):
    bucket = store.add_bucket("versioned")
    bucket.put("a", b"x")
    for target in "bc":
        assert decode(bucket.move("a", target))["source_deleted"]
        assert bucket.get("a").status == 404
        bucket.delete_version("a", bucket.versions()[0][1])


@pytest.mark.parametrize("fails", [False, True])
def test_a_slow_move_sends_whitespace_on_request(store, monkeypatch, fails):
    bucket = store.add_bucket()
    bucket.put("a", b"x")
    pauses = pause_once(monkeypatch, Move, "_store_copy")
    answers = begin_move(bucket, pauses, "?keepalive=true")
    store.cluster.pass_time(KEEPALIVE_S + 1)
    if fails:
        pauses[0].errback(NotReady("The node stops."))
    else:
        pauses[0].callback(None)
    store.cluster.until(lambda: answers, "the move ends")
    assert answers[0].body.startswith(b" {")
    assert problem(answers[0]) == (202, "not_ready" if fails else None)


@each_kind
@pytest.mark.parametrize("is_after_check", [False, True])
def test_a_slow_move_does_not_erase_what_a_second_one_has_moved(
    store, monkeypatch, kind, is_after_check
):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"old")
    step = (Coordinator, "_write") if is_after_check else (Move, "_store_copy")
    pauses = pause_once(monkeypatch, *step)
    answers = begin_move(bucket, pauses)
    bucket.put("a", b"new")
    moved_id = decode(bucket.move("a", "b"))["id"]
    pauses[0].callback(None)
    store.cluster.until(lambda: answers, "the move ends")
    keeps_both = is_after_check and kind == "siblings"
    assert problem(answers[0]) == ((200, None) if keeps_both else (409, "target_changed"))
    assert bucket.get("b", moved_id).body == b"new"


@each_kind
def test_the_feed_reports_both_names_of_a_moved_file(store, kind):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"x")
    position = decode(bucket.call("GET changes"))["next"]
    bucket.move("a", "b")
    store.cluster.pass_time(1)
    changes = decode(bucket.call(f"GET changes?after={position}"))["changes"]
    assert {change["key"]: change["event"] for change in changes} == {"a": "deleted", "b": "stored"}


@pytest.mark.long
@pytest.mark.parametrize("is_versioned", [False, True])
def test_a_mirror_follows_a_move_and_its_return(is_versioned):
    site = Site()
    mirror = Site(site, 2)
    for each in (site, mirror):
        each.ask("PUT", "/box")
        if is_versioned:
            each.keep_versions()
    site.mirror_to(mirror, deletes=True)
    site.put("a", CONTENT)
    site.cluster.until(mirror.contents, "the file is mirrored")
    for source, target in ("ab", "ba"):
        site.call("POST", f"/v1/buckets/box/move/{target}", {"bucket": "box", "key": source})
        site.cluster.pass_time(20)
        assert mirror.contents() == {target: CONTENT}
