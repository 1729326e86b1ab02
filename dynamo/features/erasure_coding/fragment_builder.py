"""Builds this member's fragments in short time slices.

A build advances only while a peer requests it, so the peer's throttling applies here too. Its
chunks are pinned like an upload's until the fragment row is committed.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from math import inf

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError, MissingChunks, NotReady, Overloaded, StorageFull
from dynamo.features.erasure_coding.reader import FileLost, FragmentReader, ReaderContext
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.stripes import StripeChunk, StripeCoder
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.records.chunk_pins import INTERNAL_UPLOAD_PREFIX
from dynamo.kernel.storage.records.chunk_references import require_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.runtime.locks import Lock, Semaphore
from dynamo.runtime.outcomes import gather_results

CONCURRENT_BUILDS = 4
CONCURRENT_STRIPES = 4
"""Stripes that one build processes concurrently."""

BUILDS_MAX = 256
"""The limit on unfinished builds. Further files are retried later."""

IDLE_TIMEOUT_S = 60.0
"""Seconds without a request after which a build is aborted."""

IDLE_TIMEOUT_MAX_S = 3000.0
"""A long build waits one second for each finished stripe, up to this. Its pins last an hour."""

DISK_FULL_BACKOFF_S = 10.0
"""Seconds for which new builds are rejected after a disk-full error."""


@attrs.define(eq=False, repr=False)
class FragmentBuild:
    """A fragment under construction."""

    plan: CodePlan
    row: bytes
    fragment: Fragment
    """The target fragment, still without parity digests and tail split."""

    reader: FragmentReader
    upload_id: bytes
    """The upload id that pins the written chunks."""

    uses_reserve: bool = False
    """True if the build may use the disk reserve, because it replaces data on this disk."""

    note: Fragment | None = None
    """What `KeptChunks` has noted of an earlier row of this parity fragment."""

    requested_at: float = 0.0
    stripe_chunks: list[StripeChunk] = attrs.field(factory=list)
    """The finished stripes, without their data."""

    pinned_digests: list[bytes] = attrs.field(factory=list)
    """The digests of the pinned chunks."""

    error: DynamoError | None = None
    """The error that interrupted the latest work on this build, if any."""

    has_ended: bool = False
    is_stored: bool = False
    lock: Lock = attrs.field(factory=Lock)

    @property
    def is_complete(self) -> bool:
        return len(self.stripe_chunks) >= self.fragment.stripes

    @property
    def expires_at(self) -> float:
        """The time at which the build is aborted, unless it is requested again."""
        idle_s = min(max(len(self.stripe_chunks), IDLE_TIMEOUT_S), IDLE_TIMEOUT_MAX_S)
        return self.requested_at + idle_s


@attrs.define(eq=False, repr=False)
class FragmentBuilder:
    """Runs this member's fragment builds."""

    readers: ReaderContext
    stripes: StripeCoder
    records: RecordStore
    local: LocalReplica
    builds: dict[bytes, FragmentBuild] = attrs.field(factory=dict)
    """Unfinished builds by fragment row key."""

    watchers: list[Callable[[FragmentBuild], None]] = attrs.field(factory=list)
    """Called when a build's row has been committed."""

    built_count: int = 0
    is_full: bool = False
    """True from a disk-full error until the next fragment is stored."""

    _slots: Semaphore = attrs.field(factory=lambda: Semaphore(CONCURRENT_BUILDS))
    _started_count: int = 0
    _full_until: dict[bool, float] = attrs.field(factory=dict)
    """When builds may resume after a disk-full error, for those with and without the reserve."""

    def was_disk_recently_full(self, *, uses_reserve: bool, grace_s: float = 0.0) -> bool:
        """Return True if the disk recently rejected a build as full, for example under a quota."""
        return self.readers.clock.seconds() < self._full_until.get(uses_reserve, -inf) + grace_s

    def start_build(
        self, plan: CodePlan, row: bytes, fragment: Fragment, *, uses_reserve: bool = False
    ) -> FragmentBuild:
        """Return a new build. Raises `StorageFull` and `NotReady`."""
        if self.was_disk_recently_full(uses_reserve=uses_reserve):
            raise StorageFull(f"The disk of {self.readers.plans.view.name} is full.")
        if len(self.builds) >= BUILDS_MAX:
            raise NotReady(f"{self.readers.plans.view.name} is busy with other fragments.")
        self._started_count += 1
        reader = FragmentReader(self.readers, (plan.bucket_id, fragment.key))
        upload_id = INTERNAL_UPLOAD_PREFIX + b"%d" % self._started_count
        build = self.builds[row] = FragmentBuild(
            plan, row, fragment, reader, upload_id, uses_reserve
        )
        return build

    async def advance(self, builds: Sequence[FragmentBuild], slice_s: float) -> None:
        """Work on builds for one time slice, then commit all complete ones together.

        A commit costs the same syncs for any number of fragments. So the rest of the slice is spent
        waiting for the builds of concurrent requests.
        """
        clock = self.readers.clock
        deadline = clock.seconds() + slice_s
        writes, other_builds, commits = (ScatterGather[bytes, None](clock) for _ in range(3))
        for build in dict.fromkeys(builds):
            build.requested_at = clock.seconds()
            writes.track(build.row, Deferred.fromCoroutine(self._write_chunks(build, deadline)))
        await writes.wait(slice_s)
        if not any(build.is_complete for build in builds):
            return
        for build in list(self.builds.values()):
            other_builds.track(build.row, build.lock.run(lambda: None))
        await other_builds.wait(max(deadline - clock.seconds(), 0))
        for build in [build for build in self.builds.values() if build.is_complete]:
            commits.track(build.row, Deferred.fromCoroutine(self._finish_build(build)))
        await commits.wait(slice_s)

    async def _write_chunks(self, build: FragmentBuild, deadline: float) -> None:
        async with build.lock, self._slots:
            with self._recording_errors(build):
                while (
                    not (build.has_ended or build.is_complete)
                    and self.readers.clock.seconds() < deadline
                ):
                    build.error = None
                    await self._build_next_stripes(build)
            if not build.stripe_chunks:
                self._end_build(build)

    async def _finish_build(self, build: FragmentBuild) -> None:
        async with build.lock:
            if not build.has_ended:
                with self._recording_errors(build):
                    await self._commit_fragment(build)

    @contextmanager
    def _recording_errors(self, build: FragmentBuild) -> Iterator[None]:
        """Record a build's error, and abort it unless an input was temporarily unavailable."""
        try:
            yield
        except DynamoError as error:
            build.error = error
            if isinstance(error, StorageFull):
                self.is_full = True
                self._full_until[build.uses_reserve] = (
                    self.readers.clock.seconds() + DISK_FULL_BACKOFF_S
                )
            is_transient = isinstance(error, MissingChunks | Overloaded)
            if build.is_complete or isinstance(error, FileLost) or not is_transient:
                self._end_build(build)

    def abort_stale_builds(self) -> None:
        """Abort idle builds, and those whose fragment now belongs on another member."""
        now = self.readers.clock.seconds()
        plans = self.readers.plans
        for build in list(self.builds.values()):
            plan = plans.plan_for(build.plan.bucket_id)
            fragment = build.fragment
            is_own = plan is not None and plan.is_holder(
                plans.view.name, fragment.key, fragment.k, fragment.index
            )
            if not build.lock.locked and (build.expires_at < now or not is_own):
                self._end_build(build)

    async def _build_next_stripes(self, build: FragmentBuild) -> None:
        kept, fragment = self.stripes.kept, build.fragment
        if kept and fragment.index >= fragment.k and not build.stripe_chunks:
            build.note = await kept.read_note(build.row)
        stripe_numbers = range(len(build.stripe_chunks), build.fragment.stripes)[
            :CONCURRENT_STRIPES
        ]
        build.stripe_chunks += await gather_results(
            self._build_stripe(build, number) for number in stripe_numbers
        )

    async def _build_stripe(self, build: FragmentBuild, number: int) -> StripeChunk:
        """Compute or fetch the fragment's chunk of one stripe, and write it to disk."""
        view = self.readers.plans.view
        chunk = build.note and await self.stripes.reuse_parity(build.note, number)
        chunk = chunk or await self.stripes.make_chunk(build.reader, build.fragment, number)
        if chunk.data:
            build.pinned_digests.append(chunk.digest)
            with view.transfers.hold(len(chunk.data)):
                await self.local.write_chunk(
                    chunk.digest,
                    chunk.data,
                    build.upload_id,
                    is_verified=True,
                    uses_reserve=build.uses_reserve,
                )
        return chunk._replace(data=b"")

    async def _commit_fragment(self, build: FragmentBuild) -> None:
        """Commit the row of a fragment whose chunks are all on this disk."""
        plan = build.plan
        fragment = replace(build.fragment, cut=build.stripe_chunks[-1].cut)
        if fragment.index >= fragment.k:
            sizes = tuple([size for chunk in build.stripe_chunks for size in chunk.sizes])
            fragment = replace(
                fragment, parity=tuple([chunk.digest for chunk in build.stripe_chunks]), sizes=sizes
            )
            if self.stripes.kept and not build.note:
                await self.stripes.kept.write_note(build.row, fragment)
        record = fragment.as_record()

        def job(txn: Transaction, effects: CommitEffects) -> None:
            require_chunks(self.records.chunks, effects, EMPTY, record)
            fragment_rows.put_fragment(txn, effects, build.row, fragment)

        if build.uses_reserve:
            await self.records.flush_queue.wait(fragment.own_chunks)
            await self.records.submit(job, frees_space=True)
        else:
            await self.records.submit_versions(
                (plan.bucket_id, fragment.key), record.versions, [], job
            )
        self.built_count += 1
        self.records.free_chunks(
            self.records.pins.unpin_aborted_upload(build.pinned_digests, build.upload_id)
        )
        build.pinned_digests = []
        build.is_stored = True
        self.is_full = False
        self._end_build(build)
        for watcher in self.watchers:
            watcher(build)

    def _end_build(self, build: FragmentBuild) -> None:
        """Remove a build, and free its uncommitted chunks."""
        build.has_ended = True
        if self.builds.get(build.row) is build:
            del self.builds[build.row]
        self.records.pins.unpin_aborted_upload(build.pinned_digests, build.upload_id)
        self.records.free_chunks(build.pinned_digests)
        build.pinned_digests = []
