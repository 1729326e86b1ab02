"""Uploads in parts by `dynamo cp` and `Client.put`, to a node in memory with a small limit."""

import io
import json
import os
from functools import cache
from math import ceil
from pathlib import Path
from random import Random

import pytest
from blake3 import blake3

from dynamo.cli.support.session import Session
from dynamo.client import Client, ConditionFailed, Failure, multipart, upload
from dynamo.client.node_client import BLOCK_BYTES
from dynamo.client.paths import StoredPath
from dynamo.client.upload_limits import GROWN_PART_BYTES, MIB, UploadLimits
from dynamo.client.upload_source import FileSource
from dynamo.kernel.coordinator.bodies.uploads import LARGE_BODY_BYTES, LARGE_CHUNK_BYTES
from dynamo.kernel.model.size_limits import CHUNKS_MAX
from tests.cli.conftest import _own_environment, store
from tests.cli.test_mv_and_du import dynamo
from tests.client.test_library import client
from tests.support.s3 import S3Cluster
from tests.support.scripted_node import Reply, ScriptedNode, Seen, problem

__all__ = ["_own_environment", "client", "store"]

LIMIT = 6 * MIB
PARTS = "/v1/buckets/photos/parts/f"
FULL = problem(507, "bucket_full", "The bucket is full.")


@cache
def content() -> bytes:
    return Random(0).randbytes(2 * LIMIT + 7)


@pytest.fixture
def node(store: ScriptedNode) -> ScriptedNode:
    store.real = S3Cluster(1, limits={"max_object_bytes": LIMIT})
    store.fill({})
    return store


def sent_parts(node: ScriptedNode) -> list[int]:
    return sorted(int(seen.query["part"]) for seen in node.requests("PUT", PARTS))


def list_uploads(node: ScriptedNode) -> list[dict]:
    return [*map(json.loads, dynamo(node, "uploads ls photos --json").stdout.splitlines())]


def fail_part_once(node: ScriptedNode, number: int, reply: Reply) -> None:
    answer = node.answer
    replies = {str(number): reply}

    def answer_or_fail(seen: Seen) -> Reply:
        return replies.pop(seen.query.get("part"), None) or answer(seen)

    node.answer = answer_or_fail


@pytest.mark.long
@pytest.mark.parametrize("source", ["dump", "-"])
@pytest.mark.parametrize("buffer_bytes", [MIB, upload.BUFFER_BYTES])
@pytest.mark.parametrize(("size", "suffix"), [(LIMIT, ""), (LIMIT + 1, "-2"), (2 * LIMIT, "-2")])
def test_only_content_above_the_limit_has_parts(
    node, monkeypatch, source, buffer_bytes, size, suffix
):
    monkeypatch.setattr(upload, "BUFFER_BYTES", buffer_bytes)
    data = content()[:size]
    Path("dump").write_bytes(data)
    stored = json.loads(dynamo(node, f"cp {source} photos/f --json", data=data).stdout)
    assert stored["etag"].endswith(suffix or blake3(data).hexdigest())
    assert node.files() == {"f": data}
    assert list_uploads(node) == []


def test_a_small_file_takes_one_request(store, client: Client) -> None:
    client.put("photos", "f", b"abc")
    client.put("photos", "f", [b"abc"], part_size=5 * MIB)
    assert [seen.method for seen in store.requests()] == ["PUT", "PUT"]


@pytest.mark.parametrize("are_limits_hidden", [False, True])
def test_a_file_that_is_too_large_is_not_read(node, monkeypatch, are_limits_hidden: bool) -> None:
    if are_limits_hidden:
        node.prepare("GET /v1/limits", problem(403, "access_denied", "No."))
    monkeypatch.delattr(FileSource, "read_all")
    Path("image").touch()
    os.truncate("image", 500 * 10**9)
    assert "that this cluster accepts. Split it." in dynamo(node, "cp image photos/", 1).stderr


@pytest.mark.long
def test_put_repeats_only_the_failed_part(node, client: Client) -> None:
    fail_part_once(node, 2, Reply(200, b"....", breaks_after=1))
    progress: list[int] = []
    client.put("photos", "f", [content()], metadata={"a": "b"}, progress=progress.append, w=1)
    assert sent_parts(node) == [1, 2, 3]
    assert progress[-1] == max(progress) == len(content())
    client.set_tags("photos", "f", {"c": "d"})
    client.update("photos", "f", lambda old: old + b"!", r=1)
    file = client.get("photos", "f")
    assert (file.data, file.metadata) == (content() + b"!", {"a": "b"})
    assert client.tags("photos", "f") == {"c": "d"}


@pytest.mark.long
def test_cp_says_that_another_run_may_have_taken_its_upload(node) -> None:
    node.prepare(f"POST {PARTS}", problem(400, "invalid_part", "Part 2 was not uploaded."))
    assert "runs twice" in dynamo(node, "cp - photos/f --part-size 5MiB", 2, content()).stderr


@pytest.mark.long
def test_a_pipe_does_not_resume_the_upload_of_one_that_still_runs(node, monkeypatch) -> None:
    monkeypatch.setattr(multipart, "CONCURRENT_PARTS", 1)
    target = multipart.UploadTarget(StoredPath("photos", "f"))
    other_contents = [content()[:LIMIT] + b"other"]

    def send(data: bytes) -> None:
        uploader = upload.Uploader(client, 5 * MIB, resumes=True)
        uploader.upload_stream(io.BytesIO(data), target, overtake)

    def overtake(sent_bytes: int) -> None:
        if sent_bytes > LIMIT and other_contents:
            send(other_contents.pop())

    session = Session()
    session.node = node.url
    client = session.client()
    send(content())
    assert (node.files(), list_uploads(node)) == ({"f": content()}, [])


