"""Degraded reads: recovers a file's chunks from any surviving replicas and fragments.

A chunk is fetched directly, decoded from k others of its stripe, or reassembled from a tail split,
and always verified against its digest. The reader queries members instead of relying on the
placement, so it also finds fragments of earlier schemes and rings.
"""

from collections.abc import Sequence
from functools import partial

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import Corrupt, MissingChunks, NotReady
from dynamo.features.erasure_coding.chunk_lookup import WINDOW, WINDOW_MAX
from dynamo.features.erasure_coding.messages import FindChunks, FoundReply, Stripe
from dynamo.features.erasure_coding.parity import compute_chunk
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.tail_split import locate_pieces
from dynamo.kernel.coordinator.bodies.downloads import CHUNK_HEDGE_DELAY_S
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES, LARGE_CHUNK_FACTOR
from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.model.chunk_spans import ChunkSpan
from dynamo.kernel.model.formats.fragments import Cut
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.quorum.scatter_gather import HedgedRequest, ScatterGather
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue
from dynamo.kernel.redundancy.rules.shards import count_tolerable_failures, group_shards
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.replica.transfer import FetchChunk
from dynamo.kernel.storage.disk.chunks import CACHED_END, digest_of
from dynamo.runtime.locks import Lock, Semaphore
from dynamo.runtime.memory_budget import MemoryBudget, MemoryLease
from dynamo.runtime.outcomes import gather_results
from dynamo.runtime.worker_threads import Executor

DECODES_MAX = 8
"""The limit on concurrent decodes. Each holds k chunks in memory."""

LARGE_DECODES_MAX = DECODES_MAX // LARGE_CHUNK_FACTOR

SEARCH_TIMEOUT_S = 1.0
"""The timeout of the first search for chunks, in seconds."""

RECENT_BYTES_MAX = 48 * 1024 * 1024
RECENT_TTL_S = 10.0


class FileLost(MissingChunks):
    """All members have responded, and too few fragments remain to decode a chunk."""


@attrs.define(eq=False, repr=False)
class RecentChunkCache:
    """A short-lived chunk cache. Degraded reads need chunks both to send and to decode others."""

    clock: IReactorTime
    budget: MemoryBudget
    _chunks: dict[bytes, tuple[bytes, MemoryLease]] = attrs.field(factory=dict)
    _size: int = 0
    _timer: IDelayedCall | None = None

    def get(self, digest: bytes) -> bytes | None:
        return self._chunks.get(digest, (None,))[0]

    def add(self, digest: bytes, data: bytes) -> None:
        """Cache a chunk in spare memory for up to `RECENT_TTL_S`, evicting the oldest if needed."""
        if digest in self._chunks:
            return
        while self._size >= RECENT_BYTES_MAX or not (
            memory := self.budget.try_take_spare(len(data))
        ):
            if not self._chunks:
                return
            self._drop_oldest()
        self._chunks[digest] = (data, memory)
        self._size = self._size + len(data)
        if self._timer is None:
            self._timer = self.clock.callLater(RECENT_TTL_S, self._clear)

    def _drop_oldest(self) -> None:
        data, memory = self._chunks.pop(next(iter(self._chunks)))
        self._size -= len(data)
        memory.free()

    def _clear(self) -> None:
        self._timer = None
        while self._chunks:
            self._drop_oldest()


@attrs.define(eq=False, repr=False)
class ReaderContext:
    """State shared by all `FragmentReader`s of a member. `timeout` applies to each request."""

    plans: CodePlanRegistry
    clock: IReactorTime
    in_thread: Executor
    timeout: float
    decoded_count: int = 0
    """The number of missing chunks that were decoded."""

    decode_slots: Semaphore = attrs.field(factory=lambda: Semaphore(DECODES_MAX))
    large_decode_slots: Semaphore = attrs.field(factory=lambda: Semaphore(LARGE_DECODES_MAX))
    hedge_timeouts: TimeoutQueue = attrs.field(init=False)
    selector: ReplicaSelector = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.hedge_timeouts = TimeoutQueue(self.clock, CHUNK_HEDGE_DELAY_S)
        self.selector = ReplicaSelector(self.plans.view, self.clock)

    def chunk_fetcher_for(self, record_id: RecordId) -> FetchChunk:
        """Return a function that gets chunks. It raises `MissingChunks` only if they are lost."""
        reader = FragmentReader(self, record_id)

        async def fetch(digest: bytes) -> bytes:
            try:
                return await reader.fetch(digest)
            except FileLost:
                raise
            except MissingChunks:
                raise NotReady("Not all members have reported their fragments.") from None

        return fetch


