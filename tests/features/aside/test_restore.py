"""Tests of `dynamo aside restore`."""

import base64
import hashlib
import json

import pytest
from twisted.internet.defer import Deferred

from dynamo.features.aside import restore
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.storage.records import set_aside
from tests.features.aside.conftest import ENCRYPTED, LARGE
from tests.support.cluster import API_PORT, body_of
from tests.support.s3 import BUCKET, MIB, customer_key
from tests.support.set_aside import set_all_aside
from tests.support.sites import VERSIONING

SIBLINGS = "/v1/buckets/both/objects/key"


def run_restore(store, *options, node="n2"):
    """Return the numbers of restored, superseded and failed files."""
    result = store.dynamo("aside", "restore", node, "--json", *options)
    counts = json.loads(result.stdout.splitlines()[0])
    assert result.exit_code == bool(counts["failed"]), result.output
    return tuple(counts.values())


def list_severities(store):
    problems = store.cluster.nodes["n2"].self_check.problems()
    return [problem.severity for problem, _ in problems if problem.code == "files_set_aside"]


def read_record(store, bucket, key):
    coordinator = store.cluster.nodes["n1"].coordinator
    return store.cluster.run(coordinator.get(bucket, key, options=STRICT)).record


def observe(store, path, headers=None):
    answer = store.ask("GET", path, headers=headers)
    assert answer.status < 300, answer
    varying = ("date", "x-amz-request-id", "x-amz-id-2", "x-request-id", "server-timing")
    return answer.body, {k: v for k, v in answer.headers.items() if k not in varying}


def test_every_kind_of_file_returns_unchanged_with_a_new_dot(store, monkeypatch) -> None:
    monkeypatch.setattr(restore, "WAIT_S", 0)
    monkeypatch.setattr(set_aside, "DISCARD_BATCH_ROWS", 1)
    monkeypatch.setattr("dynamo.cli.commands.aside.RESTORE_POLL_S", 0)
    store.put("empty", b"")
    store.put("inline", body_of(5000), x_amz_meta_a="b", x_amz_tagging="c=d", content_type="e/f")
    store.put("customer", LARGE, **customer_key(1))
    upload = store.begin("parts", **ENCRYPTED)
    upload.complete({1: upload.put(1, body_of(5 * MIB)), 2: upload.put(2, b"end")})
    store.ask("PUT", f"/{BUCKET}?versioning", VERSIONING)
    store.put("empty", b"old")
    store.put("empty", b"new")
    paths = ("?versions", "/empty", "/inline", "/inline?tagging", "/parts", "/parts?partNumber=2")
    reads = [(f"/{BUCKET}{path}", None) for path in paths]
    reads.append((f"/{BUCKET}/customer", customer_key(1)))
    expected = [observe(store, *read) for read in reads]
    old_context = read_record(store, BUCKET, "inline").context
    set_all_aside(store.cluster, "n2")

    assert run_restore(store, "--prefix", f"{BUCKET}/e") == (3, 0, 0)
    assert list_severities(store) == ["warn"]
    assert run_restore(store) == (3, 0, 0)
    assert run_restore(store) == (0, 0, 0)
    assert list_severities(store) == []
    assert [observe(store, *read) for read in reads] == expected
    (version,) = read_record(store, BUCKET, "inline").versions
    assert version.counter > old_context.get(version.actor, 0)
    store.api("DELETE", f"/v1/buckets/{BUCKET}?purge=true")
    store.cluster.until(lambda: not any(n.drive.chunks for n in store.cluster.up), "all is freed")


def test_a_lock_returns_also_if_another_node_has_restored_the_version_without(store) -> None:
    store.ask("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    path = f"/locked/k?versionId={store.put('k', LARGE, 'locked').headers['x-amz-version-id']}"
    set_all_aside(store.cluster, "n3")
    rows = store.cluster.nodes["n3"].engine.tables["aside"]
    saved_rows = list(store.cluster.nodes["n3"].engine.view().scan("aside", b""))
    assert run_restore(store, node="n3") == (1, 0, 0)
    hold = b"<LegalHold><Status>ON</Status></LegalHold>"
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(hold).digest())}
    assert store.ask("PUT", f"{path}&legal-hold", hold, digest).status == 200
    for row, data in saved_rows:
        rows.set(row, data)
    set_all_aside(store.cluster, "n2")
    assert run_restore(store, node="n3") == run_restore(store) == (1, 0, 0)
    assert store.ask("DELETE", path).status == 403
    assert store.ask("GET", path).body == LARGE


def test_siblings_return_once_although_the_restore_was_interrupted(store, monkeypatch) -> None:
    store.api("PUT", "/v1/buckets/both", b'{"conflicts": "siblings"}')
    context = store.ask("GET", SIBLINGS, port=API_PORT).headers["x-dynamo-context"]
    for body in (b"one", LARGE):
        store.ask("PUT", SIBLINGS, body, {"X-Dynamo-Context": context}, port=API_PORT)
    set_all_aside(store.cluster, "n2")
    with monkeypatch.context() as patch:
        patch.setattr(set_aside, "remove_file", lambda *_, receipt: [])
        assert run_restore(store) == (2, 0, 0)
    assert run_restore(store) == (2, 0, 0)
    assert sorted(v.size for v in read_record(store, "both", "key").versions) == [3, len(LARGE)]


