"""Coordinates writes and bucket changes while some members run the first release.

Those members cannot reserve dots, so whole writes are forwarded to them. They also drop newer
fields, so writes that need such fields are rejected while they are in the ring. After the first
such write, the cluster no longer admits them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby
from typing import TypeVar

import attrs
from msgspec.structs import replace
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import (
    DynamoError,
    NotReady,
    Overloaded,
    PeerFault,
    PeerUnreachable,
    QuorumNotMet,
    ResultReplaced,
    StorageFault,
    StorageFull,
)
from dynamo.features.first_release.members import first_release_members
from dynamo.features.first_release.messages import Coordinate, CoordinateReply, FirstDraft
from dynamo.features.first_release.tokens import CompatibleContextTokens
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.requests import WriteResult
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import CLOSING, DELETION, Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.wire.context_token import ContextTokenCodec
from dynamo.kernel.wire.protocol import RESERVED_DOTS
from dynamo.text.phrases import format_names

FORWARD_S = 2.0
"""Timeout before a forwarded write fails over to the next node, as in the first release."""

T = TypeVar("T")


@attrs.frozen
class FirstRelease:
    """Implements `FirstReleaseCompat`, which documents the methods."""

    view: ClusterView
    clock: IReactorTime

    def would_damage(self, request: WriteRequest) -> bool:
        draft = request.draft
        if draft is None:
            return False
        newer_fields = draft.notes or draft.sizes or draft.stamp or KEY_META in draft.meta
        return bool(newer_fields) or b"\0" in request.key

    async def exclude(self, feature: str) -> None:
        if older_members := first_release_members(self.view.protocol):
            raise NotReady(
                f"The release on {format_names(older_members)} does not support {feature}. "
                "Upgrade all members, then try again."
            )
        try:
            await self.view.protocol.raise_min_version(RESERVED_DOTS)
        except StorageFault as error:
            raise NotReady(
                f"This node cannot write to its disk. Use another one. {error}"
            ) from error

    async def forward_or_reserve(
        self,
        request: WriteRequest,
        names: Sequence[str],
        stamp: int,
        reserve: Callable[[WriteRequest, Sequence[str]], Awaitable[T]],
    ) -> WriteResult | T:
        older_members = first_release_members(self.view.protocol)
        if not older_members or not any(name in older_members for name in names):
            return await reserve(request, names)
        timeout_s = min(FORWARD_S, request.quorum.timeout)
        refusal: DynamoError | None = None
        for is_older, group in groupby(names, older_members.__contains__):
            if not is_older:
                short_request = replace(
                    request, quorum=attrs.evolve(request.quorum, timeout=timeout_s)
                )
                try:
                    return await reserve(short_request, list(group))
                except (QuorumNotMet, StorageFull, Overloaded) as error:
                    refusal = error
                continue
            for name in group:
                require_client(request.client_left)
                try:
                    pending_reply = self.view.replica(name).call(_make_coordinate(request, stamp))
                    return _make_write_result(
                        request, await pending_reply.addTimeout(timeout_s, self.clock)
                    )
                except TimeoutError:
                    refusal = PeerUnreachable(name, f"did not respond within {timeout_s:g} s")
                except (PeerFault, StorageFault, Overloaded, NotReady) as error:
                    refusal = error
        if isinstance(refusal, QuorumNotMet | StorageFull | Overloaded):
            raise refusal
        raise QuorumNotMet("write", 0, request.quorum.w, str(refusal))

    async def fit_bucket(self, old_state: Bucket, new_state: Bucket) -> Bucket:
        if new_state.exists and _newer_properties(new_state) not in (
            _newer_properties(old_state),
            _NO_NEWER_PROPERTIES,
        ):
            await self.exclude(
                "access keys" if new_state.is_system_entry else "this setting of a bucket"
            )
        if first_release_members(self.view.protocol):
            # Old members drop this timestamp. Raising it would make their later changes lose.
            created_stamp = old_state.made if new_state.generation == old_state.generation else 0
            return replace(new_state, made=created_stamp)
        return new_state

    def context_tokens(self, secrets: Sequence[str | None]) -> ContextTokenCodec:
        return CompatibleContextTokens(secrets, self.view)


def _newer_properties(bucket: Bucket) -> tuple[object, ...]:
    properties = bucket.properties
    documents = [doc for doc in properties.documents if doc.name not in (CLOSING, DELETION)]
    is_live_entry = bucket.is_system_entry and bucket.exists
    return (is_live_entry, properties.entry, properties.public, properties.max_bytes, documents)


_NO_NEWER_PROPERTIES = _newer_properties(Bucket(""))


def _make_coordinate(request: WriteRequest, stamp: int) -> Coordinate:
    quorum = request.quorum
    return Coordinate(
        request.bucket_id,
        request.key,
        None if request.draft is None else FirstDraft.from_version(request.draft),
        None if request.context is None else dict(request.context),
        quorum.n,
        quorum.w,
        quorum.strict,
        quorum.keeps_latest,
        quorum.timeout,
        stamp,
    )


def _make_write_result(request: WriteRequest, reply: CoordinateReply) -> WriteResult:
    if request.draft is not None and reply.version is None:
        raise ResultReplaced
    return WriteResult(
        coordinator=reply.coordinator,
        clocks=reply.clocks,
        replicas=reply.replicas,
        context=reply.context,
        version=reply.version,
    )