@attrs.define(eq=False, repr=False)
class FragmentReader:
    """Reads the chunks of one file. Sequential access is cheapest."""

    context: ReaderContext
    record_id: RecordId
    recent: RecentChunkCache | None = None
    spare: int | None = None
    """Further host failures that the file survives, as of the last search. None before it."""

    ks: set[int] = attrs.field(factory=set)
    """The values of k among the fragments that the last search found."""

    cuts: dict[Cut, None] = attrs.field(factory=dict)
    """The known ways in which the last stripe is split into smaller chunks, one per scheme."""

    _holders: dict[bytes, dict[str, None]] = attrs.field(factory=dict)
    """The members that have reported each chunk, by digest."""

    _stripes: dict[bytes, dict[Stripe, None]] = attrs.field(factory=dict)
    """The known stripes of each data chunk, once for each parity."""

    _unresponsive: set[str] = attrs.field(factory=set)
    """Members that failed or timed out. Only the final attempt for a chunk queries them again."""

    _window: int = 0
    """The `FindChunks.window` of the next search. It grows while the reader moves on."""

    _search_lock: Lock = attrs.field(factory=Lock)
    _fetch_lock: Lock = attrs.field(factory=Lock)

    def deprioritize_member(self, name: str) -> None:
        """Use this member only as a last resort."""
        self._unresponsive.add(name)

    async def fetch(self, digest: bytes) -> bytes:
        """Fetch one chunk. Calls are serialized, so that each benefits from the cache."""
        async with self._fetch_lock:
            data = (await self.fetch_all([digest]))[0]
            if self.recent is not None:
                self.recent.add(digest, data)
            return data

    async def fetch_all(self, digests: Sequence[bytes]) -> list[bytes]:
        """Return some neighbouring chunks of the file. Raises `MissingChunks`, or `FileLost`."""
        chunk_data: dict[bytes, bytes] = {}
        await self.locate_chunk(digests[0])
        await self._gather_chunks(digests, chunk_data, CHUNK_HEDGE_DELAY_S)
        while missing_digests := [digest for digest in digests if digest not in chunk_data]:
            async with self._search_lock:
                await self._search_likely_holders(missing_digests[0])
                await self._gather_chunks(missing_digests, chunk_data, CHUNK_HEDGE_DELAY_S)
                if missing_digests[0] not in chunk_data:
                    await self._try_all_members(missing_digests[0], chunk_data)
        return [chunk_data[digest] for digest in digests]

    async def read(self, digest: bytes) -> bytes | None:
        """Read and verify a chunk from a known holder, without decoding. None on failure."""
        chunk_data: dict[bytes, bytes] = {}
        await self._read_chunk(digest, chunk_data, CHUNK_HEDGE_DELAY_S)
        return chunk_data.get(digest)

    async def locate_chunk(self, digest: bytes) -> None:
        """Query the likely holders for a chunk, unless a source is already known."""
        async with self._search_lock:
            is_cut = any(digest in cut.chunks for cut in self.cuts)
            if not (is_cut or digest in self._holders or digest in self._stripes):
                if self._holders:
                    self._window = min(2 * max(self._window, WINDOW), WINDOW_MAX)
                await self._search_likely_holders(digest)

    def holders_of(self, digest: bytes) -> list[str]:
        """Return the responsive holders of a chunk, the best first."""
        names = self._holders.get(digest, {}).keys() - self._unresponsive
        # Ordering by digest spreads the load over the replicas.
        holders = sorted(names, key=lambda name: digest_of(name.encode() + digest))
        return self.context.selector.rank(holders)

    def stripes_of(self, k: int, chunks: tuple[bytes, ...]) -> list[Stripe]:
        """Return the stripe with these data chunks, once for each parity that is known."""
        return [s for s in self._stripes.get(chunks[0], ()) if (s.k, s.chunks) == (k, chunks)]

    async def find_tail_splits(self, digest: bytes, holder: str | None) -> None:
        """Find out how the file's last stripe is split. Query `holder` first, then nearby
        members."""
        async with self._search_lock:
            if holder is not None and self.spare is None:
                await self._query_chunk_locations(digest, {holder}, SEARCH_TIMEOUT_S)
            if not (self._holders or self.cuts):
                await self._search_likely_holders(digest)

    async def has_redundancy(self, digest: bytes) -> bool:
        """Return True if the file with this chunk would survive another failure."""
        plans = self.context.plans
        likely_holders = plans.likely_holders(*self.record_id)
        await self._query_chunk_locations(
            digest,
            set(likely_holders).difference(plans.down_members(likely_holders)),
            SEARCH_TIMEOUT_S,
        )
        return self.spare is not None and self.spare > 0

    async def _search_likely_holders(self, digest: bytes) -> None:
        plans = self.context.plans
        likely_holders = plans.likely_holders(*self.record_id)
        self._unresponsive.update(plans.down_members(likely_holders))
        await self._query_chunk_locations(
            digest, set(likely_holders) - self._unresponsive, SEARCH_TIMEOUT_S
        )

    async def _try_all_members(self, digest: bytes, chunk_data: dict[bytes, bytes]) -> None:
        """Fetch a chunk as a last resort, querying all members with the full timeout. Raises
        `MissingChunks` or `FileLost`."""
        plans = self.context.plans
        timeout = self.context.timeout
        self._unresponsive.clear()
        all_members = set(plans.all_members())
        # Members believed down are queried too, but not awaited.
        layouts = await self._query_chunk_locations(
            digest, all_members, timeout, awaits_suspects=True
        )
        await self._gather_chunks([digest], chunk_data, timeout)
        if digest not in chunk_data:
            await self._read_shared_chunk(digest, all_members, chunk_data)
        if digest not in chunk_data:
            # If layouts differ, a fragment may have moved between two responses.
            is_certain = not self._unresponsive and layouts == {plans.view.layout.version}
            raise (FileLost if is_certain else MissingChunks)((digest,))

    async def _read_shared_chunk(
        self, digest: bytes, names: set[str], chunk_data: dict[bytes, bytes]
    ) -> None:
        """Ask members for a chunk by its digest alone.

        A search covers only this file's key. Another file may have the chunk, such as the source of
        a copy.
        """
        self._holders[digest] = dict.fromkeys(sorted(names))
        try:
            await self._read_chunk(digest, chunk_data, self.context.timeout)
        finally:
            self._holders.pop(digest, None)  # None of them has reported the chunk.

    async def _query_chunk_locations(
        self, digest: bytes, names: set[str], timeout_s: float, *, awaits_suspects: bool = False
    ) -> set[int]:
        """Send `FindChunks` to members and record the results. Return their layout versions."""
        view = self.context.plans.view
        poll = ScatterGather[str, FoundReply](self.context.clock)
        request = FindChunks(*self.record_id, digest, self._window)
        for name in sorted(names):
            poll.track(name, view.replica(name).call(request))
        is_awaited = partial(may_be_up, view) if awaits_suspects else view.is_healthy
        await poll.wait(timeout_s, lambda: not any(map(is_awaited, poll.pending)))
        replies = dict(poll.responses)
        self._unresponsive |= names - replies.keys()
        if len(self._holders) + len(self._stripes) > max(8 * WINDOW, self._window):
            self._holders = {}
            self._stripes = {}
        for name, reply in replies.items():
            self.cuts |= dict.fromkeys(reply.cuts)
            for stored_digest in (*reply.chunks, *(stripe.parity for stripe in reply.stripes)):
                self._holders.setdefault(stored_digest, {})[name] = None
            for stripe in reply.stripes:
                for chunk in stripe.chunks:
                    self._stripes.setdefault(chunk, {})[stripe] = None
        shards = [
            (name, *fragment) for name, reply in replies.items() for fragment in reply.fragments
        ]
        self.ks = {k for _, k, _ in shards}
        self.spare = count_tolerable_failures(group_shards(shards), replies)
        return {reply.layout for reply in replies.values()}

    async def _gather_chunks(
        self, digests: Sequence[bytes], chunk_data: dict[bytes, bytes], timeout_s: float
    ) -> None:
        """Add to `chunk_data` what can be read, decoded or reassembled from known holders."""
        await self._gather_stored(digests, chunk_data, timeout_s)
        for cut in list(self.cuts):
            spans_by_chunk = {
                d: locate_pieces(cut, d) for d in digests if d in cut.chunks and d not in chunk_data
            }
            pieces = [span.digest for spans in spans_by_chunk.values() for span in spans]
            await self._gather_stored(pieces, chunk_data, timeout_s)
            for digest, spans in spans_by_chunk.items():
                if all(span.digest in chunk_data for span in spans):
                    chunk_data[digest] = await self.context.in_thread(
                        partial(_join_spans, spans, chunk_data, digest)
                    )

    async def _gather_stored(
        self, digests: Sequence[bytes], chunk_data: dict[bytes, bytes], timeout_s: float
    ) -> None:
        """Read or decode chunks into `chunk_data`, ignoring tail splits."""
        await gather_results(
            self._read_chunk(digest, chunk_data, timeout_s) for digest in dict.fromkeys(digests)
        )
        missing_digests = [
            d for d in dict.fromkeys(digests) if d not in chunk_data and d in self._stripes
        ]
        await gather_results(
            self._select_decode_slots(digest).run(self._decode_chunk, digest, chunk_data, timeout_s)
            for digest in missing_digests
        )

    def _select_decode_slots(self, digest: bytes) -> Semaphore:
        stripes = self._stripes.get(digest, ())
        is_large = any(max(stripe.sizes, default=0) > CHUNK_BYTES for stripe in stripes)
        return self.context.large_decode_slots if is_large else self.context.decode_slots

    async def _read_chunk(
        self, digest: bytes, chunk_data: dict[bytes, bytes], timeout_s: float
    ) -> None:
        """Add a chunk to `chunk_data` if one of its known holders sends it intact."""
        if digest in chunk_data:
            return
        if self.recent is not None and (data := self.recent.get(digest)) is not None:
            chunk_data[digest] = data
            return
        view = self.context.plans.view
        holders = self._holders.get(digest, {})
        names = self.holders_of(digest)
        request = HedgedRequest(
            lambda n: view.replica(n).read_chunk(digest, 0, CACHED_END),
            names,
            1,
            self.context.hedge_timeouts,
        )
        await request.start(timeout_s)
        self._unresponsive |= request.pending
        for name, error in request.errors.items():
            if isinstance(error, MissingChunks | Corrupt):
                holders.pop(name, None)
            else:
                self._unresponsive.add(name)
        for name, data in request.responses.items():
            if name == view.name or digest_of(data) == digest:
                self._remember_chunk(digest, data, chunk_data)
                return
            self._unresponsive.add(name)

    async def _decode_chunk(
        self, digest: bytes, chunk_data: dict[bytes, bytes], timeout_s: float
    ) -> None:
        """Add a chunk to `chunk_data` if it can be computed from one of its known stripes."""
        parities: dict[tuple[int, tuple[bytes, ...]], dict[int, Stripe]] = {}
        for stripe in self._stripes.get(digest, ()):
            parities.setdefault((stripe.k, stripe.chunks), {})[stripe.index] = stripe
        for (k, chunks), stripes in parities.items():
            chunk_index = chunks.index(digest)
            stripe_data = dict(chunk_data)
            other_digests = {
                i: chunk_digest for i, chunk_digest in enumerate(chunks) if chunk_digest != digest
            }
            other_digests |= {index: stripes[index].parity for index in sorted(stripes)}
            sizes = next(iter(stripes.values())).sizes
            # The caller may hold memory from the same budget, so waiting could deadlock.
            with self.context.plans.view.transfers.hold(2 * sum(sizes)):
                inputs = await self._read_stripe(other_digests, len(chunks), stripe_data, timeout_s)
                if len(inputs) < len(chunks):
                    continue
                inputs |= dict.fromkeys(range(len(chunks), k), b"")
                decode = partial(
                    _decode_and_verify, inputs, chunk_index, sizes[chunk_index], digest
                )
                self._remember_chunk(digest, await self.context.in_thread(decode), chunk_data)
            self.context.decoded_count += 1
            return

    async def _read_stripe(
        self,
        digests: dict[int, bytes],
        count: int,
        stripe_data: dict[bytes, bytes],
        timeout_s: float,
    ) -> dict[int, bytes]:
        """Read up to `count` chunks of a stripe. `digests` and the result are keyed by index."""
        inputs: dict[int, bytes] = {}
        candidates = [i for i, d in digests.items() if d in stripe_data or self._is_reachable(d)]
        while len(inputs) < count <= len(inputs) + len(candidates):
            batch = candidates[: count - len(inputs)]
            candidates = candidates[count - len(inputs) :]
            await gather_results(
                self._read_chunk(digests[index], stripe_data, timeout_s) for index in batch
            )
            inputs |= {
                index: stripe_data[digests[index]]
                for index in batch
                if digests[index] in stripe_data
            }
        return inputs

    def _is_reachable(self, digest: bytes) -> bool:
        is_recent = self.recent is not None and self.recent.get(digest) is not None
        return is_recent or bool(self.holders_of(digest))

    def _remember_chunk(self, digest: bytes, data: bytes, chunk_data: dict[bytes, bytes]) -> None:
        chunk_data[digest] = data
        # The large inputs of a few decodes would displace the results.
        if self.recent is not None and len(data) <= CHUNK_BYTES:
            self.recent.add(digest, data)


def _decode_and_verify(inputs: dict[int, bytes], index: int, size: int, digest: bytes) -> bytes:
    return _verify_chunk(compute_chunk(inputs, index)[:size], digest)


def _join_spans(spans: Sequence[ChunkSpan], chunk_data: dict[bytes, bytes], digest: bytes) -> bytes:
    return _verify_chunk(b"".join([chunk_data[s.digest][s.start : s.stop] for s in spans]), digest)


def _verify_chunk(data: bytes, digest: bytes) -> bytes:
    if digest_of(data) != digest:
        raise MissingChunks((digest,))
    return data
