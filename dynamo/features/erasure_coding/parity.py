"""Computes chunks of a stripe with the vector instructions of ISA-L, through pyeclib.

Where pyeclib has no wheel, `dynamo.features.erasure_coding.rules.parity` computes the same bytes.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from dynamo.errors import Corrupt
from dynamo.features.erasure_coding.rules.parity import compute_chunk_in_python
from dynamo.features.erasure_coding.rules.scheme import M_MAX


def compute_chunk(inputs: Mapping[int, bytes], target_index: int) -> bytes:
    """Return the chunk `target_index` of a stripe, as `compute_chunk_in_python` does."""
    k = len(inputs)
    size = max(map(len, inputs.values()))
    driver = driver_for(k)
    if driver is None:
        return compute_chunk_in_python(inputs, target_index)
    padded_size = 1 << max(size - 1, 63).bit_length()  # Rounding up keeps the header cache small.
    headers = _fragment_headers(k, padded_size)
    fragments = [
        headers[index] + chunk.ljust(padded_size, b"\0") for index, chunk in inputs.items()
    ]
    (output,) = driver.reconstruct(fragments, [target_index])
    return bytes(memoryview(output)[len(headers[target_index]) :][:size])


def make_parity(chunks: Sequence[bytes], k: int, index: int) -> bytes:
    """Compute a parity chunk, and test it by decoding the first data chunk. Raises `Corrupt`."""
    inputs = dict(enumerate([*chunks, *[b""] * (k - len(chunks))]))
    inputs[index] = parity = compute_chunk(inputs, index)
    first_chunk = inputs.pop(0)
    if not compute_chunk(inputs, 0).startswith(first_chunk):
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
def _fragment_headers(k: int, size: int) -> list[bytes]:
    """Return pyeclib's fragment headers for this chunk size. They do not depend on the data."""
    return [bytes(fragment[:-size]) for fragment in driver_for(k).encode(bytes(k * size))]