@pytest.mark.parametrize("kind", ["latest", "siblings", "versioned"])
def test_newer_content_stays_and_the_warning_ends(store, kind) -> None:
    store.api("PUT", "/v1/buckets/siblings", b'{"conflicts": "siblings"}')
    bucket = "siblings" if kind == "siblings" else BUCKET
    if kind == "versioned":
        store.ask("PUT", f"/{BUCKET}?versioning", VERSIONING)
    for key in ("plain", "created", "deleted"):
        store.put(key, b"old", bucket)
    set_all_aside(store.cluster, "n2")
    for node in store.cluster.up:
        node.background.runner.pause("tombstones")
    store.put("plain", b"new", bucket)
    store.put("created", b"new", bucket, **({} if kind == "siblings" else {"if_none_match": "*"}))
    store.put("deleted", b"new", bucket)
    store.ask("DELETE", f"/{bucket}/deleted")
    assert run_restore(store) == ((2, 1, 0) if kind == "versioned" else (0, 3, 0))
    assert store.get("plain", bucket).body == store.get("created", bucket).body == b"new"
    assert store.get("deleted", bucket).status == 404
    assert run_restore(store)[0] == 0
    assert list_severities(store) == ["note"]
    set_all_aside(store.cluster, "n2")
    assert list_severities(store) == ["warn"]


@pytest.mark.parametrize("nodes", [("n2", "n3"), ("n3", "n2")])
def test_the_newer_of_two_set_aside_versions_wins(store, nodes) -> None:
    for node in nodes:
        store.put("k", node.encode())
        set_all_aside(store.cluster, node)
    run_restore(store)
    run_restore(store, node="n3")
    answer = store.get("k")
    assert answer.body == nodes[1].encode()
    store.put("k", b"next", if_match=answer.headers["etag"])
    assert store.get("k").body == b"next"


@pytest.mark.parametrize("condition", [{}, {"if_none_match": "*"}])
def test_a_write_between_the_check_and_the_commit_wins(store, monkeypatch, condition) -> None:
    store.put("k", b"old")
    set_all_aside(store.cluster, "n2")
    gate = Deferred()
    commit = VersionImport.commit

    async def commit_late(*arguments):
        await gate
        await commit(*arguments)

    monkeypatch.setattr(VersionImport, "commit", commit_late)
    (file,) = store.api("GET", "/v1/aside?member=n2")[1]["files"]
    body = json.dumps({"member": "n2", "ids": [file["id"]]}).encode()
    assert store.api("POST", "/v1/aside/restore", body)[1]["outcomes"][0]["state"] == "running"
    store.put("k", b"new", **condition)
    gate.callback(None)
    store.cluster.pass_time(1)
    assert run_restore(store) == (0, 1, 0)
    assert store.get("k").body == b"new"


def test_files_that_cannot_be_restored_are_named_and_stay(store) -> None:
    store.make_bucket("gone")
    store.put("k", bucket="gone")
    store.put("lost", LARGE)
    store.put("intact")
    store.begin("upload")
    set_all_aside(store.cluster, "n2")
    store.api("DELETE", "/v1/buckets/gone?purge=true")
    store.make_bucket("gone")
    store.cluster.nodes["n2"].drive.chunks.popitem()
    result = store.dynamo("aside", "restore", "n2")
    assert result.exit_code == 1
    for text in ("gone/k. Its bucket", "lost. A part of it", "auxiliary", "Restored 1 file."):
        assert text in result.stderr, result.stderr
    assert store.get("lost").status == 404
    assert store.api("GET", "/v1/aside?member=n2")[1]["count"] == 3
    assert list_severities(store) == ["warn"]


def test_a_restore_during_a_hold_serves_the_file_and_frees_nothing(store) -> None:
    store.put("k", LARGE)
    set_all_aside(store.cluster, "n2")
    store.api("PUT", "/v1/snapshot/hold", b'{"seconds": 600}')
    result = store.dynamo("aside", "restore", "n2")
    assert (result.exit_code, store.get("k").body) == (0, LARGE)
    assert restore.KEPT_FOR_SNAPSHOTS in result.output
    assert list_severities(store) == ["warn"]
    store.api("DELETE", "/v1/snapshot/hold")
    assert (run_restore(store), list_severities(store)) == ((1, 0, 0), [])


@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_tombstone_that_one_owner_alone_has_frees_no_set_aside_copy(store, is_reachable) -> None:
    cluster = store.cluster
    store.put("k", LARGE)
    set_all_aside(cluster, "n2")
    for node in cluster.up:
        for task in ("tombstones", "handoff", "antientropy"):
            node.background.runner.pause(task)
    cluster.apart("n3")
    alone = RequestOptions(r=1, w=1, quorum="sloppy")
    cluster.run(cluster.nodes["n3"].coordinator.delete(BUCKET, "k", options=alone))
    if is_reachable:
        cluster.heal()
        cluster.until(cluster.whole, "n3 is back")
    assert run_restore(store) == ((0, 1, 0) if is_reachable else (1, 0, 0))
    assert store.api("GET", "/v1/aside?member=n2")[1]["count"] == 1


def test_a_restore_without_an_owner_serves_the_file_and_frees_it_once_repeated(store) -> None:
    store.put("k", LARGE)
    set_all_aside(store.cluster, "n2")
    store.cluster.apart("n3")
    result = store.dynamo("aside", "restore", "n2")
    assert (result.exit_code, store.get("k").body) == (0, LARGE)
    assert restore.KEPT_FOR_OWNERS in result.output
    assert list_severities(store) == ["warn"]
    store.cluster.heal()
    store.cluster.until(store.cluster.whole, "n3 is back")
    assert (run_restore(store), list_severities(store)) == ((1, 0, 0), [])
