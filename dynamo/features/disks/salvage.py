"""Repairs damaged files from a removed disk.

1. Each chunk is sent to the members that reference it and lack an intact copy.
2. Each fragment of a current file version is sent to a holder that lacks one.

Records are never imported, so deleted or overwritten files cannot return. Files known only to the
disk are reported by name.
"""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from dynamo.api.disks import SalvageProgress, SalvageRequest, UnlistedFile
from dynamo.errors import (
    BadRequest,
    Corrupt,
    DynamoError,
    MissingChunks,
    NotReady,
    OperationRefused,
)
from dynamo.features.disks.messages import AdoptFragment, ChunksUnused
from dynamo.features.disks.retired_disk import (
    CHUNK_FOLDERS,
    RetiredDisk,
    StoredFile,
    find_retired_disks,
)
from dynamo.features.erasure_coding.messages import FragmentsLost, ListFragments
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.replica.chunk_verification import find_unverified
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.replica.transfer import other_members
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.kernel.wire.message import AnyRequest, PeerReply, PeerRequest
from dynamo.kernel.wire.peer_messages import ChunksDiscard, ChunksReply
from dynamo.runtime.locks import Lock
from dynamo.runtime.outcomes import gather_in_batches, gather_results

BATCH_SIZE = 64
FILE_CONCURRENCY = 8
REPORT_INTERVAL_S = 1.0
READ_TIMEOUT_S = 60.0
"""The read timeout in seconds. A timeout aborts the salvage."""

ERRORS_MAX = 20


@attrs.define(eq=False, repr=False)
class DiskSalvager:
    """Runs salvages on this node, and handles peers' salvage requests."""

    kernel: Kernel
    rebalance: FragmentRebalance
    _is_running: bool = False

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        return {ChunksUnused: self._find_unused, AdoptFragment: self._adopt_fragment}

    async def _find_unused(self, op: ChunksUnused) -> ChunksReply:
        return ChunksReply(tuple(await self.kernel.storage.records.find_unreferenced(op.digests)))

    async def _adopt_fragment(self, op: AdoptFragment) -> ChunksReply:
        records = self.kernel.storage.records
        fragment = op.fragment
        if self.rebalance.plans.plan_for(op.bucket_id) is None:
            raise NotReady("This node does not know the erasure code of the bucket yet.")
        row = fragment_rows.row_key(
            op.bucket_id, fragment.key, content_id(fragment.chunks), fragment.k, fragment.index
        )
        missing_chunks = await records.preloader.call(
            partial(records.missing_chunks, fragment.own_chunks)
        )
        job = partial(fragment_rows.put_fragment, row=row, fragment=fragment)
        complete_versions = () if missing_chunks else fragment.as_record().versions
        await records.submit_versions((op.bucket_id, fragment.key), complete_versions, [], job)
        self.rebalance.schedule_repair(
            op.bucket_id, row
        )  # Frees it if the file was deleted meanwhile.
        return ChunksReply(missing_chunks)

    async def run(
        self, request: SalvageRequest, report: Callable[[SalvageProgress], Awaitable[None]]
    ) -> None:
        """Salvage a folder, and `report` each second. An error of `report` ends the work.

        Raises `OperationRefused` and `BadRequest` before the first report.
        """
        self._check_request(request)
        run = _SalvageRun(self.kernel, self.rebalance, report)

        def stop(_: object) -> None:
            run.is_stopped = True

        report_loop = LoopingCall(lambda: Deferred.fromCoroutine(run.report_progress()))
        report_loop.clock = self.kernel.env.reactor
        self._is_running = True
        try:
            disks = await run.find_disks(request.folder)
            loop_done = report_loop.start(REPORT_INTERVAL_S).addErrback(stop)
            await run.salvage(disks)
        finally:
            self._is_running = False
            if report_loop.running:
                report_loop.stop()
        await loop_done
        run.progress.is_done = True
        await run.report_progress()

    def _check_request(self, request: SalvageRequest) -> None:
        view = self.kernel.cluster.view
        if not (os.path.isabs(request.folder) and request.folder.isprintable()):
            raise BadRequest("bad_body", "Specify the directory by its absolute path on the node.")
        if request.node != (local_host := host_of(view.name)):
            raise OperationRefused(
                "other_node", f"This is {local_host}. Send the request to {request.node} itself."
            )
        if not view.joined:
            raise NotReady(view.not_joined_reason())
        if self._is_running:
            raise OperationRefused(
                "salvage_running", f"{local_host} is salvaging a folder. Wait until that ends."
            )


