"""Builds this member's fragments in short time slices.

A build advances only while a peer requests it, so the peer's throttling applies here too. Its
chunks are pinned like an upload's until the fragment row is committed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from math import inf

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError, MissingChunks, NotReady, Overloaded, StorageFull
from dynamo.features.erasure_coding.reader import FileLost, FragmentReader, Readers
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.stripes import StripeChunk, Stripes
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.records.chunk_pins import OWN_WORK
from dynamo.kernel.storage.records.chunk_references import require_chunks
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.protocol import CODED_FILES
from dynamo.runtime.locks import Lock, Semaphore
from dynamo.runtime.outcomes import all_results

BUILDS_AT_ONCE = 4
STRIPES_AT_ONCE = 4
"""Stripes that one build processes concurrently."""

BUILDS_MAX = 256
"""The limit on unfinished builds. Further files are retried later."""

IDLE_S = 60.0
"""Seconds without a request after which a build is aborted."""

FULL_S = 10.0
"""Seconds for which new builds are rejected after a disk-full error."""


@attrs.define(eq=False)
class Build:
    """A fragment under construction."""

    plan: CodePlan
    row: bytes
    fragment: Fragment
    """The target fragment, still without parity digests and tail split."""

    reader: FragmentReader
    upload: bytes
    """The upload id that pins the written chunks."""

    uses_reserve: bool = False
    """True if the build may use the disk reserve, because it replaces data on this disk."""

    asked_at: float = 0.0
    made: list[StripeChunk] = attrs.field(factory=list)
    """The finished stripes, without their data."""

    written: list[bytes] = attrs.field(factory=list)
    """The digests of the pinned chunks."""

    error: DynamoError | None = None
    """The error that interrupted the latest work on this build, if any."""

    is_over: bool = False
    is_stored: bool = False
    turn: Lock = attrs.field(factory=Lock)

    @property
    def is_complete(self) -> bool:
        return len(self.made) >= self.fragment.stripes


@attrs.define(eq=False)
class Builder:
    """Runs this member's fragment builds."""

    readers: Readers
    stripes: Stripes
    records: RecordStore
    local: LocalReplica
    builds: dict[bytes, Build] = attrs.field(factory=dict)
    """Unfinished builds by fragment row key."""

    watchers: list[Callable[[Build], None]] = attrs.field(factory=list)
    """Called when a build's row has been committed."""

    built: int = 0
    is_full: bool = False
    """True from a disk-full error until the next fragment is stored."""

    _slots: Semaphore = attrs.field(factory=lambda: Semaphore(BUILDS_AT_ONCE))
    _begun: int = 0
    _full_until: dict[bool, float] = attrs.field(factory=dict)
    """When builds may resume after a disk-full error, for those with and without the reserve."""

    def was_refused(self, *, uses_reserve: bool, grace_s: float = 0.0) -> bool:
        """Return True if the disk recently rejected a build as full, for example under a quota."""
        return self.readers.clock.seconds() < self._full_until.get(uses_reserve, -inf) + grace_s

    def begin(
        self, plan: CodePlan, row: bytes, fragment: Fragment, *, uses_reserve: bool = False
    ) -> Build:
        """Return a new build. Raises `StorageFull` and `NotReady`."""
        if self.was_refused(uses_reserve=uses_reserve):
            raise StorageFull(f"The disk of {self.readers.plans.view.name} is full.")
        if len(self.builds) >= BUILDS_MAX:
            raise NotReady(f"{self.readers.plans.view.name} is busy with other fragments.")
        self._begun += 1
        reader = FragmentReader(self.readers, (plan.bucket_id, fragment.key))
        upload_id = OWN_WORK + b"%d" % self._begun
        build = self.builds[row] = Build(plan, row, fragment, reader, upload_id, uses_reserve)
        return build

    async def advance(self, builds: Sequence[Build], slice_s: float) -> None:
        """Work on builds for one time slice, then commit all complete ones together.

        A commit costs the same syncs for any number of fragments. So the rest of the slice is spent
        waiting for the builds of concurrent requests.
        """
        clock = self.readers.clock
        deadline = clock.seconds() + slice_s
        writes, other_builds, commits = (Poll[bytes, None](clock) for _ in range(3))
        for build in dict.fromkeys(builds):
            build.asked_at = clock.seconds()
            writes.ask(build.row, Deferred.fromCoroutine(self._write_chunks(build, deadline)))
        await writes.wait(slice_s)
        if not any(build.is_complete for build in builds):
            return
        for build in list(self.builds.values()):
            other_builds.ask(build.row, build.turn.run(lambda: None))
        await other_builds.wait(max(deadline - clock.seconds(), 0))
        for build in [build for build in self.builds.values() if build.is_complete]:
            commits.ask(build.row, Deferred.fromCoroutine(self._finish(build)))
        await commits.wait(slice_s)

    async def _write_chunks(self, build: Build, deadline: float) -> None:
        async with build.turn, self._slots:
            with self._recording_errors(build):
                while (
                    not (build.is_over or build.is_complete)
                    and self.readers.clock.seconds() < deadline
                ):
                    build.error = None
                    await self._make_next(build)
            if not build.made:
                self._end(build)

    async def _finish(self, build: Build) -> None:
        async with build.turn:
            if not build.is_over:
                with self._recording_errors(build):
                    await self._store(build)

    @contextmanager
    def _recording_errors(self, build: Build) -> Iterator[None]:
        """Record a build's error, and abort it unless an input was temporarily unavailable."""
        try:
            yield
        except DynamoError as error:
            build.error = error
            if isinstance(error, StorageFull):
                self.is_full = True
                self._full_until[build.uses_reserve] = self.readers.clock.seconds() + FULL_S
            is_transient = isinstance(error, MissingChunks | Overloaded)
            if build.is_complete or isinstance(error, FileLost) or not is_transient:
                self._end(build)

    def drop_unwanted(self) -> None:
        """Abort idle builds, and those whose fragment now belongs on another member."""
        idle_cutoff = self.readers.clock.seconds() - IDLE_S
        plans = self.readers.plans
        for build in list(self.builds.values()):
            plan = plans.of(build.plan.bucket_id)
            fragment = build.fragment
            is_own = plan is not None and plan.is_own(
                plans.view.name, fragment.key, fragment.k, fragment.index
            )
            if not build.turn.locked and (build.asked_at < idle_cutoff or not is_own):
                self._end(build)

    async def _make_next(self, build: Build) -> None:
        stripe_numbers = range(len(build.made), build.fragment.stripes)[:STRIPES_AT_ONCE]
        build.made += await all_results(self._make(build, number) for number in stripe_numbers)

    async def _make(self, build: Build, number: int) -> StripeChunk:
        """Compute or fetch the fragment's chunk of one stripe, and write it to disk."""
        view = self.readers.plans.view
        chunk = await self.stripes.make(build.reader, build.fragment, number)
        if chunk.data:
            build.written.append(chunk.digest)
            with view.transfers.hold(len(chunk.data)):
                await self.local.write_chunk(
                    chunk.digest,
                    chunk.data,
                    build.upload,
                    is_verified=True,
                    uses_reserve=build.uses_reserve,
                )
        return chunk._replace(data=b"")

    async def _store(self, build: Build) -> None:
        """Commit the row of a fragment whose chunks are all on this disk."""
        plan = build.plan
        plans = self.readers.plans
        fragment = replace(build.fragment, cut=build.made[-1].cut)
        if fragment.index >= fragment.k:
            sizes = tuple([size for chunk in build.made for size in chunk.sizes])
            fragment = replace(
                fragment, parity=tuple([chunk.digest for chunk in build.made]), sizes=sizes
            )
        record = fragment.as_record()

        def job(txn: Transaction, effects: CommitEffects) -> None:
            require_chunks(self.records.chunks, effects, EMPTY, record)
            fragment_rows.put_fragment(txn, effects, build.row, fragment)

        await plans.view.protocol.raise_oldest(CODED_FILES)
        if build.uses_reserve:
            await self.records.flushes.wait(fragment.own_chunks)
            await self.records.submit(job, frees_space=True)
        else:
            await self.records.submit_versions(
                (plan.bucket_id, fragment.key), record.versions, [], job
            )
        self.built += 1
        self.records.free(self.records.uses.end_upload(build.written, build.upload))
        build.written = []
        build.is_stored = True
        self.is_full = False
        self._end(build)
        for watcher in self.watchers:
            watcher(build)

    def _end(self, build: Build) -> None:
        """Remove a build, and free its uncommitted chunks."""
        build.is_over = True
        if self.builds.get(build.row) is build:
            del self.builds[build.row]
        self.records.uses.end_upload(build.written, build.upload)
        self.records.free(build.written)
        build.written = []
