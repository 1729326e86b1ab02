"""Tests of parity: it never changes, and both ways to compute it agree."""

from itertools import combinations

import pytest

from dynamo.errors import Corrupt
from dynamo.features.erasure_coding import parity
from dynamo.features.erasure_coding.rules.parity import compute_chunk_in_python
from tests.features.erasure_coding.cluster import content


def test_parity_is_that_of_raid_6() -> None:
    chunks = [b"\x01\xff", b"\x01\x80", b"\x01"]
    assert [parity.make_parity(chunks, 4, index) for index in (4, 5)] == [b"\x01\x7f", b"\x07\xe2"]


@pytest.mark.parametrize("k", [2, 4, pytest.param(16, marks=pytest.mark.long)])
def test_any_k_chunks_give_the_others_with_and_without_the_library(k: int) -> None:
    data = {index: content(67, str(index)) for index in range(k)}
    stripe = data | {index: compute_chunk_in_python(data, index) for index in (k, k + 1)}
    for lost in combinations(stripe, 2):
        known = {index: chunk for index, chunk in stripe.items() if index not in lost}
        for index in lost:
            assert parity.compute_chunk(known, index) == stripe[index]
        assert compute_chunk_in_python(known, lost[0]) == stripe[lost[0]]


def test_wrong_parity_is_never_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parity, "compute_chunk", lambda known, wanted: b"xx")
    with pytest.raises(Corrupt):
        parity.make_parity([b"ab", b"cd"], 2, 2)
