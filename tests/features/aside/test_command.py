"""Tests of `dynamo aside` and its routes. The command asks n1 about the files of n2."""

import json
from functools import partial

import pytest

from dynamo.features.aside import service
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.receipts import FragmentReceipt
from dynamo.kernel.repair.stale_purges import StalePurgeGuard
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.record_rows import mark_erasure_coded
from tests.features.aside.conftest import ENCRYPTED, LARGE
from tests.support.cluster import API_PORT, body_of
from tests.support.s3 import BUCKET, MIB, customer_key
from tests.support.set_aside import set_all_aside
from tests.support.sites import VERSIONING


def test_every_kind_of_file_is_exported_after_its_bucket_is_purged(store, tmp_path) -> None:
    plain = {"empty": b"", "inline": body_of(5000), "ä/large": LARGE}
    for key, body in plain.items():
        store.put(key, body)
    store.put("sealed", b"secret", **ENCRYPTED)
    upload = store.begin("parts", **ENCRYPTED)
    parts = {1: body_of(5 * MIB), 2: b"end"}
    assert upload.complete({n: upload.put(n, body) for n, body in parts.items()}).status == 200
    store.ask("PUT", f"/{BUCKET}?versioning", VERSIONING)
    store.put("versioned", b"old")
    store.put("versioned", b"new")
    store.ask("DELETE", f"/{BUCKET}/versioned")
    store.api("PUT", "/v1/buckets/both", b'{"conflicts": "siblings"}')
    path = "/v1/buckets/both/objects/key"
    context = store.ask("GET", path, port=API_PORT).headers["x-dynamo-context"]
    for body in (b"one", b"two"):
        store.ask("PUT", path, body, {"X-Dynamo-Context": context}, port=API_PORT)
    set_all_aside(store.cluster, "n2")
    assert store.api("DELETE", f"/v1/buckets/{BUCKET}?purge=true")[0] < 300
    store.cluster.pass_time(10)

    result, index = store.export(tmp_path / "out")
    assert result.exit_code == 0, result.output
    expected = [*plain.items(), ("sealed", b"secret"), ("parts", b"".join(parts.values()))]
    expected += [("versioned", b"old"), ("versioned", b"new"), ("key", b"one"), ("key", b"two")]
    assert sorted((file["key"], file["content"]) for file in index) == sorted(expected)
    assert (tmp_path / "out/files" / BUCKET / "ä/large").read_bytes() == LARGE
    assert (tmp_path / "out/files" / BUCKET / "versioned").read_bytes() == b"new"


def test_no_name_escapes_the_folder_or_replaces_another_file(store, tmp_path) -> None:
    keys = ["../../../out", "/root", "a", "a/b", "folder/", "k" * 400]
    for key in keys:
        store.put(key, key.encode())
    set_all_aside(store.cluster, "n2")
    folder = tmp_path / "outer" / "export"
    result, index = store.export(folder)
    assert result.exit_code == 0, result.output
    assert {file["key"]: file["content"].decode() for file in index} == {key: key for key in keys}
    assert list(folder.parent.iterdir()) == [folder]
    assert store.dynamo("aside", "export", "n2", str(folder)).exit_code == 2
    assert len(store.export(tmp_path / "some", "--prefix", f"{BUCKET}/a")[1]) == 2


def test_files_that_cannot_be_exported_are_named(store, tmp_path) -> None:
    store.put("customer", b"x", **customer_key(1))
    store.put("intact", b"x")
    store.put("lost", LARGE)
    store.put("rotten", b"x")
    set_all_aside(store.cluster, "n2")
    node = store.cluster.nodes["n2"]
    node.drive.chunks.popitem()
    rows = node.engine.tables["aside"]
    rows.set(next(row for row in rows.keys if b"rotten" in row), b"bit rot")
    result, index = store.export(tmp_path / "out")
    assert result.exit_code == 1
    assert [file["key"] for file in index if not file["fault"]] == ["intact"]
    for text in ("customer. It is encrypted", "lost. A part of it", "rotten. Its record"):
        assert f"Not exported: {BUCKET}/{text}" in result.stderr
    assert [path.name for path in (tmp_path / "out/files" / BUCKET).iterdir()] == ["intact"]


