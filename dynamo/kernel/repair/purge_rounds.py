"""The four-phase protocol by which all members agree to purge tombstones or obsolete fragments.

The check and purge phases list the candidates. Between them, the drain and fence phases ensure that
no operation or message carries an older state. See `dynamo.kernel.replica.tombstone_responder`.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import NotReady, StorageFault
from dynamo.kernel.background.snapshot_hold import HOLD_CLAUSE, SnapshotHold
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.model.purge_evidence import JournalRound, pack_entries
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.replica.tombstone_responder import ring_id
from dynamo.kernel.ring.layout.host_disks import list_faulty_members
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.control_messages import (
    TombstoneCheck,
    TombstoneCheckReply,
    TombstoneDrain,
    TombstoneFence,
)
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.runtime.locks import Lock
from dynamo.runtime.outcomes import gather_results

POLL_S = 0.1
POLLS_MAX = 200
"""Maximum polls of a draining member before the round is aborted."""

REPLY_TIMEOUT_S = 60.0
"""Seconds to wait for all members' replies in one phase."""

ROUND_ID_LIMIT = 2**62
"""Upper bound of the random round ids."""


class PurgeResult(NamedTuple):
    """The result of a purge round."""

    agreed: list[int]
    """The batch indexes of the candidates that reached the purge phase."""

    votes: list[tuple[bool, ...]]
    """Each member's reply in the purge phase, with this node's last."""