@pytest.mark.long
def test_a_replaced_part_is_not_a_stored_file(node, client: Client) -> None:
    node.prepare(f"PUT {PARTS}", problem(409, "replaced", "It was stored and replaced."))
    with pytest.raises(Failure, match="Another client"):
        client.put("photos", "f", content())


@pytest.mark.long
def test_a_failed_condition_leaves_no_parts(node, client: Client) -> None:
    dynamo(node, "bucket set photos --conflicts latest --quorum strict --yes")
    client.put("photos", "f", b"first")
    with pytest.raises(ConditionFailed):
        client.put("photos", "f", content()[:LIMIT], part_size=5 * MIB, if_absent=True)
    assert sent_parts(node) == [1, 2]
    assert (node.files(), list_uploads(node)) == ({"f": b"first"}, [])


@pytest.mark.long
@pytest.mark.parametrize("source", ["dump", "-"])
def test_a_second_cp_sends_only_missing_and_changed_parts(node, monkeypatch, source: str) -> None:
    monkeypatch.setattr(multipart, "CONCURRENT_PARTS", 1)
    line = f"cp {source} photos/f --part-size 5MiB"
    Path("dump").write_bytes(content())
    fail_part_once(node, 3, FULL)
    assert "Repeat the command to resume" in dynamo(node, line, 1, content()).stderr
    assert [entry["size"] for entry in list_uploads(node)] == [10 * MIB]
    changed = content()[:LIMIT] + b"changed" + content()[LIMIT + 7 :]
    Path("dump").write_bytes(changed)
    node.seen.clear()
    assert "Resuming photos/f" in dynamo(node, line, data=changed).stderr
    assert sent_parts(node) == [2, 3]
    assert (node.files(), list_uploads(node)) == ({"f": changed}, [])


@pytest.mark.long
@pytest.mark.parametrize("new_size", [LIMIT + MIB, 3 * LIMIT])
def test_a_file_that_changes_is_not_stored(
    node, client: Client, monkeypatch, new_size: int
) -> None:
    monkeypatch.setattr(multipart, "CONCURRENT_PARTS", 1)
    Path("dump").write_bytes(content())

    def rewrite(sent_bytes: int) -> None:
        if sent_bytes == LIMIT:
            Path("dump").write_bytes(bytes(new_size))

    with open("dump", "rb") as file, pytest.raises(Failure, match="The file changed"):
        client.put("photos", "f", file, progress=rewrite)
    assert (node.files(), list_uploads(node)) == ({}, [])


@pytest.mark.long
def test_reading_waits_for_the_parts_in_memory(node, client: Client, monkeypatch) -> None:
    monkeypatch.setattr(multipart, "MEMORY_BYTES_MAX", LIMIT)
    file = io.BytesIO(content())
    leads: list[int] = []
    client.put("photos", "f", file, progress=lambda sent: leads.append(file.tell() - sent))
    assert max(leads) <= LIMIT + BLOCK_BYTES  # One more block shows whether a part follows.


@pytest.mark.long
def test_a_large_copy_needs_neither_the_route_nor_a_list_of_parts(node, client: Client) -> None:
    client.put("photos", "a", content(), content_type="a/b")
    for request in ("POST /v1/buckets/photos/copy/f", f"GET {PARTS}"):
        node.prepare(request, problem(403, "access_denied", "No."))
    dynamo(node, "cp photos/a photos/f")
    [copy] = client.get("photos", "f").siblings
    assert (copy.data, copy.content_type) == (content(), "a/b")


def test_only_the_selected_uploads_are_removed(store, client: Client) -> None:
    ids = [
        client.request("POST", f"/v1/buckets/photos/uploads/{key}").json()["upload"]
        for key in ("a", "a/b", "ab", "ab")
    ]
    dynamo(store, "uploads rm photos", 2)
    dynamo(store, "uploads rm photos --id= --yes", 3)
    dynamo(store, "uploads rm photos --older-than 36500d --yes")
    assert len(list_uploads(store)) == 4
    dynamo(store, "uploads rm photos/a --yes")
    dynamo(store, f"uploads rm photos --id {ids[2]} --yes")
    assert [entry["upload"] for entry in list_uploads(store)] == ids[3:]


@pytest.mark.parametrize(
    ("request_mib", "file_mib"), [(5120, 1_525_879), (5120, 400_000), (16, 160_000)]
)
@pytest.mark.parametrize("preferred_bytes", [5 * MIB, 8_000_000, 16 * MIB])
def test_the_parts_reach_the_largest_file(request_mib, file_mib, preferred_bytes) -> None:
    limits = UploadLimits(request_mib * MIB, file_mib * MIB, max_parts=10_000)
    offset = 0
    chunks = 0
    for number in range(1, limits.max_parts + 1):
        size = limits.fit_stream_part_size(preferred_bytes, number, offset)
        assert size % MIB == 0
        assert size <= min(GROWN_PART_BYTES, limits.max_request_bytes)
        stored_bytes = max(min(size, limits.max_file_bytes - offset), 0)
        chunks += ceil(stored_bytes / (LARGE_CHUNK_BYTES if size >= LARGE_BODY_BYTES else MIB))
        offset += size
    assert offset >= limits.max_file_bytes
    assert chunks < CHUNKS_MAX
    assert limits.fit_part_size(preferred_bytes, offset) * limits.max_parts >= offset
