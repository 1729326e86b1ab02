"""A multipart upload ends once, whichever requests race or crash."""

import pytest
from twisted.internet.defer import Deferred, fail

from dynamo.errors import NotReady
from dynamo.features.lifecycle.expiry import FileExpirer
from dynamo.features.s3.multipart.outcome import UploadFinalizer
from dynamo.kernel.model.dead_keys import DeadRule
from tests.support.cluster import API_PORT
from tests.support.s3 import BUCKET, S3Cluster, request_of

BUCKETS = [BUCKET, *(pytest.param(b, marks=pytest.mark.long) for b in ("siblings", "versions"))]
GONE = (404, "NoSuchUpload")


@pytest.fixture(scope="module")
def store() -> S3Cluster:
    store = S3Cluster()
    store.make_bucket()
    store.make_bucket("versions")
    store.ask("PUT", "/v1/buckets/versions/settings", b'{"versioning": "on"}', port=API_PORT)
    store.ask("PUT", "/v1/buckets/siblings", port=API_PORT)
    return store


def race(store, first, second, lead_ms):
    """Send two requests to different nodes, and return for each whether it has succeeded."""
    if lead_ms < 0:
        return race(store, second, first, -lead_ms)[::-1]
    early = store.begin_sending(first)
    store.cluster.pass_time(lead_ms / 1000)
    late = store.send(second, at="n2")
    store.cluster.until(lambda: bool(early), "the first response")
    assert max(early[0].status, late.status) < 500
    return early[0].status < 300, late.status < 300


def leftovers(store, key, bucket=BUCKET):
    store.cluster.pass_time(0.05)
    node = store.cluster.nodes["n1"]
    rows = node.records.scan(node.buckets.get(bucket).bucket_id, b"", key.encode() + b"\0")
    return [name for name, r in rows if r.siblings() and (b"part/" in name or b"list/" in name)]


def stall_completion(store, upload, parts):
    """Stall a completion after its claim. Return a Deferred that resumes it, and its responses."""
    resume = Deferred()
    claim = UploadFinalizer.await_claim

    async def claim_and_stall(self):
        is_claimed = await claim(self)
        await resume
        return is_claimed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UploadFinalizer, "await_claim", claim_and_stall)
        responses = store.begin_sending(upload.completion(parts), at="n3")
        store.cluster.pass_time(0.2)
    return resume, responses


@pytest.mark.parametrize("bucket", BUCKETS)
def test_exactly_one_of_a_completion_and_an_abort_wins(store, bucket) -> None:
    outcomes = set()
    for lead_ms in range(-6, 20, 3):
        key = f"abort{lead_ms}"
        upload = store.begin(key, bucket)
        completion = upload.completion({1: upload.put(1, key.encode())})
        outcome = race(store, completion, request_of("DELETE", upload.path()), lead_ms)
        outcomes.add(outcome)
        assert (store.get(key, bucket).body == key.encode()) == outcome[0]
        assert not leftovers(store, key, bucket)
    assert outcomes == {(True, False), (False, True)}


@pytest.mark.parametrize("bucket", BUCKETS)
def test_exactly_one_of_two_different_completions_wins(store, bucket) -> None:
    for lead_ms in (0, 2, 6):
        key = f"both{lead_ms}"
        upload = store.begin(key, bucket)
        one, two = (upload.completion({n: upload.put(n, b"%d" % n)}) for n in (1, 2))
        outcome = race(store, one, two, lead_ms)
        assert store.get(key, bucket).body == {(True, False): b"1", (False, True): b"2"}[outcome]
        assert not leftovers(store, key, bucket)


@pytest.mark.parametrize("number", [1, 2], ids=["same parts", "other parts"])
def test_a_crashed_completion_does_not_block_the_upload(store, number) -> None:
    key = f"crashed{number}"
    upload = store.begin(key)
    etags = {n: upload.put(n, b"%d" % n) for n in (1, 2)}
    resume, _ = stall_completion(store, upload, {1: etags[1]})
    if number == 2:
        assert upload.complete({2: etags[2]}).status == 503
        store.cluster.pass_time(15)
    assert upload.complete({number: etags[number]}).status == 200
    assert not leftovers(store, key)
    resume.callback(None)
    store.cluster.pass_time(0.2)
    assert store.get(key).body == b"%d" % number


def test_an_abort_frees_a_claimed_upload_but_does_not_succeed(store) -> None:
    upload = store.begin("stalled")
    resume, responses = stall_completion(store, upload, {1: upload.put(1, b"stalled")})
    for _ in range(2):
        assert store.ask("DELETE", upload.path(), b"", {"Idempotency-Key": "k"}).error == GONE
    assert not leftovers(store, "stalled")
    resume.callback(None)
    store.cluster.until(lambda: bool(responses), "the completion")
    assert (responses[0].status, store.get("stalled").body) == (200, b"stalled")


def test_an_invalid_completion_withdraws_its_claim(store) -> None:
    upload = store.begin("invalid")
    assert upload.complete({2: upload.put(1, b"x")}).error == (400, "InvalidPart")
    assert store.ask("DELETE", upload.path()).status == 204
    assert not leftovers(store, "invalid")


