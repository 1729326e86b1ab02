"""Uploads from a source that pauses, fails, or can be read only once."""

from itertools import islice
from queue import Queue
from random import Random
from threading import Event, get_ident

import pytest
from blake3 import blake3

from dynamo.client import Client, Failure, pipe_body, upload
from dynamo.client.node_client import BLOCK_BYTES
from dynamo.client.pipe_body import PipeBody
from tests.cli.conftest import _own_environment, store
from tests.support.processes import ASK_S
from tests.support.scripted_node import FakeTime, Reply

__all__ = ["_own_environment", "store"]

BLOCK = Random(0).randbytes(BLOCK_BYTES)
FILE = "/v1/buckets/photos/objects/f"
LONG_BLOCKS = 2 * pipe_body.REPEATABLE_BYTES // BLOCK_BYTES


@pytest.fixture
def client(store, monkeypatch):
    monkeypatch.setattr(upload, "BUFFER_BYTES", 2)
    with Client(store.url, timing=FakeTime().timing) as client:
        yield client


@pytest.mark.long
def test_the_request_is_never_silent_while_its_source_pauses_for_hours(monkeypatch):
    pieces_per_hour = int(3600 / pipe_body.PIECE_INTERVAL_S)
    monkeypatch.setattr(pipe_body, "PIECE_INTERVAL_S", 0)
    count = pipe_body.RESERVE_BYTES // BLOCK_BYTES + 1
    resumed = Event()

    def read_source():
        yield from [BLOCK] * count
        assert resumed.wait(ASK_S)
        yield b"end"

    def request(begin_attempt):
        body = begin_attempt()
        pieces = list(islice(body, 9 * pieces_per_hour))
        resumed.set()
        return pieces + list(body)

    pieces = PipeBody().send(read_source(), request)
    assert b"".join(pieces) == BLOCK * count + b"end"
    assert sum(len(piece) == pipe_body.PIECE_BYTES for piece in pieces) > pieces_per_hour


def test_the_callers_thread_reads_a_bounded_distance_ahead():
    readers = []

    def read_source():
        for _ in range(LONG_BLOCKS):
            readers.append(get_ident())
            yield BLOCK

    def request(begin_attempt):
        sent_bytes = 0
        for piece in begin_attempt():
            sent_bytes += len(piece)
            assert (len(readers) - 1) * BLOCK_BYTES - sent_bytes <= pipe_body.UNSENT_BYTES_MAX
        begin_attempt()

    with pytest.raises(Failure, match="cannot be read a second time"):
        PipeBody().send(read_source(), request)
    assert readers == [get_ident()] * LONG_BLOCKS


@pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt])
def test_a_source_that_raises_never_ends_the_body(error):
    outcomes = Queue()

    def read_source():
        yield from [BLOCK] * LONG_BLOCKS
        raise error

    def request(begin_attempt):
        try:
            outcomes.put(len(list(begin_attempt())))
        except Failure as failure:
            outcomes.put(failure.message)

    with pytest.raises(error):
        PipeBody().send(read_source(), request)
    assert outcomes.get(timeout=ASK_S) == "The upload was stopped."


def test_a_refusal_stops_an_endless_source():
    def request(begin_attempt):
        raise Failure("No.")

    with pytest.raises(Failure, match="No"):
        PipeBody().send(iter(lambda: BLOCK, None), request)


def test_a_short_pipe_is_sent_again_from_its_beginning(store, client):
    stored = {"id": "1", "size": 0, "etag": blake3(BLOCK + b"end").hexdigest()}
    store.prepare(f"PUT {FILE}", Reply(502), Reply(200, stored))
    client.put("photos", "f", iter([BLOCK, b"end"]), content_type="a/b")
    first, second = store.requests("PUT", FILE)
    assert first == second
    assert (first.body, first.headers["content-type"]) == (BLOCK + b"end", "a/b")
