"""Tests of the rule that cuts the last stripe of a small file."""

from random import Random

import pytest

from dynamo.features.erasure_coding.rules.tail_split import (
    locate_pieces,
    split_tail_stripe,
    tail_parity_size,
)
from dynamo.features.s3.multipart.part_writer import suits_large_chunks
from dynamo.kernel.storage.disk.chunks import digest_of

MIB, BLOCK = 1024 * 1024, 4096


def memory(sizes: list[int], k: int = 4, m: int = 2) -> int:
    """Return the bytes that the chunks of a file take with a code, in whole blocks of a disk."""
    *stripes, last = (sizes[at : at + k] for at in range(0, len(sizes), k))
    length = tail_parity_size(k, len(stripes) + 1, last)
    stored = [size for each in stripes for size in (*each, *[max(each)] * m)]
    stored += [*(last if length == max(last) else [length] * k), *[length] * m]
    return sum(-(-size // BLOCK) * BLOCK for size in stored)


@pytest.mark.parametrize("list_of_parts", [[], [300]])
def test_each_file_of_8_mib_and_more_takes_less_than_1_58_times_its_size(
    list_of_parts: list[int],
) -> None:
    for whole in range(8, 60):
        for rest in (0, 1, BLOCK + 1, *range(MIB // 8, MIB, MIB // 8), MIB - 1):
            sizes = [MIB] * whole + [rest] * bool(rest)
            assert memory(sizes + list_of_parts) < 1.58 * sum(sizes), (whole, rest)


def test_large_chunks_in_short_parts_add_little_padding() -> None:
    for part_mib in range(5, 32):
        for file_mib in range(90, 230):
            sizes = []
            for number, start in enumerate(range(0, file_mib, part_mib), 1):
                size = min(part_mib, file_mib - start) * MIB
                chunk_bytes = 4 * MIB if suits_large_chunks(number, size) else MIB
                sizes += [chunk_bytes] * (size // chunk_bytes)
            assert memory([*sizes, 300]) < 1.58 * sum(sizes), (part_mib, file_mib)


def test_tail_split_rule_is_stable() -> None:
    cases = (4, 3, [100]), (4, 6, [100]), (4, 7, [100]), (4, 3, [100] * 3), (4, 2, [100] * 3)
    assert [tail_parity_size(*case) for case in cases] == [25, 25, 100, 100, 75]
    assert tail_parity_size(1, 2, [7]) == 7


def test_tail_chunks_serve_every_range_of_every_chunk() -> None:
    rng, cuts = Random(1), 0
    for _ in range(300):
        k = rng.randint(2, 16)
        chunks = [rng.randbytes(rng.randint(1, 40)) for _ in range(rng.randint(1, k))]
        if found := split_tail_stripe(k, 1, [*map(digest_of, chunks)], chunks):
            (cut, pieces), chunk, cuts = found, rng.choice(chunks), cuts + 1
            start, stop = sorted(rng.sample(range(len(chunk) + 1), 2))
            spans = locate_pieces(cut, digest_of(chunk), start, stop)
            assert b"".join(pieces[s.number][s.start : s.stop] for s in spans) == chunk[start:stop]
            assert [s.size for s in spans] == [len(pieces[s.number]) for s in spans]
            assert len(pieces) <= k
    assert cuts > 200
