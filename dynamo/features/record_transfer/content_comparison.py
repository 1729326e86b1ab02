"""Compares restored content with the digests of the version that it is to repair."""

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.chunks import digest_of


async def has_same_content(coordinator: Coordinator, draft: Version, original: Version) -> bool:
    """Return True if a stored draft has the bytes that the original's digests describe.

    The original's chunks are not needed. Where the draft is chunked differently, it is read back.
    Raises `MissingChunks` and `Overloaded`.
    """
    if (draft.chunks, draft.body) == (original.chunks, original.body):
        return True
    if not (draft.chunks and original.chunks) or draft.size != original.size:
        return False
    spans = original.spans(0, original.size)
    draft_spans = draft.spans(0, draft.size)
    if draft.chunks[len(draft_spans) :] != original.chunks[len(spans) :]:
        return False  # The lists of parts differ.
    bodies = coordinator.bodies
    holders = [member.name for member in coordinator.view.ring.members]
    fetcher = bodies.make_chunk_fetcher(holders)
    draft_digests = iter(draft.chunks)
    buffer = b""
    for index, _, size in spans:
        with await bodies.budget.take(2 * bodies.chunk_bytes_max):
            while len(buffer) < size:
                buffer += await fetcher.fetch_chunk(next(draft_digests))
            if digest_of(buffer[:size]) != original.chunks[index]:
                return False
            buffer = buffer[size:]
    return True
