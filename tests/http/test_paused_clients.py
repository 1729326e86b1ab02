"""Clients that pause in the middle of a large file cost little memory, and can go on."""

import errno
import hashlib
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from dynamo.config import build
from dynamo.http.channel import STREAM_BYTES
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, site
from dynamo.http.spool import Spool
from dynamo.kernel.coordinator.bodies.downloads import PIECE_BYTES
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.node import makeNode
from dynamo.runtime.byte_source import LARGE_READ
from dynamo.runtime.memory_budget import STALL_S, WATCHED_MIN, MemoryBudget
from dynamo.runtime.worker_threads import run_inline
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import now
from tests.support.http import Client, Clock, request_bytes

MANY = WATCHED_MIN + 2
SENT = 700_000
"""Bytes of its request after which an uploader pauses."""


class Uploads:
    """A port that answers with the digest of each body, and clients that have begun to send."""

    app = ApiRoutes()

    def __init__(self, folder: Path, in_thread=run_inline) -> None:
        self.clock, self.folder = Clock(), folder
        self.budget = MemoryBudget(self.clock)
        port = site(
            self.app,
            reactor=self.clock,
            wall_clock=lambda: 0.0,
            body_limit=1 << 30,
            budget=self.budget,
            spool=Spool(folder, in_thread, os.urandom),
        )
        self.bodies = [b"secret %d " % number * 150_000 for number in range(MANY)]
        self.clients = [Client(port) for _ in self.bodies]
        self.send(0, SENT)

    @app.route("/", methods=["PUT"])
    async def take(self, request: Request) -> HttpResponse:
        digest = hashlib.md5()
        while piece := await request.body.read(CHUNK_BYTES):
            digest.update(piece)
        return HttpResponse(200, [], digest.digest())

    def send(self, start: int, stop: int | None = None) -> None:
        for client, body in zip(self.clients, self.bodies, strict=True):
            client.send(request_bytes("PUT", "/", body)[start:stop])

    def pause(self) -> None:
        for _ in range(3):
            self.clock.advance(STALL_S)

    def require_intact(self) -> None:
        answers = [answer.body for client in self.clients for answer in client.responses()]
        assert answers == [hashlib.md5(body).digest() for body in self.bodies]
        assert (self.budget.used, self.spooled()) == (0, None)

    def spooled(self) -> bytes | None:
        """Return the end of the spool's file, None if there is none."""
        for link in Path("/proc/self/fd").iterdir():
            if link.exists() and str(link.readlink()).startswith(str(self.folder)):
                with link.open("rb") as file:
                    file.seek(max(0, link.stat().st_size - CHUNK_BYTES))
                    return file.read()
        return None


on_linux = pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="looks into /proc")


@on_linux
@pytest.mark.parametrize("step", [10, 100_000, 600_000])
def test_paused_uploads_wait_on_the_disk(tmp_path: Path, step: int) -> None:
    uploads = Uploads(tmp_path)
    for start in (SENT, SENT + step):
        uploads.pause()
        assert uploads.budget.used == MANY * STREAM_BYTES
        assert b"secret" not in uploads.spooled()
        uploads.send(start, start + step)
    uploads.send(SENT + 2 * step)
    uploads.require_intact()


@on_linux
def test_uploads_that_continue_slowly_stay_in_memory(tmp_path: Path) -> None:
    uploads = Uploads(tmp_path)
    for at in range(SENT, SENT + 5):
        uploads.send(at, at + 1)
        uploads.clock.advance(STALL_S)
        assert uploads.spooled() is None


@on_linux
@pytest.mark.parametrize("has_left", [False, True])
def test_an_upload_can_end_while_its_bytes_are_written(tmp_path: Path, has_left: bool) -> None:
    waiting = []

    def later(call):
        waiting.append(Deferred().addCallback(lambda _: call()))
        return waiting[-1]

    uploads = Uploads(tmp_path, later)
    uploads.pause()
    for _ in uploads.clients:  # Each of them opens a file first.
        waiting.pop(0).callback(None)
    if has_left:
        for client in uploads.clients:
            client.vanish()
    else:
        uploads.send(SENT)
    assert uploads.spooled() is not None, "the threads still use the file"
    while waiting:
        waiting.pop(0).callback(None)
    assert (uploads.budget.used, uploads.spooled()) == (0, None)
    if not has_left:
        uploads.require_intact()


@on_linux
def test_paused_uploads_stay_in_memory_if_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", refuse)
    uploads = Uploads(tmp_path)
    uploads.pause()
    uploads.send(SENT)
    uploads.require_intact()


def test_corrupted_spool_data_is_not_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    uploads = Uploads(tmp_path)
    uploads.pause()
    monkeypatch.setattr(os, "pread", lambda file, size, at: bytes(size))
    uploads.send(SENT)
    assert [each.status for client in uploads.clients for each in client.responses()] == [
        503
    ] * MANY


def test_a_real_node_has_a_spool_with_space_for_a_chunk(tmp_path: Path) -> None:
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    config = build({"listen": listen, "node": {"data_dir": str(tmp_path)}})
    node = makeNode(config, reactor=Clock(), rng=Random(0), wall_clock=float)
    assert node.env.spool is not None
    assert CHUNK_BYTES == LARGE_READ


def test_the_spool_leaves_the_space_that_deletes_need(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    config = build({"listen": listen, "node": {"data_dir": str(tmp_path)}})
    spool = makeNode(config, reactor=Clock(), rng=Random(0), wall_clock=float).env.spool
    disk = SimpleNamespace(f_frsize=1, f_bavail=RESERVE_BYTES)
    monkeypatch.setattr(os, "fstatvfs", lambda file: disk)
    assert now(Deferred.fromCoroutine(spool.put([b"part"]))) is None
    disk.f_bavail += LARGE_READ
    slot = now(Deferred.fromCoroutine(spool.put([b"part"])))
    assert spool.file_bytes == len(b"part"), "the file has no hole"
    spool.free(slot)


@pytest.mark.parametrize("chunks", [1, 3])
def test_paused_downloads_release_chunks_and_survive_a_delete(chunks: int) -> None:
    cluster, body = TestCluster(3), body_of(chunks * CHUNK_BYTES)
    cluster.put("n1", "k", body)
    coordinator, found = cluster.nodes["n1"].coordinator, cluster.get("n1", "k")
    version = found.record.siblings()[0]
    streams = [coordinator.stream(found, version, 0, version.size) for _ in range(MANY)]

    async def read(stream, most: int) -> bytes:
        return b"".join([await anext(stream, b"") for _ in range(most)])

    for stream in streams:
        assert cluster.run(read(stream, 1)) == body[:PIECE_BYTES]
    assert coordinator.bodies.budget.used >= MANY * CHUNK_BYTES
    cluster.pass_time(4 * STALL_S)
    assert coordinator.bodies.budget.used <= 2 * CHUNK_BYTES, "the last one is too few to matter"
    cluster.delete("n2", "k")
    cluster.pass_time(1)
    for stream in streams:
        assert cluster.run(read(stream, 100)) == body[PIECE_BYTES:]
