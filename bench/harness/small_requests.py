"""Presigned PUTs and GETs of 4 KiB for a `LoadGenerator`."""

import random
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import NamedTuple

from bench.harness.nodes import KIB
from bench.harness.stores import Store

SMALL_BYTES = 4 * KIB
WRITTEN_PER_READ_FILE = 10


class Request(NamedTuple):
    head: bytes
    body_bytes: int = 0


def store_small_files(store: Store, files: int) -> None:
    def put(number: int) -> None:
        store.ask("PUT", f"read/{number}", random.randbytes(SMALL_BYTES))

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(put, range(files)))


def encode_reads(store: Store, files: int) -> list[Request]:
    """Return a GET for each file of `store_small_files`."""
    return [Request(store.encode_head("GET", f"read/{number}", 0)) for number in range(files)]


def encode_mix(store: Store, files: int, prefix: str = "written/") -> list[Request]:
    """Return those GETs and as many PUTs below `prefix`, in random order."""
    requests = encode_reads(store, files) * WRITTEN_PER_READ_FILE
    requests += [
        Request(store.encode_head("PUT", f"{prefix}{number}", SMALL_BYTES), SMALL_BYTES)
        for number in range(len(requests))
    ]
    random.shuffle(requests)
    return requests


def repeat_with_bodies(requests: Sequence[Request]) -> Iterator[bytes]:
    """Repeat the requests without end. Each body is unique, to defeat deduplication."""
    return (head + random.randbytes(body_bytes) for head, body_bytes in cycle(requests))
