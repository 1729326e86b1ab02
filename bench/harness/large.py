"""Uploads and downloads one large object, and measures the memory that the nodes use for it."""

from __future__ import annotations

import os
import random
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from bench.harness.nodes import Process
from bench.harness.report import say

PATH = "/v1/buckets/bench/objects/large"
BLOCK = 1 << 20
SAMPLE_S = 0.05
SILENCE_S = 60.0


@dataclass
class Move:
    """An upload or a download."""

    name: str
    size: int
    seconds: float
    first_byte_s: float

    growth: int
    """By how many bytes the resident memory grew, on the node where it grew most."""


class Watch:
    """A context manager that samples the nodes' memory in a thread."""

    def __init__(self, nodes: Sequence[Process]) -> None:
        self._nodes = nodes
        self._stop = threading.Event()
        self._before = [node.memory()["VmRSS"] for node in nodes]
        self.growth = 0
        self._thread = threading.Thread(target=self._sample)

    def __enter__(self) -> Watch:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _sample(self) -> None:
        while not self._stop.wait(SAMPLE_S):
            for node, before in zip(self._nodes, self._before, strict=True):
                self.growth = max(self.growth, node.memory()["VmRSS"] - before)


def blocks(size: int) -> Iterator[bytes]:
    """Yield the object's bytes in blocks that all differ."""
    rest = random.Random(size).randbytes(BLOCK - 8)
    for number in range(size // BLOCK):
        yield number.to_bytes(8, "big") + rest


def move(nodes: Sequence[Process], size: int) -> list[Move]:
    """Upload an object through the first node, download it through the second, and delete it."""
    moves = []
    for name, way, node in (("Upload", upload, nodes[0]), ("Download", download, nodes[1])):
        say(f"{name} of {size >> 20} MiB")
        with Watch(nodes) as watch:
            began = time.monotonic()
            first, right = way(node.port, size)
            seconds = time.monotonic() - began
        if not right:
            raise SystemExit(f"{name} of a large object has failed, or had wrong bytes.")
        moves.append(Move(name, size, seconds, first, watch.growth))
    nodes[0].ask("DELETE", PATH)
    os.sync()
    return moves


def upload(port: int, size: int) -> tuple[float, bool]:
    """Upload the object. Return the seconds until the answer, and whether it was a success."""
    began = time.monotonic()
    with socket.create_connection(("127.0.0.1", port), timeout=SILENCE_S) as connection:
        head = f"PUT {PATH} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n"
        connection.sendall(head.encode())
        for block in blocks(size):
            connection.sendall(block)
        answer = connection.recv(65536)
    return time.monotonic() - began, answer.startswith(b"HTTP/1.1 200 ")


def download(port: int, size: int) -> tuple[float, bool]:
    """Download the object. Return the seconds until its first byte, and whether all were right."""
    began = time.monotonic()
    with socket.create_connection(("127.0.0.1", port), timeout=SILENCE_S) as connection:
        connection.sendall(f"GET {PATH} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        head = b""
        while b"\r\n\r\n" not in head:
            piece = connection.recv(4096)
            if not piece:
                return 0.0, False
            head += piece
        head, _, held = head.partition(b"\r\n\r\n")
        if not held:
            held = connection.recv(4096)
        first = time.monotonic() - began
        right = head.startswith(b"HTTP/1.1 200 ")
        buffer = bytearray(held)
        for block in blocks(size):
            while len(buffer) < BLOCK:
                piece = connection.recv(1 << 18)
                if not piece:
                    return first, False
                buffer += piece
            right = right and buffer[:BLOCK] == block
            del buffer[:BLOCK]
    return first, right
