"""Deletes one sibling of a file in a bucket without versioning, and keeps the others.

A causal context has no gaps: if it covers a dot, it covers all earlier ones of that actor. Siblings
with such dots are first written again, each in place of itself. After a failure at any step, all
other siblings therefore still exist.
"""

from collections.abc import Callable
from operator import attrgetter

from msgspec.structs import replace

from dynamo.errors import NoSuchVersion
from dynamo.features.versioning.version_changes import remove_version, renew_dot, replace_version
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, Attempt, ReadResult
from dynamo.kernel.model.record import Record


async def delete_sibling(
    coordinator: Coordinator,
    bucket: str,
    key: str,
    sibling_id: str,
    attempt: Attempt | None,
    client_left: Callable[[], bool],
) -> None:
    """Raise `NoSuchVersion` for an unknown id, since its content may exist under a new one."""
    client_left = require_recent_read(coordinator.clock, client_left)
    with coordinator.replicas.in_flight.track() as epoch:
        file = await coordinator.get(bucket, key, options=STRICT)
        if attempt is not None and file.record.has_write(attempt.write):
            return
        versions = sorted(file.record.versions, key=attrgetter("counter"))
        sibling = next((version for version in versions if version.id == sibling_id), None)
        if sibling is None or sibling.deleted:
            raise NoSuchVersion(
                f"The file has no sibling {sibling_id!r}. Read it again for the present ids."
            )
        if file.bucket.properties.conflicts == "latest":
            await remove_version(
                coordinator, file, sibling, options=STRICT, attempt=attempt, client_left=client_left
            )
            return
        await _replicate_to_majority(coordinator, file, epoch)
        # A retried write may have several dots.
        context = {v.actor: v.counter for v in versions if v.write == sibling.write}
        handled_writes = {sibling.write}
        for version in versions:
            is_covered = version.counter <= context.get(version.actor, 0)
            if is_covered and not version.deleted and version.write not in handled_writes:
                await renew_dot(coordinator, file, version, options=STRICT, client_left=client_left)
                handled_writes.add(version.write)
        covered = replace(file, record=Record(context))
        await replace_version(
            coordinator, covered, None, options=STRICT, attempt=attempt, client_left=client_left
        )


async def _replicate_to_majority(coordinator: Coordinator, file: ReadResult, epoch: int) -> None:
    """A failed attempt may have left a sibling's new dot on a single replica."""
    replicas = coordinator.replicas
    record_id = file.bucket.bucket_id, file.key.encode()
    quorum = replicas.quorum_for(file.bucket, STRICT, "read")
    copies = (await replicas.reader.read(*record_id, quorum, False)).records
    await replicas.write_back.ensure_majority(record_id, file.record, copies, quorum, epoch)
