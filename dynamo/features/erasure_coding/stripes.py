"""Produces a fragment's chunk for one stripe.

Computing a chunk takes k inputs. Fetching them all would limit a rebuild to 1/k of the holder's
bandwidth. The holder therefore delegates each stripe to a member that stores one of the inputs, and
computes locally only if that fails.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import attrs

from dynamo.errors import BadRequest, MissingChunks
from dynamo.features.erasure_coding.kept_chunks import KeptChunks
from dynamo.features.erasure_coding.messages import ComputeChunk, ComputedReply, Source
from dynamo.features.erasure_coding.parity import compute_chunk, make_parity
from dynamo.features.erasure_coding.reader import FragmentReader, ReaderContext
from dynamo.features.erasure_coding.rules.scheme import K_MAX, M_MAX
from dynamo.features.erasure_coding.rules.tail_split import (
    can_split_tail,
    split_tail_stripe,
    tail_parity_size,
)
from dynamo.kernel.coordinator.bodies.downloads import CHUNK_HEDGE_DELAY_S
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.formats.fragments import Cut, Fragment
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.storage.disk.chunks import digest_of, verify_digest
from dynamo.runtime.memory_budget import MemoryLease

COMPUTE_TIMEOUT_S = 2 * CHUNK_HEDGE_DELAY_S
"""The timeout of `ComputeChunk`, in seconds."""


class StripeChunk(NamedTuple):
    """A fragment's chunk of one stripe."""

    digest: bytes = b""
    data: bytes = b""
    """The chunk's bytes. Empty if a short last stripe has no chunk for this fragment."""

    sizes: Sequence[int] = ()
    """For parity, the lengths of the stripe's data chunks."""

    cut: Cut | None = None


@attrs.define(eq=False, repr=False)
class StripeCoder:
    """Computes stripe chunks for local builds and for peers."""

    readers: ReaderContext
    kept: KeptChunks | None = None
    """Set if this member's chunks can outlive its database."""

    async def make_chunk(
        self, reader: FragmentReader, fragment: Fragment, number: int
    ) -> StripeChunk:
        """Return a fragment's verified chunk of stripe `number`. Raises `MissingChunks`."""
        k = fragment.k
        index = fragment.index
        digests = fragment.chunks[number * k : (number + 1) * k]
        may_be_cut = number == fragment.stripes - 1 and can_split_tail(k, fragment.stripes)
        input_digests = digests if may_be_cut or index >= k else digests[index : index + 1]
        if not input_digests:
            return StripeChunk()
        await reader.locate_chunk(input_digests[0])
        is_known, cut = (
            _find_known_tail_split(reader, fragment, digests) if may_be_cut else (True, None)
        )
        if is_known and (
            chunk := await self._request_chunk(reader, fragment, cut.pieces if cut else digests)
        ):
            return chunk._replace(cut=cut)
        with await self._reserve_memory(k, fragment.chunk_bytes):
            chunks = await reader.fetch_all(input_digests)
            if index < k and not may_be_cut:
                return StripeChunk(input_digests[0], chunks[0])
            compute_locally = partial(_compute_locally, fragment, may_be_cut, digests, chunks)
            return await self.readers.in_thread(compute_locally)

    async def reuse_parity(self, note: Fragment, number: int) -> StripeChunk | None:
        """Return a stripe's chunk as it was before its row was lost, if the disk has it."""
        digest = note.parity[number]
        if not (data := await self._read_kept(digest, note)):
            return None
        sizes = note.sizes[number * note.k : (number + 1) * note.k]
        return StripeChunk(
            digest, data, sizes, note.cut if number == len(note.parity) - 1 else None
        )

    async def _read_kept(self, digest: bytes, fragment: Fragment) -> bytes:
        assert self.kept is not None
        with await self._reserve_memory(0, fragment.chunk_bytes):
            return await self.kept.read_chunk(digest)

    async def _request_chunk(
        self, reader: FragmentReader, fragment: Fragment, chunks: tuple[bytes, ...]
    ) -> StripeChunk | None:
        """Have one member read or compute a fragment's chunk of a stripe, or return None."""
        k = fragment.k
        index = fragment.index
        if len(chunks) <= index < k:
            return StripeChunk()
        if index < k and self.kept and (kept := await self._read_kept(chunks[index], fragment)):
            return StripeChunk(chunks[index], kept)
        if index < k and reader.holders_of(chunks[index]):
            data = await reader.read(chunks[index])
            return StripeChunk(chunks[index], data) if data else None
        view = self.readers.plans.view
        clock = self.readers.clock
        if (delegation := _choose_computing_peer(reader, fragment, chunks)) is None:
            return None
        helper, op = delegation
        replies, errors = await query_members(view, clock, [helper], op, COMPUTE_TIMEOUT_S)
        if (reply := replies.get(helper)) is not None:
            digest = chunks[index] if index < k else reply.digest
            if await self.readers.in_thread(partial(digest_of, reply.data)) == digest:
                return StripeChunk(digest, reply.data, reply.sizes)
        elif not errors:
            reader.deprioritize_member(helper)
        return None

    async def compute_for_peer(self, op: ComputeChunk) -> ComputedReply:
        """Handle `ComputeChunk`. Raises `MissingChunks` if an input is unavailable."""
        indexes = [source.index for source in op.sources]
        view = self.readers.plans.view
        if not 0 < len(set(indexes)) == len(indexes) <= op.k <= K_MAX or not all(
            0 <= index < op.k + M_MAX for index in (op.index, *indexes)
        ):
            raise BadRequest("bad_fragment", "These chunks do not form a stripe.")
        poll = ScatterGather[tuple[str, int], bytes](self.readers.clock)
        with await self._reserve_memory(op.k, op.chunk_bytes):
            for source in op.sources:
                pending_read = view.replica(source.holder).read_chunk(
                    source.digest, 0, source.size or None
                )
                poll.track((source.holder, source.index), pending_read)
            await poll.wait(CHUNK_HEDGE_DELAY_S)
            inputs = {index: data for (_, index), data in poll.responses.items()}
            if missing_digests := [
                source.digest for source in op.sources if source.index not in inputs
            ]:
                raise MissingChunks(tuple(missing_digests))
            self.readers.decoded_count += op.index < op.k
            return await self.readers.in_thread(partial(compute_reply, op, inputs))

    async def _reserve_memory(self, k: int, chunk_bytes: int) -> MemoryLease:
        """Reserve memory for a stripe, ISA-L's copy of it, and the result."""
        size = 2 * (k + 1) * max(chunk_bytes, CHUNK_BYTES)
        return await self.readers.plans.view.transfers.take(size)


