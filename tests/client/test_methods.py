"""Ranges, metadata, listings, versions and copies of the Python client, on a node in memory."""

import gzip
import hashlib

import pytest

from dynamo.client import (
    Client,
    CommonPrefix,
    ConditionFailed,
    Conflict,
    Failure,
    FileInfo,
    NotFound,
)
from tests.cli.conftest import _own_environment, store
from tests.cli.test_cp import PROXY_REFUSAL
from tests.cli.test_mv_and_du import make_versioned_bucket
from tests.client.test_library import FILE, client, write_siblings
from tests.support.scripted_node import Reply, problem

__all__ = ["_own_environment", "client", "store"]


def test_stat_describes_what_put_has_stored(client) -> None:
    metadata = {"user_id": "voilà", "a.b": "Å☃Å"}
    stored = client.put("photos", "f", b"abc", content_type="text/csv", metadata=metadata)
    found = client.stat("photos", "f")
    assert (found.version, found.etag, found.size) == (stored.version, stored.etag, 3)
    assert (found.content_type, found.metadata) == ("text/csv", metadata)
    assert client.get("photos", "f").metadata == metadata
    for bucket, code in (("photos", "no_such_file"), ("other", "no_such_bucket")):
        with pytest.raises(NotFound) as missing:
            client.stat(bucket, "g")
        assert missing.value.code == code
    write_siblings(client, "g", b"old", b"newest")
    found = client.stat("photos", "g")
    assert (found.size, found.sibling_count) == (6, 2)
    with pytest.raises(Conflict):
        client.get("photos", "g", length=1)


def test_ranges(client) -> None:
    client.put("photos", "f", iter([b"01", b"", b"2345"]))
    for offset, length, part in ((0, 1, b"0"), (4, None, b"45"), (3, 99, b"345"), (-1, None, b"5")):
        assert client.get("photos", "f", offset=offset, length=length).data == part
    client.put("photos", "g", client.stream("photos", "f", offset=1, length=2))
    assert client.get("photos", "g").data == b"12"
    with pytest.raises(Failure) as raised:
        client.get("photos", "f", offset=6)
    assert raised.value.code == "unsatisfiable_range"


def test_a_range_resumes_where_it_broke(client, store) -> None:
    first = Reply(206, b"2345", {"ETag": '"e"', "Content-Range": "bytes 2-5/9"}, breaks_after=1)
    store.prepare(f"GET {FILE}", first, Reply(206, b"345", {"Content-Range": "bytes 3-5/9"}))
    assert client.get("photos", "f", offset=2, length=4).data == b"2345"
    assert store.seen[-1].headers["range"] == "bytes=3-5"


def test_a_delimiter_groups_keys_in_order(client, store) -> None:
    store.fill(dict.fromkeys(["a/1", "a/2", "b", "c/1"], b""))
    found = [(type(each), each.key) for each in client.list("photos", delimiter="/")]
    assert found == [(CommonPrefix, "a/"), (FileInfo, "b"), (CommonPrefix, "c/")]
    assert client.presign("photos", "f").endswith(f"{FILE}?X-Amz-Signature=none")


def test_each_call_takes_a_quorum(client) -> None:
    for call in (
        lambda: client.get("photos", "f", r=2),
        lambda: client.stat("photos", "f", r=2),
        lambda: list(client.stream("photos", "f", r=2)),
        lambda: list(client.list("photos", r=2)),
        lambda: client.put("photos", "f", b"", w=2),
        lambda: client.delete("photos", "f", w=2),
        lambda: client.update("photos", "f", lambda old: b"", w=2),
    ):
        with pytest.raises(Failure) as raised:
            call()
        assert raised.value.code == "quorum_not_met"


def test_invalid_arguments_send_nothing(client, store) -> None:
    for call in (
        lambda: Client([]),
        lambda: client.request("GET", "v1/buckets"),
        lambda: client.get("photos", "f", length=0),
        lambda: client.put("photos", "f", b"", metadata={"a b": ""}),
        lambda: client.put("photos", "f", b"", metadata={"a": "b\r\nc: d"}),
        lambda: client.put("photos", "f", b"", metadata={str(n): "" for n in range(65)}),
    ):
        with pytest.raises(Failure) as raised:
            call()
        assert raised.value.exit_code == 2
    assert store.seen == []


def test_an_update_keeps_headers_tags_and_encryption(client, store) -> None:
    store.fill({})
    kept = {
        "x-amz-meta-a": "b",
        "content-encoding": "gzip",
        "x-amz-server-side-encryption": "AES256",
    }
    packed = gzip.compress(b"x")
    assert (
        store.real.ask("PUT", "/photos/f", packed, {**kept, "x-amz-tagging": "t=1"}).status == 200
    )
    client.update("photos", "f", lambda old: old * 2)
    found = store.real.ask("GET", "/photos/f")
    assert (found.body, {name: found.headers.get(name) for name in kept}) == (packed * 2, kept)
    assert client.request("GET", "/v1/buckets/photos/tags/f").json()["tags"] == {"t": "1"}


