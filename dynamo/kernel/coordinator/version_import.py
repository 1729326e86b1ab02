"""Imports a version that was written elsewhere, such as in a backup or in another cluster.

Unlike `Coordinator.put`, an import lets the caller set the timestamp, ETag and metadata, and writes
exactly the record that it names. The caller checks quotas and object locks.
"""

import attrs

from dynamo.kernel.coordinator.bodies.uploads import ReceivedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import RequestOptions, Upload
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Context, Version


@attrs.define(eq=False, repr=False)
class VersionImport:
    """A context manager for one version: `receive` its content, then `commit` it.

    Leaving the block without a successful commit frees the chunks that no record references.
    """

    _coordinator: Coordinator
    _bucket: Bucket
    _record_key: bytes
    _options: RequestOptions
    _write_id: bytes = b""
    """The id of the write. By default it is random."""

    _uncommitted: list[ReceivedBody] = attrs.field(init=False, factory=list)

    def __enter__(self) -> VersionImport:
        self._write_id = self._write_id or self._coordinator.replicas.write_id(None)
        return self

    def __exit__(self, *_: object) -> None:
        while self._uncommitted:
            self._coordinator.bodies.discard(self._uncommitted.pop())

    async def receive(self, upload: Upload) -> Version:
        """Replicate the content, or one part of it, and return a new version that references it."""
        received = await self._coordinator.contents.receive(
            upload, self._bucket, self._record_key, self._quorum(), self._write_id
        )
        self._uncommitted.append(received)
        await received.wait_until_stored()
        return received.draft

    async def commit(self, version: Version, context: Context | None = None) -> None:
        """Write a version built from the result of `receive`. `context` is as in
        `Coordinator.put`."""
        coordinator = self._coordinator
        bucket = self._bucket
        key = self._record_key
        quorum = self._quorum()  # The ring may have changed while the content arrived.
        await coordinator.replicas.write(
            WriteRequest(bucket.bucket_id, key, version, context, quorum)
        )
        bodies, self._uncommitted = self._uncommitted, []
        for received in bodies:
            coordinator.contents.release_fallbacks(received, bucket, key, quorum)

    def _quorum(self) -> QuorumOptions:
        return self._coordinator.replicas.quorum_for(self._bucket, self._options, "write")
