"""Random changes to bytes. The result is often almost valid, so that it gets far into a parser."""

from collections.abc import Sequence
from itertools import pairwise
from random import Random

TOKENS = [
    b"\r\n",
    b"\r\n\r\n",
    b"\r",
    b"\n",
    b"\x00",
    b"\xff",
    b" ",
    b":",
    b",",
    b";",
    b'"',
    b"%",
    b"%00",
    b"%ff",
    b"..",
    b"//",
    b"--",
    b"0",
    b"-1",
    b"9" * 20,
    b"f" * 17,
    b"Content-Length: 0\r\n",
    b"Content-Length: 99\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"Expect: 100-continue\r\n",
    b"Connection: close\r\n",
    b"Host: a\r\n",
    b"Range: bytes=1-2,4-\r\n",
    b"0\r\n\r\n",
    b"GET / HTTP/1.1\r\n",
]


def change(rng: Random, data: bytes, others: Sequence[bytes]) -> bytes:
    """Make up to four changes. Some of them copy a part of another input."""
    changed = bytearray(data)
    for _ in range(rng.randint(0, 4)):
        at = rng.randrange(len(changed) + 1)
        size = rng.choice((1, 1, 2, 5, 20, 200))
        kind = rng.randrange(7)
        if kind == 0 and at < len(changed):
            changed[at] ^= 1 << rng.randrange(8)
        elif kind == 1:
            del changed[at : at + size]
        elif kind == 2:
            changed[at:at] = changed[at : at + size] * rng.choice((1, 2, 50))
        elif kind == 3:
            changed[at:at] = rng.choice(TOKENS)
        elif kind == 4:
            changed[at : at + size] = rng.randbytes(size)
        elif kind == 5:
            other = rng.choice(others)
            start = rng.randrange(len(other) + 1)
            changed[at:] = other[start:]
        else:
            start = rng.randrange(len(changed) + 1)
            changed[at:at] = changed[start : start + size]
    return bytes(changed)


def cut(rng: Random, data: bytes) -> list[bytes]:
    """Cut bytes into the pieces in which they arrive."""
    places = sorted(rng.randrange(len(data) + 1) for _ in range(rng.choice((0, 0, 1, 3, 10))))
    edges = [0, *places, len(data)]
    return [data[start:stop] for start, stop in pairwise(edges)]
