"""Computes chunks of a stripe with the vector instructions of ISA-L, through pyeclib.

Where pyeclib has no wheel, `dynamo.features.erasure_coding.rules.parity` computes the same bytes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from dynamo.errors import Corrupt
from dynamo.features.erasure_coding.rules.parity import compute_plainly
from dynamo.features.erasure_coding.rules.scheme import M_MAX


def compute(known: Mapping[int, bytes], wanted: int) -> bytes:
    """Return the chunk `wanted` of a stripe, as `compute_plainly` does."""
    k = len(known)
    size = max(map(len, known.values()))
    driver = driver_for(k)
    if driver is None:
        return compute_plainly(known, wanted)
    padded = 1 << max(size - 1, 63).bit_length()  # Rounding up keeps the header cache small.
    headers = _headers(k, padded)
    given = [headers[index] + chunk.ljust(padded, b"\0") for index, chunk in known.items()]
    (made,) = driver.reconstruct(given, [wanted])
    return bytes(memoryview(made)[len(headers[wanted]) :][:size])


def make_parity(chunks: Sequence[bytes], k: int, index: int) -> bytes:
    """Compute a parity chunk, and test it by decoding the first data chunk. Raises `Corrupt`."""
    known = dict(enumerate([*chunks, *[b""] * (k - len(chunks))]))
    known[index] = parity = compute(known, index)
    first = known.pop(0)
    if not compute(known, 0).startswith(first):
        raise Corrupt("A parity chunk was computed wrongly. This machine's memory may be faulty.")
    return parity


@cache
def driver_for(k: int) -> Any:
    """Return pyeclib's driver for k data chunks, or None if this system has none."""
    try:
        from pyeclib.ec_iface import ECDriver, ECDriverError  # Slow to import.
    except ImportError:
        return None
    try:
        return ECDriver(k=k, m=M_MAX, ec_type="isa_l_rs_vand")
    except ECDriverError:
        return None  # It was built without ISA-L.


@cache
def _headers(k: int, size: int) -> list[bytes]:
    """Return pyeclib's fragment headers for this chunk size. They do not depend on the data."""
    return [bytes(each[:-size]) for each in driver_for(k).encode(bytes(k * size))]