def test_an_update_drops_the_metadata_that_describes_the_old_content(client) -> None:
    names = ["mtime", "md5chksum", "file-mtime", "src_last_modified_millis"]
    names += ["mm-source-mtime", "s3b-last-modified", "cb-modifiedtime"]
    derived = dict.fromkeys(names, "1")
    md5 = hashlib.md5(b"old").hexdigest()
    derived |= {"integrity": f"sha256:{hashlib.sha256(b'old').hexdigest()}", "file_size": "3"}
    own = {"mode": "33188", "modified-by": "ann", "git-sha1": "0" * 40, "size": "XL", "btime": "1"}
    derived |= {"content-md5": "FJYD5sA1FjYqjaI/Yk25RQ==", "tag": f'"{md5.upper()}"'}
    own |= {"hash": "murmur3", "digest": "weekly", "checksum": "none", "user-modified": "true"}
    own |= {"source-etag": "0" * 32, "record-size": "3", "origin": f"https://a/{md5}"}
    own |= dict.fromkeys(["ctime", "source-last-modified", "schema-modified-at"], "1700000000")
    own |= {"goog-reserved-file-mtime": "unknown"}
    lists = dict.fromkeys(["s3cmd-attrs", "mc-attrs"], "atime:1/gid:2/md5:ab/mode:420/mtime:1#2")
    client.put("photos", "f", b"old", metadata=derived | own | lists)
    client.update("photos", "f", lambda old: old)
    assert client.stat("photos", "f").metadata == derived | own | lists
    client.update("photos", "f", lambda old: b"newer")
    assert client.stat("photos", "f").metadata == own | dict.fromkeys(lists, "gid:2/mode:420")


def test_an_update_that_decompresses_a_file_drops_its_encoding(client) -> None:
    client.request("PUT", FILE, gzip.compress(b"x"), {"Content-Encoding": "gzip"})
    client.update("photos", "f", gzip.decompress)
    assert "Content-Encoding" not in client.request("GET", FILE).headers


def test_a_listing_has_a_page_size(client, store) -> None:
    store.fill(dict.fromkeys("abc", b""))
    assert [entry.key for entry in client.list("photos", page_size=2)] == ["a", "b", "c"]
    assert [request.query["limit"] for request in store.requests("GET")] == ["2", "2"]
    with pytest.raises(Failure, match="limit"):
        next(client.list("photos", page_size=0))


def test_a_version_keeps_the_id_of_its_put(client, store) -> None:
    make_versioned_bucket(store)
    first = client.put("docs", "f", b"signed").version
    assert client.stat("docs", "f").version == first
    second = client.put("docs", "f", b"edited").version
    client.delete("docs", "f")
    marker, *older = client.versions("docs", "f")
    assert (marker.is_latest, marker.is_delete_marker, marker.size) == (True, True, None)
    assert [entry.version for entry in older] == [second, first]
    assert list(client.list_versions("docs")) == [marker, *older]
    assert b"".join(client.stream("docs", "f", version=first)) == b"signed"
    client.copy("docs", "f", "photos", "g", version=first)
    assert store.files() == {"g": b"signed"}
    for version in (second, marker.version):
        client.delete_version("docs", "f", version)
    assert client.get("docs", "f").data == b"signed"


def test_a_copy_has_the_metadata_and_tags_of_its_source(client) -> None:
    stored = client.put("photos", "f", b"abc", metadata={"by": "Åsa"})
    client.set_tags("photos", "f", {"état": "a b"})
    assert client.copy("photos", "f", "photos", "g").etag == stored.etag
    assert client.get("photos", "g").metadata == {"by": "Åsa"}
    assert client.tags("photos", "g") == {"état": "a b"}
    client.copy("photos", "f", "photos", "g", tags=False)
    assert client.tags("photos", "g") == {}


def test_the_errors_of_a_copy_have_their_classes(client, store) -> None:
    make_versioned_bucket(store)
    client.put("docs", "f", b"1")
    write_siblings(client, "both", b"a", b"b")
    with pytest.raises(NotFound):
        client.copy("photos", "absent", "docs", "g")
    with pytest.raises(Conflict):
        client.copy("photos", "both", "docs", "g")
    client.copy("docs", "f", "docs", "g", if_absent=True)
    with pytest.raises(ConditionFailed):
        client.copy("docs", "f", "docs", "g", if_absent=True)


def test_a_relayed_copy_does_not_drop_tags(client, store) -> None:
    store.prepare("POST /v1/buckets/photos/copy/g", PROXY_REFUSAL)
    client.put("photos", "f", b"abc")
    client.copy("photos", "f", "photos", "g")
    assert client.get("photos", "g").data == b"abc"
    client.set_tags("photos", "f", {"a": "b"})
    with pytest.raises(Failure, match="status 405"):
        client.copy("photos", "f", "photos", "g")


def test_an_error_after_keepalive_spaces_counts_as_one(client, store) -> None:
    errors = problem(503, "overloaded", "Later."), problem(412, "precondition_failed", "No.")
    store.prepare(
        "POST /v1/buckets/photos/copy/g", *(Reply(202, b"  " + error.data()) for error in errors)
    )
    with pytest.raises(ConditionFailed):
        client.copy("photos", "f", "photos", "g")
    first, second = store.requests("POST")
    assert first.headers["idempotency-key"] == second.headers["idempotency-key"]
