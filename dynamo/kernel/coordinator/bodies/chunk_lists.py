"""The names of the chunks that a download needs, if its read has left out the list of all.

A read for a download is *brief*: replicas leave out long lists of chunks
(`dynamo.kernel.storage.row_summaries`). So it costs the same for a file of any size. A client
that reads a file in small ranges needs the same names many times, so `ChunkListCache` keeps them.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter

from twisted.internet.defer import Deferred

from dynamo.common.bounds import BoundedMap
from dynamo.errors import MissingChunks, QuorumNotMet
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.chunk_spans import ChunkList
from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.quorum.scatter_gather import HedgedRequest
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from dynamo.kernel.wire.peer_messages import ChunkListRead, ChunkListReply

CACHED_DIGESTS_MAX = 64 * 1024
"""Names of chunks that are remembered. They take about 8 MB."""


class ChunkListCache:
    """The pages of lists of chunks that were fetched lately. Those of a version never change.

    The version that was not read for the longest time is forgotten first.
    """

    def __init__(self) -> None:
        self._pages = BoundedMap[tuple[RecordId, str, bytes], list[tuple[int, int, ChunkList]]](
            CACHED_DIGESTS_MAX, lambda _, pages: PAGE_CHUNKS * len(pages)
        )
        """The pages of each version in order, each with its first byte and the one behind it."""

    def get(self, record_id: RecordId, version: Version, start: int, stop: int) -> ChunkList | None:
        """Return a page that has the bytes from `start` up to `stop`, if one is known."""
        cache_key = record_id, version.id, version.write
        pages = self._pages.touch(cache_key)
        if pages is None:
            return None
        page_start, page_stop, page = pages[bisect_right(pages, start, key=itemgetter(0)) - 1]
        return page if page_start <= start and min(stop, version.size) <= page_stop else None

    def add(self, record_id: RecordId, version: Version, page: ChunkList) -> None:
        """Remember some chunks of a version, unless they are more than a page."""
        if len(page.digests) > PAGE_CHUNKS:
            return
        cache_key = record_id, version.id, version.write
        pages = self._pages.get(cache_key, [])
        index = bisect_right(pages, page.offset, key=itemgetter(0))
        if index and pages[index - 1][0] == page.offset:
            return
        page_stop = page.end_offset(version.chunk_size)
        self._pages[cache_key] = [*pages[:index], (page.offset, page_stop, page), *pages[index:]]


async def fetch_chunk_list(
    replication: ReplicationContext, names: Sequence[str], op: ChunkListRead, timeout: float
) -> ChunkList:
    """Return the answer of the first of the nodes `names` that has the version.

    Raises `MissingChunks` if it was replaced since it was read, and `QuorumNotMet`.
    """

    def send(name: str) -> Deferred[ChunkListReply]:
        return replication.view.replica(name).call(op)

    request = HedgedRequest(send, names, 1, replication.read_timer)
    await request.start(timeout)
    for reply in request.responses.values():
        return reply.chunks
    if any(isinstance(error, MissingChunks) for error in request.errors.values()):
        raise MissingChunks(())
    raise QuorumNotMet("read", 0, 1, request.describe_failures())