@attrs.define(eq=False, repr=False)
class PurgeRounds:
    """Leads purge rounds with all members."""

    view: ClusterView
    clock: IReactorTime
    rng: Random
    hold: SnapshotHold
    peers: PeerTable
    _unwritable: set[str] = attrs.field(factory=set)
    """The evicted members that have failed a round with a disk error, and still report one."""

    _lock: Lock = attrs.field(factory=Lock)
    """Serializes rounds, because members watch only the keys of each leader's latest round."""

    def participants(self) -> list[str]:
        """Return the participants: ring members and joining nodes, unless removed and down.

        An evicted member that cannot take part is skipped. It then finds that it is outdated.
        """
        view = self.view
        rings = filter(None, (view.ring, view.second_ring))
        names = {member.name for ring in rings for member in ring.members}
        live_members = [m for m in view.members() if m.liveness in ("alive", "suspect")]
        evicted_names = filter(
            view.layout.is_evicted, list_faulty_members({m.name: m.disks for m in live_members})
        )
        names |= {m.name for m in live_members if m.role == "joining"}.difference(evicted_names)
        names -= self._list_blocked_evicted()
        return sorted(name for name in names if not is_abandoned(view, name))

    def _list_blocked_evicted(self) -> set[str]:
        """Return the evicted members that would fail each round. A full one uses its reserve."""
        peers = list(
            filter(None, map(self.peers.by_name.get, self.view.layout.list_fully_evicted()))
        )
        self._unwritable &= {peer.member.name for peer in peers if peer.reported_blocker}
        return self._unwritable | {
            peer.member.name
            for peer in peers
            if peer.health is PeerHealth.UNREACHABLE or (peer.is_outdated and peer.reported_blocker)
        }

    def wait_reason(self, names: Sequence[str], *, needs_steady_ring: bool = True) -> str:
        """Return why a round among these members cannot succeed now, as a clause, or ""."""
        if self.hold.is_active():
            return HOLD_CLAUSE
        if needs_steady_ring and self.view.layout.stage != "steady":
            return "the ring is changing"
        down_members = [name for name in names if not self.view.is_healthy(name)]
        if not down_members:
            return ""
        live_hosts = hosts_of(name for name in names if name not in down_members)
        subject = ", ".join(
            f"each process of {host}" if host in live_hosts else host
            for host in hosts_of(down_members)
        )
        return f"{subject} must be up, because all members have to agree"

    async def run[Candidate: (tuple[bytes, bytes, int], tuple[bytes, bytes, bytes])](
        self,
        names: Sequence[str],
        batch: Sequence[Candidate],
        check: Callable[[str, str, int, tuple[Candidate, ...]], PeerRequest[TombstoneCheckReply]],
        purge: Callable[[str, int, tuple[Candidate, ...]], PeerRequest[TombstoneCheckReply]],
    ) -> PurgeResult | None:
        """Run one round among `names`. `check` and `purge` build the first and last request.

        Return None if no candidate passes the check. Raises the members' errors.
        """
        async with self._lock:
            self._require_all_participants(names)
            local_name = self.view.name
            ring = ring_id(self.view)
            round_id = self.rng.randrange(ROUND_ID_LIMIT)
            request = check(local_name, ring, round_id, tuple(batch))
            replies = await self.collect_replies(names, request)
            approved_indexes = _approved_indexes(
                range(len(batch)), [reply.yes for reply in replies]
            )
            if not approved_indexes:
                return None
            generation = _choose_generation(request, replies)
            keys = tuple([batch[index][:2] for index in approved_indexes])
            keys_by_index = dict(zip(approved_indexes, keys, strict=True))
            journal_round = _make_journal_round(generation, round_id, keys_by_index, replies)
            drain = TombstoneDrain(ring, 0, generation, journal_round)
            fences = await gather_results(self._drain_member(name, drain) for name in names)
            # A member that has returned meanwhile may have read a journal without this round.
            self._require_all_participants(names)
            fence = TombstoneFence(local_name, ring, round_id, keys, tuple(fences), generation)
            approved_indexes = _approved_indexes(
                approved_indexes, await self._collect_votes(names, fence)
            )
            if not approved_indexes:
                return PurgeResult([], [])
            # Purge locally last, so that the candidates are retried if another member fails.
            purge_request = purge(
                local_name, round_id, tuple([batch[index] for index in approved_indexes])
            )
            votes = await self._collect_votes(
                [name for name in names if name != local_name], purge_request
            )
            return PurgeResult(
                approved_indexes, votes + await self._collect_votes([local_name], purge_request)
            )

    def _require_all_participants(self, names: Sequence[str]) -> None:
        if not set(names).issuperset(self.participants()):
            raise NotReady("The list of members has changed.")

    async def _drain_member(self, name: str, drain: TombstoneDrain) -> MessageOrigin:
        """Wait for a member's operations that began before the check, and return its fence.

        The first wait yields the fence. The second covers requests sent before the fence, so that
        only abandoned requests are rejected.
        """
        reply = await self.view.replica(name).call(drain)
        for _ in range(2):
            fence = reply.fence
            poll = TombstoneDrain(drain.ring, reply.mark)
            polls = 0
            while not (reply := await self.view.replica(name).call(poll)).ended:
                polls += 1
                if polls > POLLS_MAX:
                    raise NotReady(f"{name} did not finish its in-flight requests in time.")
                await deferLater(self.clock, POLL_S)  # type: ignore[arg-type]
        return fence

    async def _collect_votes(
        self, names: Sequence[str], op: PeerRequest[TombstoneCheckReply]
    ) -> list[tuple[bool, ...]]:
        return [reply.yes for reply in await self.collect_replies(names, op)]

    async def collect_replies[Reply: PeerReply](
        self, names: Sequence[str], op: PeerRequest[Reply]
    ) -> list[Reply]:
        """Return every member's reply in order, or raise the error of the first that has none."""
        replies, errors = await query_members(self.view, self.clock, names, op, REPLY_TIMEOUT_S)
        self._unwritable.update(name for name in errors if isinstance(errors[name], StorageFault))
        for name in names:
            if name not in replies:
                raise errors.get(name) or NotReady(f"{name} did not respond.")
        return [replies[name] for name in names]


def _choose_generation(check: object, replies: Sequence[TombstoneCheckReply]) -> int:
    """Return a generation that no member has stored yet, or 0 if the round needs none.

    Only tombstones protect against outdated records.
    """
    if isinstance(check, TombstoneCheck):
        return 1 + max(reply.generation for reply in replies)
    return 0


def _make_journal_round(
    generation: int,
    round_id: int,
    keys_by_index: Mapping[int, RecordId],
    replies: Sequence[TombstoneCheckReply],
) -> JournalRound | None:
    """Combine the replies to a check. Return None if the round has no generation."""
    if not generation:
        return None
    evidence = {index: record for reply in replies for index, record in reply.evidence.items()}
    entries = [(*key, evidence[index]) for index, key in keys_by_index.items() if index in evidence]
    stamp = max(reply.stamp for reply in replies)
    return JournalRound(generation, round_id, stamp, pack_entries(entries))


def _approved_indexes(indexes: Sequence[int], votes: list[tuple[bool, ...]]) -> list[int]:
    """Return the batch indexes that every member approved."""
    if any(len(ballot) != len(indexes) for ballot in votes):
        return []
    return [
        index for position, index in enumerate(indexes) if all(ballot[position] for ballot in votes)
    ]