@attrs.define(eq=False, repr=False)
class _SalvageRun:
    """One salvage run. It records errors and continues with the next chunk or file."""

    kernel: Kernel
    rebalance: FragmentRebalance
    report: Callable[[SalvageProgress], Awaitable[None]]
    progress: SalvageProgress = attrs.field(factory=SalvageProgress)
    is_stopped: bool = False
    _read_lock: Lock = attrs.field(factory=Lock)
    """Serializes reads, so that a hung disk blocks only one thread."""

    _report_lock: Lock = attrs.field(factory=Lock)

    async def report_progress(self) -> None:
        async with self._report_lock:
            snapshot = msgspec.structs.replace(self.progress)
            self.progress.unlisted_files = []
            await self.report(snapshot)

    async def find_disks(self, folder: str) -> list[RetiredDisk]:
        try:
            disks = await self._read_disk(partial(find_retired_disks, Path(folder)))
        except OSError as error:
            reason = f"cannot be read ({error.strerror}). Mount it, and let the node's user read it"
            raise OperationRefused("bad_folder", f"{folder} {reason}.") from None
        if not disks:
            reason = "is not a disk or data directory. Name the folder that contains `chunks`"
            raise OperationRefused("bad_folder", f"{folder} {reason}.")
        return disks

    async def salvage(self, disks: list[RetiredDisk]) -> None:
        for disk in disks:
            for name in CHUNK_FOLDERS:
                await self._process_batches(
                    disk.list_chunks(name), partial(self._offer_chunks, disk)
                )
            await self._process_batches(disk.list_files(), partial(self._offer_files, disk))
        for bucket_id in sorted(self.rebalance.plans.watched_buckets):
            with suppress(DynamoError):  # This only speeds up the rebuild.
                await gather_results(
                    member.call(FragmentsLost(bucket_id)) for member in self._members()
                )

    async def _process_batches[T](
        self, items: Iterator[T], process: Callable[[list[T]], Awaitable[None]]
    ) -> None:
        while not self.is_stopped:
            batch: list[T] = []
            with self._record_errors():  # The batch keeps what was read before an error.
                await self._read_disk(partial(batch.extend, islice(items, BATCH_SIZE)))
            if not batch:
                return
            await process(batch)

    async def _offer_chunks(self, disk: RetiredDisk, digests: list[bytes]) -> None:
        async def offer(member: Replica) -> None:
            with self._record_errors():
                reply = await self._call_member(member, ChunksUnused(tuple(digests)))
                used_digests = [digest for digest in digests if digest not in reply.digests]
                for digest in await find_unverified(member, used_digests):
                    with self._record_errors():
                        await self._send_chunk(disk, digest, member)
                        self.progress.chunks += 1

        await gather_in_batches(map(offer, self._members()))
        self.progress.examined += len(digests)

    async def _offer_files(self, disk: RetiredDisk, files: list[StoredFile | None]) -> None:
        async def offer(file: StoredFile) -> None:
            with self._record_errors():
                for fragment in await self._find_current_fragments(file):
                    if holder := await self._choose_holder(file.bucket_id, fragment):
                        await self._send_fragment(disk, file.bucket_id, fragment, holder)

        await gather_in_batches(map(offer, filter(None, files)), FILE_CONCURRENCY)
        if len(self.progress.unlisted_files) >= BATCH_SIZE:
            await self.report_progress()

    async def _find_current_fragments(self, file: StoredFile) -> list[Fragment]:
        """Return the fragments that belong to an erasure-coded version which the cluster lists."""
        bucket = self.kernel.storage.buckets.by_id.get(file.bucket_id)
        read = self.kernel.coordinator.replicas.read
        key = file.key.decode(errors="replace")
        record = (await read(bucket, key, RequestOptions())).record if bucket else EMPTY
        is_unknown = any(v.counter > record.context.get(v.actor, 0) for v in file.versions)
        if is_unknown and file.bucket_id not in self.kernel.storage.buckets.purged:
            name = bucket.name if bucket else file.bucket_id.hex()
            unlisted_file = UnlistedFile(name, key.partition("\0")[0], version_id_of(key))
            self.progress.unlisted += 1
            self.progress.unlisted_files.append(unlisted_file)
        contents = [version.chunks for version in record.siblings() if version.coded]
        return [fragment for fragment in file.fragments if fragment.chunks in contents]

    async def _choose_holder(self, bucket_id: bytes, fragment: Fragment) -> Replica | None:
        """Return the member that should get a fragment, or None if the file does not need it."""
        view = self.kernel.cluster.view
        plan = self.rebalance.plans.plan_for(bucket_id)
        if plan is None:
            raise NotReady("This node does not know the erasure code of a bucket yet.")
        holders = plan.holders(fragment.key)
        content = content_id(fragment.chunks)
        op = ListFragments(bucket_id, fragment.key)
        candidates = []
        for name, index in holders.items():
            with self._record_errors():
                stored_fragments = (await self._call_member(view.replica(name), op)).fragments
                if (content, fragment.k, fragment.index) in stored_fragments:
                    return None
                if (content, plan.k, index) not in stored_fragments:
                    candidates.append(name)
        candidates.sort(key=lambda name: holders[name] != fragment.index)
        return view.replica(candidates[0]) if candidates else None

    async def _send_fragment(
        self, disk: RetiredDisk, bucket_id: bytes, fragment: Fragment, holder: Replica
    ) -> None:
        """Send a fragment even if some chunks are lost. Each stripe is rebuilt on its own."""
        upload = self.kernel.coordinator.replicas.write_id(None)
        sent_digests = []
        try:
            for digest in fragment.own_chunks:
                with self._record_errors((MissingChunks, Corrupt, OSError)):
                    await self._send_chunk(disk, digest, holder, upload)
                    sent_digests.append(digest)
            if sent_digests or not fragment.own_chunks:
                reply = await self._call_member(holder, AdoptFragment(bucket_id, fragment))
                if not set(sent_digests).isdisjoint(reply.digests):
                    raise NotReady(f"{holder.name} has not kept all chunks that it was sent.")
                self.progress.fragments += 1
        finally:
            with suppress(DynamoError):  # The pins also expire.
                await holder.call(ChunksDiscard(tuple(sent_digests), upload))

    async def _send_chunk(
        self, disk: RetiredDisk, digest: bytes, member: Replica, upload: bytes = b""
    ) -> None:
        with await self.kernel.cluster.view.transfers.take(CHUNK_BYTES_MAX):
            data = await self._read_disk(partial(disk.read_chunk, digest))
            await member.write_chunk(digest, data, upload)

    async def _read_disk[T](self, call: Callable[[], T]) -> T:
        def on_timeout(*_: object) -> Any:
            self.is_stopped = True
            raise NotReady("The disk does not answer.")

        env = self.kernel.env
        async with self._read_lock:
            if self.is_stopped:
                raise NotReady("The salvage was stopped.")
            result: T = await env.in_thread(call).addTimeout(
                READ_TIMEOUT_S, env.reactor, on_timeout
            )
            return result

    async def _call_member[Reply: PeerReply](
        self, member: Replica, op: PeerRequest[Reply]
    ) -> Reply:
        if not self.kernel.cluster.view.is_healthy(member.name):
            raise NotReady(
                f"{member.name} is down. Start it, or remove it if it is permanently lost."
            )
        return await member.call(op)

    def _members(self) -> list[Replica]:
        view = self.kernel.cluster.view
        return [view.replica(view.name), *other_members(view, view.name)]

    @contextmanager
    def _record_errors(
        self, error_types: tuple[type[Exception], ...] = (DynamoError, OSError)
    ) -> Iterator[None]:
        try:
            yield
        except error_types as error:
            reason = str(error)
            if isinstance(error, OSError):
                reason = f"{error.filename or 'The disk'} cannot be read: {error.strerror}."
            elif isinstance(error, MissingChunks):
                reason = "The folder lacks chunks of a fragment."
            if len(self.progress.errors) < ERRORS_MAX and reason not in self.progress.errors:
                self.progress.errors.append(reason)
