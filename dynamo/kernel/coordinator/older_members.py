"""The extension point for first-release members, which lack dot reservations and newer fields."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from dynamo.kernel.coordinator.requests import WriteResult
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.wire.context_token import ContextTokenCodec

T = TypeVar("T")


class FirstReleaseCompat(Protocol):
    """Compatibility with first-release members, implemented by `dynamo.features.first_release`.

    Without an implementation, the handshake rejects those members.
    """

    def would_damage(self, request: WriteRequest) -> bool:
        """Return True if a first-release member would corrupt or misreport this write."""

    async def exclude(self, feature: str) -> None:
        """Permanently reject first-release members, because they do not support `feature`.

        Raises `NotReady` if the ring still contains one.
        """

    async def forward_or_reserve(
        self,
        request: WriteRequest,
        names: Sequence[str],
        stamp: int,
        reserve: Callable[[WriteRequest, Sequence[str]], Awaitable[T]],
    ) -> WriteResult | T:
        """Obtain a dot from the first available node in `names`, in a mixed-release cluster.

        A first-release node executes the whole write and yields its result. Newer nodes are passed
        to `reserve`. Raises `QuorumNotMet`, `StorageFull` and `Overloaded`.
        """

    async def fit_bucket(self, old_state: Bucket, new_state: Bucket) -> Bucket:
        """Adapt the bucket update from `old_state` to `new_state` so that all members can store it.

        Raises `NotReady` if that is impossible.
        """

    def context_tokens(self, secrets: Sequence[str | None]) -> ContextTokenCodec:
        """Return a signer whose context tokens all members can verify."""