def _find_known_tail_split(
    reader: FragmentReader, fragment: Fragment, last_stripe: tuple[bytes, ...]
) -> tuple[bool, Cut | None]:
    """Return whether other fragments reveal the last stripe's layout, and its split if any.

    They may belong to another scheme or version, so they are checked against the split rule.
    """
    parity_length = partial(tail_parity_size, fragment.k, fragment.stripes)
    for cut in reader.cuts:
        if cut.chunks == last_stripe and cut.piece_bytes == parity_length(cut.sizes):
            return True, cut
    stripes = reader.stripes_of(fragment.k, last_stripe)
    return any(parity_length(stripe.sizes) == max(stripe.sizes) for stripe in stripes), None


def _choose_computing_peer(
    reader: FragmentReader, fragment: Fragment, chunks: tuple[bytes, ...]
) -> tuple[str, ComputeChunk] | None:
    """Return the member with the most inputs of a stripe, and the request to send it.

    Return None if too few inputs are reachable.
    """
    k = fragment.k
    index = fragment.index
    digests = dict(enumerate(chunks))
    stripes = reader.stripes_of(k, chunks)
    sizes = dict(enumerate(stripes[0].sizes if stripes else ()))
    for stripe in stripes if index < k else ():
        digests[stripe.index] = stripe.parity
        sizes[stripe.index] = max(stripe.sizes)
    inputs = [(i, holders) for i in sorted(digests) if (holders := reader.holders_of(digests[i]))]
    if len(inputs := inputs[: len(chunks)]) < len(chunks):
        return None
    counts = Counter(name for _, holders in inputs for name in holders)
    local_name = reader.context.plans.view.name
    helper = max(
        counts, key=lambda n: (counts[n], n == local_name, digest_of(n.encode() + chunks[0]))
    )
    sources = [
        Source(i, digests[i], helper if helper in holders else holders[0], sizes.get(i, 0))
        for i, holders in inputs
    ]
    size = sizes[index] if index < k else 0
    return helper, ComputeChunk(k, index, tuple(sources), size, fragment.chunk_bytes)


def compute_reply(op: ComputeChunk, inputs: dict[int, bytes]) -> ComputedReply:
    if op.index < op.k:
        padding = dict.fromkeys(range(len(inputs), op.k), b"")
        return ComputedReply(compute_chunk(inputs | padding, op.index)[: op.size])
    # New parity has no known digest to check against, so verify its inputs.
    chunks = [verify_digest(source.digest, inputs[source.index]) for source in op.sources]
    parity = make_parity(chunks, op.k, op.index)
    return ComputedReply(parity, digest_of(parity), tuple(map(len, chunks)))


def _compute_locally(
    fragment: Fragment, may_be_cut: bool, digests: Sequence[bytes], chunks: Sequence[bytes]
) -> StripeChunk:
    k = fragment.k
    index = fragment.index
    cut = None
    if may_be_cut and (split := split_tail_stripe(k, fragment.stripes, digests, chunks)):
        cut, chunks = split
        digests = cut.pieces
    if index >= k:
        parity = make_parity(chunks, k, index)
        return StripeChunk(digest_of(parity), parity, [*map(len, chunks)], cut)
    return (
        StripeChunk(digests[index], chunks[index], cut=cut)
        if index < len(chunks)
        else StripeChunk(cut=cut)
    )
