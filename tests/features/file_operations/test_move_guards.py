"""Each step of a move, on one node. These tests are quick enough for `make mutations`."""

from unittest.mock import Mock, patch

import pytest

from dynamo.errors import NotReady, ResultReplaced
from dynamo.features.file_operations import moves
from dynamo.features.file_operations.moves import Move
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES
from tests.features.access.policies import deny, document
from tests.features.file_operations.paused_moves import begin_move, pause_once
from tests.features.file_operations.store import Rest, Store, decode, problem
from tests.support.keyed_store import APP
from tests.support.s3 import ADMIN

each_kind = pytest.mark.parametrize("kind", ["siblings", "latest", "versioned"])


@pytest.fixture(scope="module")
def store():
    return Store(1)


def add_source(store, kind="latest"):
    bucket = store.add_bucket(kind)
    bucket.put("a", b"moved")
    return bucket


def pause_move(bucket, monkeypatch, owner, step):
    """Run a move of `a` to `b` up to a step. Return a function that gets its response."""
    pauses = pause_once(monkeypatch, owner, step)
    answers = begin_move(bucket, pauses)

    def finish():
        pauses[0].callback(None)
        bucket.store.cluster.until(lambda: answers, "the move ends")
        return answers[0]

    return finish


def move_without_overwrite(bucket):
    body = {"bucket": bucket.name, "key": "a", "overwrite": False}
    return bucket.call("POST move/b", body, idempotency_key="k")


def read_last_audit_entry(bucket):
    page = decode(bucket.store.call(f"GET /v1/audit?file={bucket.name}/a", token=ADMIN))
    return page["entries"][0]["kind"]


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@each_kind
def test_a_repeated_move_reports_its_result_and_changes_nothing(store, kind):
    bucket = add_source(store, kind)
    bucket.put("b", b"replaced")
    bucket.set_tag("a", "kept")
    result = decode(bucket.move("a", "b", idempotency_key="k"))
    assert result["source_deleted"]
    assert (bucket.get("a").status, bucket.get("b").body, bucket.tag("b")) == (
        404,
        b"moved",
        "kept",
    )
    assert read_last_audit_entry(bucket) == "delete"
    assert decode(bucket.move("a", "b", idempotency_key="k")) == result
    assert problem(bucket.move("a", "c", idempotency_key="k")) == (404, "no_such_file")
    bucket.put("a", b"new")
    assert decode(bucket.move("a", "b", idempotency_key="k")) == result
    bucket.put("b", b"later")
    assert problem(bucket.move("a", "b", idempotency_key="k"))[1] == ResultReplaced.code
    assert (bucket.get("a").body, bucket.get("b").body) == (b"new", b"later")


def test_a_retry_accepts_only_its_own_copy_of_the_current_source(store):
    for is_rewritten in (False, True):
        bucket = add_source(store)
        with patch.object(Move, "_delete_source", side_effect=NotReady("The node stops.")):
            assert move_without_overwrite(bucket).status == 503
        if is_rewritten:
            bucket.put("a", b"new")
            detail = decode(move_without_overwrite(bucket), 409)["detail"]
            assert bucket.name in detail
            assert "'b'" in detail
        else:
            assert decode(move_without_overwrite(bucket))["source_deleted"]


def test_a_refused_move_keeps_the_source(store):
    bucket = add_source(store)
    refusal = decode(bucket.move("a", "a"), 400)
    assert refusal["code"] == "same_file"
    assert "Nothing changed" in refusal["detail"]
    grants = f"/v1/buckets/{bucket.name}/keys/app"
    store.call(f"PUT {grants}", {"right": "read"})
    store.call(f"PUT {grants}", {"right": "write", "prefix": "b", "raw_prefix": True})
    client = Rest(store, bucket.name, APP)
    assert problem(client.move("a", "b")) == (403, "access_denied")
    assert read_last_audit_entry(bucket) == "refusal"
    store.call(f"PUT {grants}", {"right": "write", "prefix": "a", "raw_prefix": True})
    assert decode(client.move("a", "b"))["source_deleted"]


def test_a_guest_does_not_replace_what_the_owner_has_just_written(store, monkeypatch):
    owner, guest = store.share_bucket()
    guest.s3.put("a", b"guest")
    finish = pause_move(guest, monkeypatch, Move, "_read_target")
    owner.s3.put("b", b"owner", x_amz_acl="public-read")
    assert problem(finish()) == (403, "access_denied")
    assert owner.get("b").body == b"owner"


