"""Updates a version's mutable metadata without rewriting its content, or deletes the version.

A newer version that is written concurrently is always preserved.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from dynamo.errors import CallersFault, NoSuchFile, NotReady, Replaced
from dynamo.features.versioning.reader import changed_by
from dynamo.kernel.coordinator.bodies.uploads import ReceivedBody
from dynamo.kernel.coordinator.client_disconnects import (
    SOON_S,
    never_disconnects,
    require_recent_read,
)
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Attempt, ReadResult, RequestOptions, Upload
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.documents import Document, Documents, join_documents
from dynamo.kernel.model.formats.merge_attributes import least_stamp
from dynamo.kernel.model.formats.versions import NULL, has_versions, record_key
from dynamo.kernel.model.record import Record, Version


class ConcurrentVersions(CallersFault):
    """The tags or ACL of a file cannot be changed while it has siblings."""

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
        known = await replicas.find_bucket(bucket)
        if has_versions(known.properties):
            quorum = replicas.quorum_for(known, options, "read")
            version_id = await changed_by(replicas, known.bucket_id, quorum, key, attempt.write)
    version_id = version_id or current_id
    try:
        names = (bucket, key, version_id)
        return await _write_change(coordinator, names, edit, options, attempt, client_left)
    except Replaced:
        return version_id


async def _write_change(
    coordinator: Coordinator,
    names: tuple[str, str, str],
    edit: Callable[[Version], Mapping[str, str]],
    options: RequestOptions,
    attempt: Attempt | None,
    client_left: Callable[[], bool],
) -> str:
    """Edit the version (bucket, key, version ID). Raise `Replaced` for a superseded retry."""
    clock = coordinator.clock
    write = coordinator.replicas.write_id(attempt)
    with coordinator.replicas.in_flight.work():
        began = clock.seconds()
        found, draft = await _read_change(coordinator, names, edit, write, options)
        kept = await _keep_chunks(coordinator, found, draft, options)
        try:
            if clock.seconds() > began + SOON_S / 2:
                # Pinning the chunks was slow, so reread the version in case it changed.
                began = clock.seconds()
                names = (*names[:2], found.version_id)
                found, draft = await _read_change(coordinator, names, edit, write, options)
                if draft.chunks != kept.draft.chunks:
                    raise NotReady("The file was replaced during this change. Try again.")
            await replace_version(
                coordinator,
                found,
                draft,
                options=options,
                attempt=attempt,
                client_left=require_recent_read(clock, client_left, began),
            )
        except BaseException:
            coordinator.bodies.discard(kept)
            raise
        quorum = coordinator.replicas.quorum_for(found.bucket, options, "write")
        coordinator.contents.release_fallbacks(kept, found.bucket, _record_of(found), quorum)
    return found.version_id


async def _read_change(
    coordinator: Coordinator,
    names: tuple[str, str, str],
    edit: Callable[[Version], Mapping[str, str]],
    write: bytes,
    options: RequestOptions,
) -> tuple[ReadResult, Version]:
    """Read the version (bucket, key, version ID), and return it with its edited revision."""
    bucket, key, version_id = names
    found = await coordinator.get(bucket, key, options=options, version_id=version_id)
    if found.version_id and not version_id:
        found = await coordinator.get(bucket, key, options=options, version_id=found.version_id)
    live = found.record.siblings()
    if found.record.has_write(write):
        for version in live:
            if version.write == write:
                # The earlier attempt may have missed its quorum, so it is replicated again. Its
                # context must not cover siblings that were written since.
                return replace(found, record=Record()), version.change(write, ())
        raise Replaced
    if not live:
        raise NoSuchFile(bucket, key)
    if len(live) > 1:
        raise ConcurrentVersions(bucket, key, len(live))
    notes = _updated_attributes(live[0], edit(live[0]), coordinator.replicas.stamp())
    return found, live[0].change(write, notes)


async def _keep_chunks(
    coordinator: Coordinator, found: ReadResult, draft: Version, options: RequestOptions
) -> ReceivedBody:
    """Pin the chunks that `draft` references on the replicas until it is stored."""
    if not draft.chunks or draft.coded:  # Fragments are not purged during this request.
        return ReceivedBody(draft)
    quorum = coordinator.replicas.quorum_for(found.bucket, options, "write")
    targets = coordinator.contents.targets(found.bucket, _record_of(found), quorum)
    stored = coordinator.contents.stored(found, draft)
    return await coordinator.bodies.share(stored, Upload(body=stored), targets, draft.write)


def _updated_attributes(version: Version, texts: Mapping[str, str], now: int) -> Documents:
    """Return updated attributes, each with a higher timestamp than the value it replaces."""
    held = {note.name: note.stamp for note in version.notes}
    return join_documents(
        Document(name, max(now, held.get(name, 0) + 1, least_stamp(name, text)), text)
        for name, text in texts.items()
    )


async def remove_version(
    coordinator: Coordinator,
    found: ReadResult,
    version: Version,
    *,
    options: RequestOptions,
    attempt: Attempt | None = None,
    client_left: Callable[[], bool] = never_disconnects,
) -> None:
    """Permanently delete `version`, as returned by the read `found`.

    The version survives if its locks changed after that read, even if replicas receive the delete
    first. A newer write to the same record also survives.
    """
    draft = None
    replicas = coordinator.replicas
    if found.bucket.properties.conflicts == "latest":
        draft = version.removal(replicas.write_id(attempt), replicas.stamp())
    shown = replace(found, record=Record({version.actor: version.counter}))
    await replace_version(
        coordinator, shown, draft, options=options, attempt=attempt, client_left=client_left
    )


async def replace_version(
    coordinator: Coordinator,
    found: ReadResult,
    draft: Version | None,
    *,
    options: RequestOptions,
    attempt: Attempt | None = None,
    client_left: Callable[[], bool] = never_disconnects,
) -> None:
    """Overwrite the versions read in `found` with `draft`, or delete them if it is None.

    The replicas must already have the content of `draft`.
    """
    quorum = coordinator.replicas.quorum_for(found.bucket, options, "write")
    bucket_id = found.bucket.bucket_id
    context = found.record.context
    order = WriteRequest(bucket_id, _record_of(found), draft, context, quorum, attempt, client_left)
    await coordinator.replicas.write(order)


def _record_of(found: ReadResult) -> bytes:
    return record_key(found.key, found.version_id or NULL).encode()
