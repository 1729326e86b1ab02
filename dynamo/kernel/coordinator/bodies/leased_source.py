"""Supplies the chunks of a stored file to those replicas of its copy that lack them."""

from contextlib import suppress

import attrs

from dynamo.errors import DynamoError, MissingChunks
from dynamo.kernel.coordinator.bodies.downloads import ChunkLease, ChunkOrigin


@attrs.define(eq=False, repr=False)
class LeasedSource:
    """Takes `_lease` when it is first needed, because the file may be deleted during the copy."""

    _origin: ChunkOrigin
    _lease: ChunkLease
    _may_acquire: bool = True
    missing_chunks: MissingChunks | None = None
    """Set once no node has supplied a chunk."""

    async def fetch(self, digest: bytes) -> bytes:
        await self._acquire()
        try:
            return await self._origin.fetch_chunk(digest)
        except MissingChunks:
            self.missing_chunks = MissingChunks((digest,))
            raise

    async def keep(self) -> None:
        """Try to take the lease now, before any chunk is fetched."""
        with suppress(DynamoError):
            await self._acquire()

    def release(self) -> None:
        self._may_acquire = False
        self._lease.release()

    async def _acquire(self) -> None:
        if self._may_acquire:
            self._may_acquire = False
            await self._lease.acquire()