def test_an_upload_can_be_aborted_after_a_failed_precondition(store) -> None:
    store.put("taken")
    upload = store.begin("taken")
    assert upload.complete({1: upload.put(1, b"x")}, If_None_Match="*").status == 412
    assert store.ask("DELETE", upload.path()).status == 204


@pytest.mark.parametrize("bucket", BUCKETS)
def test_only_the_resent_request_succeeds_again(store, bucket) -> None:
    upload = store.begin("resent", bucket)
    parts = {1: upload.put(1, b"x")}
    first = upload.complete(parts, Idempotency_Key="balancer-1")
    store.put("resent", b"newer", bucket)
    again = upload.complete(parts, Idempotency_Key="balancer-1")
    assert (again.status, again.text("ETag")) == (200, first.text("ETag"))
    assert store.get("resent", bucket).body == b"newer"
    path = store.begin("resent", bucket).path()
    keys = [{"Idempotency-Key": f"balancer-{number}"} for number in (2, 2, 3)]
    assert [store.ask("DELETE", path, b"", key).status for key in keys] == [204, 204, 404]


def test_an_upload_completes_while_a_node_is_down() -> None:
    store = S3Cluster()
    store.make_bucket()
    upload = store.begin("k")
    parts = {1: upload.put(1, b"x")}
    store.cluster.nodes["n2"].kill()
    assert upload.complete(parts).status == 200


@pytest.mark.parametrize("lead_ms", [None, -6, 12], ids=str)
def test_a_lifecycle_abort_never_damages_a_completed_object(store, lead_ms) -> None:
    key = f"expired{lead_ms}"
    upload = store.begin(key)
    parts = {1: upload.put(1, key.encode())}
    node = store.cluster.nodes["n2"]
    expiry = FileExpirer(node.coordinator, 1000, node.features.audit)
    resume = Deferred()
    if lead_ms is None:
        resume, responses = stall_completion(store, upload, parts)
    elif lead_ms > 0:
        responses = store.begin_sending(upload.completion(parts))
        store.cluster.pass_time(lead_ms / 1000)
    abort = Deferred.fromCoroutine(expiry.abort_upload(BUCKET, key, upload.id, initiated_ms=0))
    if lead_ms == -6:
        store.cluster.pass_time(-lead_ms / 1000)
        responses = store.begin_sending(upload.completion(parts))
    store.cluster.wait(abort)
    resume.callback(None)
    store.cluster.until(lambda: bool(responses), "the completion")
    assert not leftovers(store, key)
    if lead_ms == -6:
        assert (responses[0].status, store.get(key).status) == (404, 404)
    else:
        assert (responses[0].status, store.get(key).body) == (200, key.encode())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(("number", "status"), [(1, 200), (2, 404)], ids=["same", "other"])
def test_only_its_own_parts_repeat_an_overwritten_completion(store, bucket, number, status) -> None:
    key = f"overwritten{number}"
    upload = store.begin(key, bucket)
    etags = {n: upload.put(n, b"%d" % n) for n in (1, 2)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UploadFinalizer, "finish", lambda *_: fail(NotReady("The node is stopping.")))
        assert upload.complete({1: etags[1]}).status == 503
    store.put(key, b"newer", bucket)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UploadFinalizer, "_is_recent", lambda *_: False)
        assert upload.complete({number: etags[number]}).status == status
    assert store.get(key, bucket).body == b"newer"
    assert not leftovers(store, key, bucket)


@pytest.mark.parametrize("upload_id", ["", "x" * 5000], ids=["empty", "long"])
def test_a_retried_abort_of_an_invalid_upload_id_stores_nothing(upload_id) -> None:
    store = S3Cluster(1)
    store.make_bucket()
    node = store.cluster.nodes["n1"]
    bucket_id = node.buckets.get(BUCKET).bucket_id
    node.records.dead_ranges.add(bucket_id, DeadRule.TOMBSTONE, b"a", b"b")
    answer = store.ask("DELETE", f"/box/k?uploadId={upload_id}", b"", {"Idempotency-Key": "k"})
    assert answer.error == GONE
    assert not list(node.records.scan(bucket_id, b"", b""))
    store.put("k")


def test_an_upload_with_the_longest_key_completes(store) -> None:
    upload = store.begin("k" * 1024)
    assert upload.complete({1: upload.put(1, b"x")}).status == 200


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_slow_completion_renews_its_claim(is_overtaken) -> None:
    store = S3Cluster(1)
    store.make_bucket()
    upload = store.begin("k")
    parts = {1: upload.put(1, b"rival")}
    coordinator = store.cluster.nodes["n1"].coordinator
    slow = UploadFinalizer(coordinator, BUCKET, "k", upload.id)
    store.cluster.run(slow.claiming("other parts").__aenter__())
    store.cluster.pass_time(2 * coordinator.buckets.defaults.timeout + 1)
    if is_overtaken:
        assert upload.complete(parts).status == 200
        assert not store.cluster.run(slow.await_claim())
    else:
        assert store.cluster.run(slow.await_claim())
        assert upload.complete(parts).status == 503
