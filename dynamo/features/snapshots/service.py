"""Starts and ends the hold for snapshots."""

from collections.abc import Iterator

import attrs

from dynamo.api.problems import Remedy
from dynamo.errors import NotReady
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.background.snapshot_hold import HOLD_ENTRY, decode_hold, encode_hold
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.peer_messages import BucketMerge, BucketRead
from dynamo.ops.cluster.roster import require_upgraded
from dynamo.ops.health.messages import HealthRead
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names, format_seconds

CONFIRM_TIMEOUT_S = 4.0

IN_SPARE_PROBLEM = ("compaction_pending", "warn")
"""How a member reports that its database is in a spare directory."""


@attrs.frozen
class SnapshotHoldService:
    """Implements `ProblemSource`."""

    _kernel: Kernel

    async def hold(self, seconds: int) -> int:
        """Hold for at least `seconds`, and return the end in Unix milliseconds.

        Raises `DynamoError` unless every running member has stored the hold, and has its database
        on its own disk.
        """
        coordinator = self._kernel.coordinator
        coordinator.replicas.require_joined()
        require_upgraded(coordinator.view, self._list_running())
        hold = self._kernel.background.snapshot_hold
        until_ms = coordinator.wall_ms() + 1000 * seconds
        properties = encode_hold(until_ms)

        def extend(current: BucketProperties) -> BucketProperties:
            return current if hold.seconds_until(decode_hold(current)) > seconds else properties

        await coordinator.buckets.create_or_update(HOLD_ENTRY, properties, change=True, edit=extend)
        confirmed_ms = await self._confirm(until_ms)
        # This comes second, because a database may still leave until its member has the hold.
        await self._require_databases_home()
        return confirmed_ms

    async def release(self) -> bool:
        """End the hold. Return False if there was none, or it had expired."""
        coordinator = self._kernel.coordinator
        coordinator.replicas.require_joined()
        was_active = self._kernel.background.snapshot_hold.is_active()
        await coordinator.buckets.create_or_update(HOLD_ENTRY, encode_hold(0), change=True)
        return was_active

    def list_down_members(self) -> list[str]:
        """Return the members that do not serve. They learn of a hold before they free anything."""
        return sorted(set(self._kernel.cluster.view.layout.names()) - set(self._list_running()))

    def problems(self) -> Iterator[Problem]:
        if remaining_s := self._kernel.background.snapshot_hold.seconds_left():
            yield Problem(
                "snapshot_hold",
                "note",
                "snapshots",
                f"The hold for snapshots lasts another {format_seconds(remaining_s)}.",
                "Until then, no data that has moved is freed, some delivered hints stay, and no "
                "ring change completes.",
                (Remedy("End it once all snapshots are taken.", "dynamo snapshot release"),),
            )

    def _list_running(self) -> list[str]:
        view = self._kernel.cluster.view
        peers = (p for p in view.peers.by_name.values() if p.is_running and not p.is_outdated)
        return [view.name, *filter(view.layout.may_hold_data, (p.member.name for p in peers))]

    async def _confirm(self, until_ms: int) -> int:
        """Send the hold to all running members, and return the earliest end that one has stored."""
        view = self._kernel.cluster.view
        clock = self._kernel.env.reactor
        names = self._list_running()
        merge = BucketMerge((self._kernel.storage.buckets.get(HOLD_ENTRY),))
        merged, _ = await query_members(view, clock, names, merge, CONFIRM_TIMEOUT_S)
        # A member with a failing disk merges in memory, but reads only what is durable.
        read = BucketRead(HOLD_ENTRY)
        replies, _ = await query_members(view, clock, merged, read, CONFIRM_TIMEOUT_S)
        ends_ms = {
            name: decode_hold(reply.buckets[0].properties) for name, reply in replies.items()
        }
        if unconfirmed := [name for name in names if ends_ms.get(name, 0) < until_ms]:
            raise _describe_silence(unconfirmed)
        return min(ends_ms.values())

    async def _require_databases_home(self) -> None:
        """Raise `NotReady` if a database is in a spare directory, which a snapshot lacks."""
        view = self._kernel.cluster.view
        names = self._list_running()
        clock = self._kernel.env.reactor
        replies, _ = await query_members(view, clock, names, HealthRead(), CONFIRM_TIMEOUT_S)
        for reply in replies.values():
            for problem, _ in reply.problems:
                if (problem.code, problem.severity) == IN_SPARE_PROBLEM:
                    raise _make_refusal(
                        f"{problem.says} A snapshot would lack it, so take no snapshots yet. Try "
                        "again when it is back. If this persists, run `dynamo doctor`."
                    )
        if silent_names := [name for name in names if name not in replies]:
            raise _describe_silence(silent_names)


def _describe_silence(names: list[str]) -> NotReady:
    return _make_refusal(
        f"{format_names(names)} did not confirm the hold, so take no snapshots yet. Try again. If "
        "this persists, run `dynamo doctor`."
    )


def _make_refusal(message: str) -> NotReady:
    error = NotReady(message)
    error.code = "hold_unconfirmed"  # This node is ready, so clients need no other one.
    return error
