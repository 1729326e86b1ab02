"""Writes set-aside files back into their buckets.

A version keeps its id, timestamp, metadata and stored bytes, so no encryption key is needed. It
gets a new dot, which no earlier purge covers. Its member deletes its copy only after a majority of
the owners has acknowledged the version, and a read of all owners has returned it. A majority could
miss a tombstone that one owner alone has, and that would then delete the version everywhere.
"""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.api.aside import AsideOutcome
from dynamo.common.bounds import BoundedMap
from dynamo.errors import (
    DynamoError,
    MissingChunks,
    NotReady,
    OperationRefused,
    Overloaded,
    QuorumNotMet,
)
from dynamo.features.aside import rules
from dynamo.features.aside.messages import AsideRead, AsideResolve
from dynamo.features.object_lock.rules import lock_reason
from dynamo.features.record_transfer.export import majority_quorum_options
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.handover.gate import HandoverGate, HeldForSnapshots
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.versions import NULL, has_versions, version_id_of
from dynamo.kernel.model.record import EMPTY, Record, Version
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.storage.records.set_aside import SetAsideFile
from dynamo.runtime.locks import Semaphore

WAIT_S = 5.0
"""How long a request waits. The copy of a large file continues in the background."""

CONCURRENCY = 8
JOBS_MAX = 1000

KEPT_FOR_SNAPSHOTS = (
    "The set-aside copies stay during the hold for snapshots. Repeat the restore after the hold, "
    "to free them."
)
KEPT_FOR_OWNERS = (
    "Some set-aside copies stay, because a replica that may know of a later delete did not answer. "
    "Repeat the restore when `dynamo status` shows no other problem, to free them."
)

_JobId = tuple[str, bytes]
"""A member, and the id of one of its files."""


@attrs.define(eq=False, repr=False)
class AsideRestorer:
    """Runs the restores that clients have requested from this node."""

    _coordinator: Coordinator
    _gate: HandoverGate
    _clock: IReactorTime
    _slots: Semaphore = attrs.field(factory=lambda: Semaphore(CONCURRENCY))
    _running: set[_JobId] = attrs.field(factory=set)
    _outcomes: BoundedMap[_JobId, AsideOutcome] = attrs.field(factory=lambda: BoundedMap(JOBS_MAX))
    """The results that no request has collected yet."""

    async def restore(self, member: str, file_ids: Sequence[bytes]) -> list[AsideOutcome]:
        """Start restoring those files that are not in progress, and return the state of each."""
        job_ids = [(member, file_id) for file_id in file_ids]
        if len(self._running.union(job_ids)) > JOBS_MAX:
            raise Overloaded("list of files to restore")
        jobs = ScatterGather[_JobId, None](self._clock)
        for job_id in job_ids:
            if job_id not in self._running and job_id not in self._outcomes:
                self._running.add(job_id)
                jobs.track(job_id, Deferred.fromCoroutine(self._run_job(job_id)))
        await jobs.wait(WAIT_S, lambda: not jobs.pending)
        outcomes = {i: self._outcomes.pop(i, AsideOutcome("running")) for i in set(job_ids)}
        return [outcomes[job_id] for job_id in job_ids]

    async def _run_job(self, job_id: _JobId) -> None:
        outcome = AsideOutcome("failed", f"See the log of {self._coordinator.view.name}.")
        try:
            outcome = await self._slots.run(self._restore_file, *job_id)
        except DynamoError as error:
            outcome = AsideOutcome("failed", str(error))
        finally:
            self._running.remove(job_id)
            self._outcomes[job_id] = outcome

    async def _restore_file(self, member: str, file_id: bytes) -> AsideOutcome:
        view = self._coordinator.view
        file = (await view.replica(member).call(AsideRead(file_id))).file
        if file is None:
            return AsideOutcome("gone")
        table = self._coordinator.buckets.table
        bucket_id = table.get(file.purged_name).bucket_id if file.purged_name else file.bucket_id
        if (bucket := table.live.get(bucket_id)) is None:
            remedy = "Create it again" if file.purged_name else "Undelete it"
            return AsideOutcome("failed", f"Its bucket was deleted. {remedy}, or export the file.")
        if reason := _unrestorable_reason(file, bucket):
            return AsideOutcome("failed", reason)
        file_restore = _FileRestore(self._coordinator, bucket, member, file)
        try:
            live = await file_restore.run()
        except MissingChunks:
            return AsideOutcome("failed", describe_missing_content(file.version))
        if live is None:
            await view.replica(member).call(AsideResolve(file_id, False))
            return AsideOutcome("superseded")
        if not file_restore.reads_all_owners:
            return AsideOutcome("restored", KEPT_FOR_OWNERS)
        try:
            receipt = await self._gate.release_restored(
                file_id, replace(file, bucket_id=bucket_id), live
            )
        except HeldForSnapshots:
            return AsideOutcome("restored", KEPT_FOR_SNAPSHOTS)
        await view.replica(member).call(AsideResolve(receipt.file_id, True))
        return AsideOutcome("restored")


