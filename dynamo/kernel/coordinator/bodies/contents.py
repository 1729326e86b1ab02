"""The contents of files on their way between clients and members.

`uploads` and `downloads` move the bytes. This module chooses how: a body may arrive with its
request, or lie on some members already.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.kernel.coordinator.bodies.downloads import ChunkLease, ChunkOrigin, send_spans
from dynamo.kernel.coordinator.bodies.uploads import (
    BodyTransfer,
    ChunkTargets,
    ReceivedBody,
    StagedBody,
    StoredBody,
    StreamedBody,
)
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.coordinator.seams import Cipher, offered
from dynamo.kernel.coordinator.write_order import require_reachable
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import ChunkList, ChunkSpan, ChunkSpans
from dynamo.kernel.model.formats.encryption import encrypts_by_default
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, Part, decode_parts, list_size
from dynamo.kernel.model.record import Version


@attrs.define(eq=False)
class FileContents:
    """The part of a node that receives the contents of files, and streams them to clients."""

    replicas: Replicas
    bodies: BodyTransfer
    cipher: Cipher | None

    async def receive(
        self, upload: Upload, bucket: Bucket, key: bytes, quorum: QuorumOptions, write: bytes
    ) -> ReceivedBody:
        """Read the body of an upload, and bring its chunks to the replicas of `key`.

        `write` is the id of the write.
        """
        body, targets = upload.body, partial(self.targets, bucket, key, quorum)
        if type(body) is StoredBody:
            return await self.bodies.share(body, upload, targets(), write)
        if type(body) is StagedBody:
            return await self._take_staged(upload, body, bucket, targets, write)
        if upload.key is not None or encrypts_by_default(bucket.properties):
            upload = await offered(self.cipher, "encryption").protect(upload, bucket)
        return await self.bodies.receive(upload, targets, write)

    def targets(self, bucket: Bucket, key: bytes, quorum: QuorumOptions) -> ChunkTargets:
        """Return the nodes for the chunks of a file. Raises `QuorumNotMet` if too few are up."""
        prefer = self.replicas.preferences.preference_list
        preference = prefer(bucket.bucket_id, key, quorum.n, quorum.strict)
        require_reachable(preference, quorum.w)
        return ChunkTargets(preference.names, preference.quorums(quorum.w))

    def release_fallbacks(
        self, received: ReceivedBody, bucket: Bucket, key: bytes, quorum: QuorumOptions
    ) -> None:
        """End the upload of a stored version on the nodes that do not own `key`.

        Members may have come or gone since the chunks were sent. The record then went to other
        nodes, and only owners are sure to get it later.
        """
        if not received.draft.chunks:
            return
        prefer = self.replicas.preferences.preference_list
        preference = prefer(bucket.bucket_id, key, quorum.n, quorum.strict)
        if others := [name for name in received.keepers if name not in preference.all_owners]:
            # The record may still be on its way to some of them.
            bodies = self.bodies
            bodies.clock.callLater(
                bodies.timeout, bodies.discard, replace(received, keepers=others)
            )

    async def _take_staged(
        self,
        upload: Upload,
        staged: StagedBody,
        bucket: Bucket,
        targets: Callable[[], ChunkTargets],
        write: bytes,
    ) -> ReceivedBody:
        """Send the chunks of a staged body on. If the bucket encrypts files, read it again."""
        draft = staged.received.draft
        if not encrypts_by_default(bucket.properties):
            return await self.bodies.send_staged(draft, targets(), write)
        view = self.replicas.view
        here = [view.replica(view.name)]
        listed = ChunkList(draft.chunks, draft.sizes)
        pieces = self._send(draft, listed, 0, draft.size, self.bodies.source(here), here)
        again = replace(upload, body=StreamedBody(pieces, draft.size))
        again = await offered(self.cipher, "encryption").protect(again, bucket)
        return await self.bodies.receive(again, targets, write)

    def stream(
        self,
        found: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None = None,
    ) -> AsyncIterator[bytes]:
        """Yield the bytes from `start` up to `stop` of one version, each piece verified.

        `found` is the result of the read that showed the version. If a node fails, the next one
        that may have the bytes is asked. An encrypted version is decrypted. `customer_key` is the
        key that the client sent for it. The errors of `Cipher.content_key` are possible.
        """
        if KEY_META in version.meta:
            return self._decrypted(found, version, start, stop, customer_key)
        return self._stored_bytes(found, version, start, stop)

    async def _decrypted(
        self,
        found: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None,
    ) -> AsyncIterator[bytes]:
        cipher = offered(self.cipher, "encryption")
        content_key = cipher.content_key(version, customer_key)
        decrypt = cipher.decryptor(content_key, await self.parts(found, version), start)
        pieces = self._stored_bytes(found, version, start, stop)
        try:
            async for piece in pieces:
                yield decrypt(piece)
        finally:
            await pieces.aclose()

    async def parts(self, found: ReadResult, version: Version) -> list[Part]:
        """Return the parts in which a version was uploaded, or [] if it came as a whole."""
        told = version.meta.get(PARTS_META)
        if told is None:
            return []
        listed = ChunkList(version.chunks, version.sizes)
        number = listed.first + len(listed.digests) - 1
        last = ChunkSpan.whole(number, listed.digests[-1], list_size(told))
        origin, _ = self._origin(found, version)
        return decode_parts(await origin.fetch(last))

    def _stored_bytes(
        self, found: ReadResult, version: Version, start: int, stop: int
    ) -> AsyncGenerator[bytes, None]:
        """Yield bytes of one version as they are stored, like `stream`, but never decrypted."""
        listed = ChunkList(version.chunks, version.sizes)
        return self._send(version, listed, start, stop, *self._origin(found, version))

    def _send(
        self,
        version: Version,
        listed: ChunkList,
        start: int,
        stop: int,
        origin: ChunkOrigin,
        keepers: Sequence[Replica],
    ) -> AsyncGenerator[bytes, None]:
        """Yield bytes of a version. The `keepers` keep its chunks until the download ends."""
        if not version.chunk_size:
            return _at_once(version.body[start:stop])
        bodies, spans = self.bodies, ChunkSpans(version, listed, start, stop)
        lease = ChunkLease(bodies.rng.randbytes(12).hex(), spans.digests, keepers, bodies.clock)
        return send_spans(spans, origin, lease, bodies.budget)

    def _origin(self, found: ReadResult, version: Version) -> tuple[ChunkOrigin, list[Replica]]:
        """Return where the chunks of a version come from, and the nodes that have to keep them."""
        view, preferences = self.replicas.view, self.replicas.preferences
        ring, bucket_id, key = view.ring, found.bucket.bucket_id, found.key.encode()
        ranking = ring.ranking(ring.partition(bucket_id, key))
        # The replicas that answered the read most likely have the chunks. Any other node may have
        # them too, because it was a fallback or owned the key before the ring changed.
        names = [*found.replicas, *(n for n in ranking if n not in found.replicas)]
        # Ask healthy nodes first, and this node first of all. Nodes that seem to be down come
        # last, because one of them may be up after all and the only one with the chunk.
        names.sort(key=lambda name: (not view.is_healthy(name), name != view.name))
        holders = [view.replica(name) for name in names]
        copies = found.bucket.properties.n or self.replicas.buckets.defaults.n
        owners = preferences.preference_list(bucket_id, key, copies, False).owners
        keeping = dict.fromkeys([*found.replicas, *owners])
        keepers = [view.replica(name) for name in keeping if view.is_healthy(name)]
        return self.bodies.source(holders), keepers


async def _at_once(body: bytes) -> AsyncGenerator[bytes, None]:
    yield body
