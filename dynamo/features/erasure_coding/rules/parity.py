"""Computes any chunk of a stripe from k others, in plain Python.

Chunks 0 to k-1 are data. Chunk k is their XOR, and chunk k+1 the sum of 2^j times chunk j, in
GF(256) with the polynomial 0x11d (Anvin, "The mathematics of RAID-6", 2004). A short chunk counts
as padded with zeros. Stored parity depends on all of this, so none of it may change.
"""

from collections.abc import Mapping
from functools import cache


def _gf_multiply(a: int, b: int) -> int:
    product = 0
    while b:
        product ^= a if b & 1 else 0
        a = (a << 1) ^ (0x11D if a & 0x80 else 0)
        b = b >> 1
    return product


@cache
def _product_table(factor: int) -> bytes:
    """Return the GF(256) multiplication table for a factor."""
    return bytes(_gf_multiply(factor, byte) for byte in range(256))


def _generator_row(k: int, index: int) -> list[int]:
    """Return row `index` of the generator matrix."""
    if index < k:
        return [int(j == index) for j in range(k)]
    factors = [1]
    while len(factors) < k:
        factors.append(_gf_multiply(factors[-1], 1 << (index - k)))
    return factors


@cache
def _solve_coefficients(k: int, input_indexes: tuple[int, ...], target_index: int) -> list[int]:
    """Solve for the coefficients that yield the target chunk from the input chunks."""
    rows = [
        list(row)
        for row in zip(
            *(_generator_row(k, index) for index in (*input_indexes, target_index)), strict=True
        )
    ]
    for column in range(k):
        pivot = next(n for n in range(column, k) if rows[n][column])
        rows[column], rows[pivot] = rows[pivot], rows[column]
        inverse = _product_table(rows[column][column]).index(1)
        rows[column] = [_gf_multiply(inverse, value) for value in rows[column]]
        for row in (*rows[:column], *rows[column + 1 :]):
            row[:] = [
                a ^ _gf_multiply(row[column], b) for a, b in zip(row, rows[column], strict=True)
            ]
    return [row[k] for row in rows]


def compute_chunk_in_python(inputs: Mapping[int, bytes], target_index: int) -> bytes:
    """Compute chunk `target_index` of a stripe, padded to the longest input.

    `inputs` has exactly k chunks by index. Those past the end of the file are b"".
    """
    total = 0
    for factor, chunk in zip(
        _solve_coefficients(len(inputs), tuple(inputs), target_index), inputs.values(), strict=True
    ):
        product = chunk if factor == 1 else chunk.translate(_product_table(factor))
        total ^= int.from_bytes(product, "little")
    return total.to_bytes(max(map(len, inputs.values())), "little")
