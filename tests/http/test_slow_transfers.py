"""A transfer that progresses is not cut off for memory, and does not starve others."""

import errno
import hashlib
import os
from pathlib import Path
from random import Random

import pytest

from dynamo.http.client_progress import PAUSE_S_MAX
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, site
from dynamo.http.spool import Spool
from dynamo.rest.forms.multipart import MultipartFormReader
from dynamo.runtime.memory_budget import WAIT_TIMEOUT_S, MemoryBudget
from dynamo.runtime.worker_threads import run_inline
from tests.support.http import Client, Clock, request_bytes

MIB = 1 << 20
CONTENT = Random(0).randbytes(MIB + 300_001)
DIGEST = hashlib.md5(CONTENT).digest()
FORM = b'--B\r\nContent-Disposition: form-data; name="f"\r\n\r\n%b\r\n--B--\r\n' % CONTENT
UPLOADS = {"plain": request_bytes("PUT", "/", CONTENT), "form": request_bytes("POST", "/", FORM)}
STEP_BYTES = 50_001


class Port:
    """A port with memory for two chunks, which answers an upload with its digest."""

    app = ApiRoutes()

    def __init__(self, folder: Path) -> None:
        self.clock = Clock()
        self.budget = MemoryBudget(self.clock, 4 * MIB)
        self.site = site(
            self.app,
            reactor=self.clock,
            wall_clock=lambda: 0.0,
            body_limit=1 << 30,
            budget=self.budget,
            spool=Spool(folder, run_inline, os.urandom),
        )

    @app.route("/", methods=["PUT", "POST"])
    async def upload(self, request: Request) -> HttpResponse:
        body = request.body
        if request.method == b"POST":
            body = await anext(MultipartFormReader(body, "B").parts())
        digest = hashlib.md5()
        while piece := await body.read(MIB):
            digest.update(piece)
        return HttpResponse(200, [], digest.digest())

    @app.route("/", methods=["GET"])
    async def download(self, request: Request) -> None:
        request.begin(200, [(b"Content-Length", b"8")])
        for _ in range(8):
            (await self.budget.take(MIB)).free()
            request.channel.pauseProducing()
            await request.send(b"x")

    def wait(self, seconds: float) -> None:
        self.clock.pump([0.25] * int(4 * seconds))

    def send_slowly(self, clients: list[Client], data: bytes, step_bytes: int = STEP_BYTES) -> None:
        for offset in range(0, len(data), step_bytes):
            for client in clients:
                client.send(data[offset : offset + step_bytes])
            self.wait(1)


@pytest.mark.parametrize("kind", UPLOADS)
def test_slow_uploads_finish_and_leave_their_memory_to_others(tmp_path, kind):
    port = Port(tmp_path)
    clients = [Client(port.site) for _ in range(12)]
    port.send_slowly(clients, UPLOADS[kind][: MIB // 2])
    reader = Client(port.site)
    reader.send(request_bytes("GET", "/"))
    port.send_slowly(clients, UPLOADS[kind][MIB // 2 : MIB // 2 + 2 * STEP_BYTES])
    assert reader.wire.value().endswith(b"x")
    reader.vanish()
    port.send_slowly(clients, UPLOADS[kind][MIB // 2 + 2 * STEP_BYTES :])
    assert [client.responses()[0].body for client in clients] == [DIGEST] * 12
    assert port.budget.used == 0


def test_too_many_uploads_are_refused_at_once_and_the_others_finish(tmp_path):
    port = Port(tmp_path)
    admitted = []
    for _ in range(40):
        client = Client(port.site)
        client.send(UPLOADS["plain"][:STEP_BYTES])
        if not client.responses():
            admitted.append(client)
        port.clock.advance(0.04)
    assert 16 <= len(admitted) <= 24
    port.send_slowly(admitted, UPLOADS["plain"][STEP_BYTES:])
    assert {client.responses()[0].body for client in admitted} == {DIGEST}


@pytest.mark.parametrize("kind", UPLOADS)
def test_spooled_uploads_continue_in_memory_when_the_disk_fills(tmp_path, monkeypatch, kind):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    port = Port(tmp_path)
    clients = [Client(port.site) for _ in range(6)]
    port.send_slowly(clients, UPLOADS[kind][: MIB // 2])
    monkeypatch.setattr(os, "pwrite", refuse)
    port.send_slowly(clients, UPLOADS[kind][MIB // 2 :])
    assert [client.responses()[0].body for client in clients] == [DIGEST] * 6


@pytest.mark.parametrize(("bytes_per_s", "statuses"), [(1500, [503]), (5000, [])])
def test_a_trickle_counts_as_a_stall(tmp_path, bytes_per_s, statuses):
    port = Port(tmp_path)
    client = Client(port.site)
    client.send(UPLOADS["plain"][:STEP_BYTES])
    port.budget.hold(4 * MIB)
    port.send_slowly([client], bytes(30 * bytes_per_s), bytes_per_s)
    assert [response.status for response in client.responses()] == statuses


def test_a_reader_may_pause_longer_each_time_but_not_stall(tmp_path):
    port = Port(tmp_path)
    client = Client(port.site)
    client.send(request_bytes("GET", "/"))
    for pause_s in (2, 4, 8, 14):
        with port.budget.hold(5 * MIB):
            port.wait(pause_s)
        assert not client.wire.aborted
        client.channel.resumeProducing()
    with port.budget.hold(5 * MIB):
        port.wait(PAUSE_S_MAX + 1)
    assert client.wire.aborted


def test_a_running_download_waits_longer_for_memory_than_a_new_one(tmp_path):
    port = Port(tmp_path)
    client = Client(port.site)
    client.send(request_bytes("GET", "/"))
    with port.budget.hold(3 * MIB):
        client.channel.resumeProducing()
        port.wait(2 * WAIT_TIMEOUT_S)
    assert client.wire.value().endswith(b"xx")