@pytest.mark.parametrize("is_purged", [False, True])
def test_an_erasure_coded_file_without_fragments_is_named(store, tmp_path, is_purged) -> None:
    store.put("coded", LARGE)
    store.cluster.pass_time(1)
    records = store.cluster.nodes["n2"].records
    bucket_id = records.buckets.get(BUCKET).bucket_id
    (version,) = records.read(bucket_id, b"coded").versions
    receipt = FragmentReceipt({(bucket_id, b"coded", content_id(version.chunks))})
    encode = partial(
        mark_erasure_coded,
        bucket_id=bucket_id,
        key=b"coded",
        version_ids=[version.id],
        receipt=receipt,
    )
    store.cluster.wait(records.submit(encode, frees_space=True))
    set_all_aside(store.cluster, "n2")
    if is_purged:
        store.api("DELETE", f"/v1/buckets/{BUCKET}?purge=true")
    result, _ = store.export(tmp_path / "out")
    assert result.exit_code == 1
    assert "coded. It was erasure-coded" in result.stderr


def test_the_warning_stays_until_the_files_are_discarded(store, monkeypatch) -> None:
    monkeypatch.setattr(set_aside, "DISCARD_BATCH_ROWS", 1)
    monkeypatch.setattr(service, "DISCARD_S", 0)
    store.put("large", LARGE)
    set_all_aside(store.cluster, "n2")
    node = store.cluster.nodes["n2"]
    ((problem, _),) = (p for p in node.self_check.problems() if p[0].code == "files_set_aside")
    assert (problem.severity, problem.stops) == ("warn", False)
    assert [remedy.command.split()[2] for remedy in problem.do] == ["list", "restore", "export"]
    assert problem.says.startswith("n2 has set aside 1 file (1.0 MB)")
    assert f"{BUCKET}/large" in store.dynamo("aside", "list", "n2").stdout

    assert store.dynamo("aside", "discard", "n2").exit_code == 2
    assert node.drive.chunks
    assert store.dynamo("aside", "discard", "n2", "--yes").exit_code == 0
    store.cluster.pass_time(1)
    assert not node.drive.chunks
    assert "files_set_aside" not in [problem.code for problem, _ in node.self_check.problems()]


def test_bad_requests_are_refused(store, tmp_path) -> None:
    store.put("first")
    set_all_aside(store.cluster, "n2")
    stamp = store.api("GET", "/v1/aside?member=n2")[1]["stamp"]
    store.put("second")
    set_all_aside(store.cluster, "n2")
    body = json.dumps({"member": "n2", "stamp": stamp}).encode()
    status, error = store.api("POST", "/v1/aside/discard", body)
    assert (status, error["code"]) == (409, "aside_changed")
    assert store.api("GET", "/v1/aside?member=n2")[1]["count"] == 2
    paths = {"?cursor=x": 400, "?member=n9": 404, "/files/x": 400, "/files/00?member=n2": 404}
    assert {path: store.api("GET", f"/v1/aside{path}")[0] for path in paths} == paths
    for ids in (["x"], ["00"] * 33, "00"):
        assert store.api("POST", "/v1/aside/restore", json.dumps({"ids": ids}).encode())[0] == 400
    assert store.dynamo("aside", "list", "n9").exit_code == 3

    store.cluster.nodes["n2"].kill()
    store.cluster.pass_time(30)
    result, _ = store.export(tmp_path / "out")
    assert result.exit_code == 1
    assert "n2 is down" in result.stderr


def test_the_files_of_a_purged_bucket_enter_a_new_one_only_with_consent(store, monkeypatch) -> None:
    store.put("private", b"text")
    store.cluster.pass_time(1)
    with monkeypatch.context() as patch:
        patch.setattr(StalePurgeGuard, "is_stale", lambda *_: True)
        assert store.api("DELETE", f"/v1/buckets/{BUCKET}?purge=true")[0] < 300
        store.cluster.pass_time(10)
    store.make_bucket()
    result = store.dynamo("aside", "restore", "n2")
    assert (result.exit_code, store.get("private").status) == (2, 404)
    assert "get its permissions" in result.stderr
    assert "belongs to no access key. It is public, because this cluster" in result.stderr
    assert store.dynamo("aside", "restore", "n2", "--yes").exit_code == 0
    assert store.get("private").body == b"text"
