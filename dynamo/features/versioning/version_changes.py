"""Updates a version's mutable metadata without rewriting its content, or deletes the version.

A newer version that is written concurrently is always preserved.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager

from msgspec.structs import replace

from dynamo.errors import CallersFault, NoSuchFile, NotReady, ResultReplaced
from dynamo.features.versioning.reader import find_changed_version
from dynamo.kernel.coordinator.bodies.uploads import ReceivedBody
from dynamo.kernel.coordinator.client_disconnects import READ_AGE_MAX_S, require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import (
    Attempt,
    ReadResult,
    RequestOptions,
    Upload,
    never_disconnects,
)
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import is_huge
from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.merge_attributes import min_attribute_stamp
from dynamo.kernel.model.formats.versions import ERASED, NULL, has_versions, record_key
from dynamo.kernel.model.record import EMPTY, Record, Version


class ConcurrentVersions(CallersFault):
    """The operation needs a file without siblings."""

    code = "concurrent_versions"
    http_status = 409

    def __init__(self, bucket: str, key: str, count: int) -> None:
        super().__init__(
            f"{key!r} in bucket {bucket!r} has {count} siblings. Resolve them first by "
            "overwriting the file."
        )


async def update_attributes(
    coordinator: Coordinator,
    bucket: str,
    key: str,
    edit: Callable[[Version], Mapping[str, str]],
    *,
    options: RequestOptions,
    version_id: str = "",
    current_id: str = "",
    attempt: Attempt | None = None,
    client_left: Callable[[], bool] = never_disconnects,
) -> str:
    """Update the mutable metadata of the current version or of `version_id`, and return its ID.

    `current_id` names the current version if the caller has already read it.
    `edit` returns new attribute values by name, with "" to delete, or raises to abort. Raises
    `NoSuchFile`, and `ConcurrentVersions` if the file has siblings. A retry succeeds without
    another edit, even if the file has changed since the earlier attempt.
    """
    replicas = coordinator.replicas
    if attempt is not None and not version_id:
        bucket_info = await replicas.find_bucket(bucket)
        if has_versions(bucket_info.properties):
            quorum = replicas.quorum_for(bucket_info, options, "read")
            version_id = await find_changed_version(
                replicas, bucket_info.bucket_id, quorum, key, attempt.write
            )
    version_id = version_id or current_id
    try:
        version_ref = (bucket, key, version_id)
        return await _write_change(coordinator, version_ref, edit, options, attempt, client_left)
    except ResultReplaced:
        return version_id


async def _write_change(
    coordinator: Coordinator,
    version_ref: tuple[str, str, str],
    edit: Callable[[Version], Mapping[str, str]],
    options: RequestOptions,
    attempt: Attempt | None,
    client_left: Callable[[], bool],
) -> str:
    """Edit the version (bucket, key, version ID). Raise `ResultReplaced` for a superseded retry."""
    clock = coordinator.clock
    write_id = coordinator.replicas.write_id(attempt)
    with ExitStack() as scope:
        scope.enter_context(coordinator.replicas.in_flight.track())
        read_at = clock.seconds()
        read_result = await _read_version(coordinator, version_ref, replace(options, brief=True))
        if stripped_versions := [v for v in read_result.record.siblings() if v.stripped]:
            if any(map(is_huge, stripped_versions)):
                await coordinator.contents.long_list_lock.acquire()
                scope.callback(coordinator.contents.long_list_lock.release)
            read_at = clock.seconds()
            read_result = await _read_version(coordinator, version_ref, options)
        read_result, version, draft = _edit_version(coordinator, read_result, edit, write_id)
        async with _keep_chunks(coordinator, read_result, version, draft, options):
            if clock.seconds() > read_at + READ_AGE_MAX_S / 2:
                # Pinning the chunks was slow, so reread the version in case it changed.
                read_at = clock.seconds()
                version_ref = (*version_ref[:2], read_result.version_id)
                read_result = await _read_version(coordinator, version_ref, options)
                read_result, _, draft = _edit_version(coordinator, read_result, edit, write_id)
                if draft.chunks != version.chunks:
                    raise NotReady("The file was replaced during this change. Try again.")
            await replace_version(
                coordinator,
                read_result,
                draft,
                options=options,
                attempt=attempt,
                client_left=require_recent_read(clock, client_left, read_at),
            )
    return read_result.version_id


async def _read_version(
    coordinator: Coordinator, version_ref: tuple[str, str, str], options: RequestOptions
) -> ReadResult:
    """Read the version (bucket, key, version ID), with its context."""
    bucket, key, version_id = version_ref
    read_result = await coordinator.get(bucket, key, options=options, version_id=version_id)
    # A read by id would return a delete marker as if it were a file.
    if read_result.version_id and not version_id and read_result.record.siblings():
        return await coordinator.get(
            bucket, key, options=options, version_id=read_result.version_id
        )
    return read_result


def _edit_version(
    coordinator: Coordinator,
    read_result: ReadResult,
    edit: Callable[[Version], Mapping[str, str]],
    write_id: bytes,
) -> tuple[ReadResult, Version, Version]:
    """Return what a change supersedes, the version that was read, and its edited revision."""
    bucket = read_result.bucket.name
    key = read_result.key
    siblings = read_result.record.siblings()
    if read_result.record.has_write(write_id):
        for version in siblings:
            if version.write == write_id:
                # The earlier attempt may have missed its quorum, so it is replicated again. Its
                # context must not cover siblings that were written since.
                return replace(read_result, record=Record()), version, version.change(write_id, ())
        raise ResultReplaced
    if not siblings:
        raise NoSuchFile(bucket, key)
    if len(siblings) > 1:
        raise ConcurrentVersions(bucket, key, len(siblings))
    notes = _updated_attributes(siblings[0], edit(siblings[0]), coordinator.replicas.stamp())
    return read_result, siblings[0], siblings[0].change(write_id, notes)


async def renew_dot(
    coordinator: Coordinator,
    read_result: ReadResult,
    version: Version,
    *,
    options: RequestOptions,
    client_left: Callable[[], bool],
) -> None:
    """Write a sibling again under a new dot. This supersedes all earlier dots of its actor."""
    draft = version.change(coordinator.replicas.write_id(None), ())
    base = replace(read_result, record=Record({version.actor: version.counter}))
    async with _keep_chunks(coordinator, read_result, version, draft, options):
        await replace_version(coordinator, base, draft, options=options, client_left=client_left)


@asynccontextmanager
async def _keep_chunks(
    coordinator: Coordinator,
    read_result: ReadResult,
    version: Version,
    draft: Version,
    options: RequestOptions,
) -> AsyncIterator[None]:
    """Keep the chunks of `version` while the block stores its revision `draft`."""
    with ExitStack() as scope:
        pinned_body = await _pin_chunks(coordinator, read_result, version, draft, options, scope)
        try:
            yield
        except BaseException:
            coordinator.bodies.discard(pinned_body)
            raise
        quorum = coordinator.replicas.quorum_for(read_result.bucket, options, "write")
        coordinator.contents.release_fallbacks(
            pinned_body, read_result.bucket, _record_key_of(read_result), quorum
        )


async def _pin_chunks(
    coordinator: Coordinator,
    read_result: ReadResult,
    version: Version,
    draft: Version,
    options: RequestOptions,
    scope: ExitStack,
) -> ReceivedBody:
    """Pin the chunks of `version` until its revision `draft` is stored, or `scope` exits."""
    if not draft.chunks or draft.coded:  # Fragments are not purged during this request.
        return ReceivedBody(draft)
    if lease := await coordinator.contents.lease_version(read_result, version, 0, version.size):
        scope.callback(lease.release)
        return ReceivedBody(draft)
    quorum = coordinator.replicas.quorum_for(read_result.bucket, options, "write")
    targets = coordinator.contents.select_targets(
        read_result.bucket, _record_key_of(read_result), quorum
    )
    stored_body = coordinator.contents.stored_body(read_result, draft)
    return await coordinator.bodies.share(
        stored_body, Upload(body=stored_body), targets, draft.write
    )


def _updated_attributes(version: Version, new_values: Mapping[str, str], stamp: int) -> Documents:
    """Return updated attributes, each with a higher timestamp than the value it replaces."""
    old_stamps = {note.name: note.stamp for note in version.notes}
    return join_documents(
        Document(
            name, max(stamp, old_stamps.get(name, 0) + 1, min_attribute_stamp(name, text)), text
        )
        for name, text in new_values.items()
    )


async def remove_version(
    coordinator: Coordinator,
    read_result: ReadResult,
    version: Version,
    *,
    options: RequestOptions,
    attempt: Attempt | None = None,
    client_left: Callable[[], bool] = never_disconnects,
) -> None:
    """Permanently delete `version`, one of those in `read_result`.

    The version survives if its locks changed after that read, even if replicas receive the delete
    first. A newer write to the same record also survives.
    """
    draft = None
    replicas = coordinator.replicas
    if read_result.bucket.properties.conflicts == "latest":
        draft = version.removal(replicas.write_id(attempt), replicas.stamp())
        if read_result.version_id == NULL and has_versions(read_result.bucket.properties):
            draft = name_erased_version(draft, version)
    removal_base = replace(read_result, record=Record({version.actor: version.counter}))
    await replace_version(
        coordinator, removal_base, draft, options=options, attempt=attempt, client_left=client_left
    )


def name_erased_version(tombstone: Version, null: Version) -> Version:
    """Record which version `null` was deleted by its id, so that mirrors erase only its copy."""
    notes = join_documents(tombstone.notes, (Document(ERASED, null.stamp, ""),))
    return replace(tombstone, notes=notes)


async def replace_version(
    coordinator: Coordinator,
    read_result: ReadResult,
    draft: Version | None,
    *,
    options: RequestOptions,
    attempt: Attempt | None = None,
    client_left: Callable[[], bool] = never_disconnects,
) -> None:
    """Overwrite the versions in `read_result` with `draft`, or delete them if it is None.

    The replicas must already have the content of `draft`.
    """
    quorum = coordinator.replicas.quorum_for(read_result.bucket, options, "write")
    bucket_id = read_result.bucket.bucket_id
    context = read_result.record.context
    request = WriteRequest(
        bucket_id, _record_key_of(read_result), draft, context, quorum, attempt, client_left
    )
    await coordinator.replicas.write(request)


def make_empty_read(
    coordinator: Coordinator, bucket: Bucket, key: str, version_id: str
) -> ReadResult:
    """Name a version's record for `replace_version` or `remove_version`, without reading it."""
    return ReadResult(
        bucket=bucket,
        key=key,
        coordinator=coordinator.name,
        replicas=(),
        record=EMPTY,
        clocks={},
        version_id=version_id,
    )


def _record_key_of(read_result: ReadResult) -> bytes:
    return record_key(read_result.key, read_result.version_id or NULL).encode()
