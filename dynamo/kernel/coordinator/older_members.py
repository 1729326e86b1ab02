"""The seam for members that cannot reserve dots, and drop the fields that they do not know."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from dynamo.kernel.coordinator.requests import WriteResult
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.wire.context_token import ContextTokens

T = TypeVar("T")


class OlderMembers(Protocol):
    """`dynamo.features.first_release.service.FirstRelease` implements it.

    A kernel without it refuses such members in the handshake.
    """

    def would_damage(self, order: WriteOrder) -> bool:
        """Return True if such a member would damage this write, or show it wrongly."""

    async def shut_out(self, what: str) -> None:
        """Refuse such members from now on, because they do not know `what`.

        Raises `NotReady` if the ring has one.
        """

    async def forward_or_reserve(
        self,
        order: WriteOrder,
        names: Sequence[str],
        stamp: int,
        reserve: Callable[[WriteOrder, Sequence[str]], Awaitable[T]],
    ) -> WriteResult | T:
        """Ask the nodes in `names` for a dot, in this order and each in the way that it knows.

        Return the result of a write that an older member has carried out, or else that of
        `reserve(order, names)`. Raises `QuorumNotMet`, `StorageFull` and `Overloaded`.
        """

    async def fit_bucket(self, known: Bucket, wanted: Bucket) -> Bucket:
        """Return the state `wanted`, which follows `known`, in a form that all members can keep.

        Raises `NotReady` if there is none.
        """

    def context_tokens(self, secrets: Sequence[str | None]) -> ContextTokens:
        """Return the signer of tokens that all members can verify."""