@pytest.mark.parametrize(
    ("kind", "owner", "step", "code"),
    [
        ("siblings", Move, "_store_copy", "target_changed"),
        ("siblings", Coordinator, "_write", None),
        ("latest", Coordinator, "_write", "target_changed"),
    ],
)
def test_a_write_to_the_target_survives(store, monkeypatch, kind, owner, step, code):
    bucket = add_source(store, kind)
    finish = pause_move(bucket, monkeypatch, owner, step)
    later_id = decode(bucket.put("b", b"later"))["id"]
    answer = finish()
    assert problem(answer)[1] == code
    assert code is None or b"nothing was moved" in answer.body
    assert bucket.get("b", later_id).body == b"later"


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_source_that_changes_after_the_copy_is_left_alone(store, monkeypatch, is_deleted):
    bucket = add_source(store)
    finish = pause_move(bucket, monkeypatch, Move, "_delete_source")
    if is_deleted:
        bucket.delete("a")
    else:
        bucket.set_tag("a", "later")
    assert decode(finish())["source_deleted"] == is_deleted
    assert bucket.get("a").status == (404 if is_deleted else 200)


def test_a_superseded_delete_is_reported(store):
    with patch.object(moves, "replace_version", side_effect=ResultReplaced):
        assert not decode(add_source(store).move("a", "b"))["source_deleted"]


@pytest.mark.parametrize("version", [None, Mock(counter=0)])
def test_the_source_stays_if_its_copy_is_already_superseded(store, version):
    bucket = add_source(store)
    with patch.object(Coordinator, "put", return_value=Mock(version=version)):
        assert problem(bucket.move("a", "b"))[1] == ResultReplaced.code
    assert bucket.get("a").body == b"moved"


@pytest.mark.parametrize(
    ("kind", "step", "files"),
    [
        ("latest", "_store_copy", 1),
        ("latest", "_delete_source", 2),
        ("versioned", "_add_marker", 2),
    ],
)
def test_a_move_stops_when_its_client_has_left(store, monkeypatch, kind, step, files):
    bucket = add_source(store, kind)
    with patch.object(Request, "check_client_left", return_value=False) as has_left:
        finish = pause_move(bucket, monkeypatch, Move, step)
        has_left.return_value = True
        assert finish().status != 200
    assert [key for key, _, _ in bucket.s3.versions()] == ["a", "b"][:files]


@pytest.mark.parametrize("kind", ["siblings", "sloppy versioned"])
def test_each_step_uses_a_strict_quorum(store, kind):
    bucket = add_source(store, kind)
    with spy(Replicas, "quorum_for") as quorum_for:
        decode(bucket.move("a", "b", idempotency_key="k"))
    assert {call.args[2].quorum for call in quorum_for.mock_calls} == {"strict"}
    assert {call.args[3] for call in quorum_for.mock_calls} == {"read", "write"}


@pytest.mark.parametrize("kind", ["latest", "versioned"])
def test_both_changes_name_their_author(store, kind):
    bucket = add_source(store, kind)
    position = decode(bucket.call("GET changes"))["next"]
    bucket.move("a", "b")
    store.cluster.pass_time(1)
    changes = decode(bucket.call(f"GET changes?after={position}"))["changes"]
    assert [change["author"]["key"] for change in changes] == ["root", "root"]


@pytest.mark.parametrize("headers", [{}, {"idempotency_key": "k"}])
def test_a_copy_under_last_write_wins_has_no_context_and_a_valid_write_id(store, headers):
    bucket = add_source(store)
    with spy(Coordinator, "put") as put:
        decode(bucket.move("a", "b", **headers))
    copy = put.call_args.args[1]
    assert copy.context is None
    assert (len(copy.attempt.write), copy.attempt.first) == (IDEMPOTENT_ID_BYTES, not headers)


def test_a_move_needs_permission_for_the_tags_that_it_carries(store):
    bucket = add_source(store)
    bucket.set_tag("a", "secret")
    policy = document(deny("PutObjectTagging", f"{bucket.name}/b", Principal="*"))
    assert store.call(f"PUT /{bucket.name}?policy", policy).status == 204
    assert problem(bucket.move("a", "b")) == (403, "access_denied")


@pytest.mark.parametrize(
    ("kind", "status", "is_kept"),
    [("latest", "Enabled", True), ("versioned", "Suspended", True), ("latest", "Suspended", False)],
)
def test_the_marker_replaces_only_a_null_version_in_a_suspended_bucket(
    store, kind, status, is_kept
):
    bucket = add_source(store, kind)
    bucket.set_versioning(status)
    assert decode(bucket.move("a", "b"))["source_deleted"]
    marker, *old_versions = [version for key, version, _ in bucket.s3.versions() if key == "a"]
    assert (marker != "null", bool(old_versions)) == (is_kept, is_kept)
    assert bucket.get("a").status == 404
