"""Makes the chunks that a fragment has of some stripes, from the chunks of the file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dynamo.features.codes.parity import make_parity
from dynamo.features.codes.reading import FragmentReader
from dynamo.features.codes.rules.cutting import cut_stripe, may_cut
from dynamo.kernel.model.formats.fragments import Cut, Fragment
from dynamo.kernel.storage.disk.chunks import digest_of


class Made(NamedTuple):
    """The part of one stripe that belongs to a fragment."""

    chunks: Mapping[bytes, bytes]
    """Its chunk by digest. A short last stripe has none for some fragments."""

    sizes: Sequence[int] = ()
    """For parity, the lengths of the stripe's data chunks."""

    cut: Cut | None = None


async def make_chunks(
    reader: FragmentReader, fragment: Fragment, numbers: Sequence[int]
) -> list[Made]:
    """Return what a fragment has of the stripes with these numbers. Raises as the reader does."""
    digests = [digest for number in numbers for digest in _needed(fragment, number)]
    have = dict(zip(digests, await reader.fetch_all(digests), strict=True))
    return await reader.shared.in_thread(lambda: [_make(fragment, n, have) for n in numbers])


def _may_cut(fragment: Fragment, number: int) -> bool:
    return number == fragment.stripes - 1 and may_cut(fragment.k, fragment.stripes)


def _needed(fragment: Fragment, number: int) -> tuple[bytes, ...]:
    """Return the chunks of the file from which a fragment gets its chunk of a stripe."""
    k, index = fragment.k, fragment.index
    stripe = fragment.chunks[number * k : (number + 1) * k]
    return stripe if index >= k or _may_cut(fragment, number) else stripe[index : index + 1]


def _make(fragment: Fragment, number: int, have: Mapping[bytes, bytes]) -> Made:
    k, index, digests = fragment.k, fragment.index, _needed(fragment, number)
    chunks, cut = [have[digest] for digest in digests], None
    if _may_cut(fragment, number):
        if found := cut_stripe(k, fragment.stripes, digests, chunks):
            (cut, chunks), digests = found, found[0].pieces
        if index < k:
            digests, chunks = digests[index : index + 1], chunks[index : index + 1]
    if index < k:
        return Made(dict(zip(digests, chunks, strict=True)), cut=cut)
    parity = make_parity(chunks, k, index)
    return Made({digest_of(parity): parity}, [*map(len, chunks)], cut)