class _FileRestore:
    """One attempt to restore one version."""

    def __init__(
        self, coordinator: Coordinator, bucket: Bucket, member: str, file: SetAsideFile
    ) -> None:
        self._coordinator = coordinator
        self._bucket = bucket
        self._file = file
        self._source = locate_content(coordinator, bucket, member, file)
        self._key = file.key.decode().partition("\0")[0]
        self._version_id = version_id_of(file.key.decode())
        self._options = majority_quorum_options(coordinator, bucket)
        self._keeps_latest = bucket.properties.conflicts == "latest"
        self.reads_all_owners = True
        """False once an owner has not answered."""

    async def run(self) -> Version | None:
        """Return the version once it is served, or None if it is superseded."""
        coordinator = self._coordinator
        version = self._file.version
        if (draft := await self._make_draft()) is None:
            return None
        with VersionImport(
            coordinator, self._bucket, self._file.key, self._options, draft.write
        ) as target:
            if version.chunks:
                await self._copy_content(target)
            # The copy may have taken long. No tombstone is purged between this read and the write.
            with coordinator.replicas.in_flight.track():
                if (draft := await self._make_draft()) is None:
                    return None
                await target.commit(draft, {})
        await coordinator.closer.require_open(self._bucket)
        return await self._verify()

    async def _read(self) -> ReadResult:
        replicas = self._coordinator.replicas
        if self.reads_all_owners:
            owner_count = replicas.quorum_for(self._bucket, self._options, "read").n
            options = replace(self._options, r=owner_count)
            try:
                return await replicas.read(self._bucket, self._key, options, self._version_id)
            except QuorumNotMet:
                self.reads_all_owners = False
        return await replicas.read(self._bucket, self._key, self._options, self._version_id)

    async def _make_draft(self) -> Version | None:
        """Return what to write, or None if the version is superseded."""
        version = self._file.version
        record = (await self._read()).record
        if not rules.find_same_version(version, record):
            if await self._is_superseded(record):
                return None
            for older in record.siblings():
                if reason := lock_reason(older, self._coordinator.wall_ms(), bypass=False):
                    raise OperationRefused("locked", f"It would replace an older version. {reason}")
        write_id = self._coordinator.replicas.write_id(None)
        return rules.make_restoring_draft(
            self._version_id, version, record, write_id, latest=self._keeps_latest
        )

    async def _is_superseded(self, record: Record) -> bool:
        version = self._file.version
        if rules.is_superseded(version, record, latest=self._keeps_latest):
            return True
        if not has_versions(self._bucket.properties):
            return False
        newest = await self._coordinator.get(self._bucket.name, self._key, options=self._options)
        return any(
            rules.would_hide(self._version_id, version, newest.version_id or NULL, current)
            for current in newest.record.siblings()
        )

    async def _verify(self) -> Version | None:
        """Return the version that is served, or None if a concurrent write has won."""
        read_result = await self._read()
        live = rules.find_same_version(self._file.version, read_result.record)
        if live is None:
            if await self._is_superseded(read_result.record):
                return None
            raise NotReady("The file changed during the restore. Try again.")
        if live.coded:  # Its owners have acknowledged it without looking at its content.
            await self._require_readable(read_result, live)
        return live

    async def _copy_content(self, target: VersionImport) -> None:
        body = self._coordinator.contents.stored_body(self._source, self._file.version)
        try:
            await target.receive(Upload(body=body, in_chunks=True, is_plain=True))
        except QuorumNotMet:
            await self._require_readable(self._source, self._file.version)  # It may be the cause.
            raise

    async def _require_readable(self, source: ReadResult, version: Version) -> None:
        """Read a version's content without decrypting it. Raises `MissingChunks`."""
        meta = {name: text for name, text in version.meta.items() if name != KEY_META}
        async for _ in self._coordinator.stream(
            source, replace(version, meta=meta), 0, version.size
        ):
            pass


def _unrestorable_reason(file: SetAsideFile, bucket: Bucket) -> str:
    version_id = version_id_of(file.key.decode(errors="replace"))
    if file.is_corrupt:
        return "Its record is corrupt."
    if not version_id:
        return "It is auxiliary data, such as a part of an upload that was not completed."
    if version_id != NULL and not has_versions(bucket.properties):
        return "It has a version id. Enable versioning for its bucket."
    return ""


def locate_content(
    coordinator: Coordinator, bucket: Bucket, member: str, file: SetAsideFile
) -> ReadResult:
    """Return the source from which the coordinator streams a member's set-aside file."""
    return ReadResult(
        bucket=bucket,
        key=file.key.decode(),
        coordinator=coordinator.view.name,
        replicas=(member,),
        record=EMPTY,
        clocks={},
        bucket_id=file.bucket_id,
    )


def describe_missing_content(version: Version) -> str:
    if version.coded:
        return "It was erasure-coded, and too few of its fragments are on the reachable nodes."
    return "A part of it is corrupt or missing on all reachable nodes."
