"""Gathers the facts on which `rules.decision` and `rules.fit` decide."""

from collections.abc import Collection, Sequence
from functools import partial
from itertools import filterfalse

import attrs

from dynamo.features.disks.rules import plan
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.rebuild.messages import EvictionPoll
from dynamo.features.rebuild.rules.decision import EvictionPollResult, Outage
from dynamo.features.rebuild.rules.fit import ReturnForecast, ReturningSpace
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import host_of, is_first, matches_member_or_host
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.ring.capacity import compute_headroom
from dynamo.kernel.ring.layout.host_disks import list_faulty_members
from dynamo.kernel.ring.layout.layout import without_members
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.speed import OVERLOADS
from dynamo.ops.capacity.fit import DiskUsage
from dynamo.ops.capacity.store import usable_bytes
from dynamo.runtime.outcomes import gather_results

VOTE_TIMEOUT_S = 3.0


def observe_outage(view: Membership) -> Outage:
    """Return the state of the members as this node knows it."""
    identity = view.identity
    names = view.layout.names()
    peers = filter(None, map(view.peers.by_name.get, names))
    running_peers = {peer.member.name: peer.info for peer in peers if peer.is_running}
    disks = {name: info.disks for name, info in running_peers.items() if info and info.disks}
    disks[identity.config.node.host] = identity.disks.entries
    recovering_members = {name for name, info in running_peers.items() if info and info.refill}
    if not identity.node_state.has_all_data:
        recovering_members.add(view.name)
    # A primary process stays in the ring as long as it runs, also with a failing data directory.
    faulty_disks = set(filterfalse(is_first, list_faulty_members(disks)))
    running_evicted = filter(view.layouts.progress.is_running, view.layout.list_fully_evicted())
    silent_members = frozenset(names).difference(running_peers, [view.name], faulty_disks)
    return Outage(
        layout=view.layout,
        ring=view.ring,
        copy_counts=identity.buckets.copy_counts(view.ring.copies),
        single_replica_buckets=tuple(
            bucket.name if bucket_id in identity.buckets.live else f"{bucket.name} (deleted)"
            for bucket_id, bucket in sorted(identity.buckets.by_id.items())
            if bucket.properties.n == 1
        ),
        down=silent_members | faulty_disks,
        overloaded=frozenset(name for name in silent_members if _is_host_overloaded(view, name)),
        recovering=frozenset(recovering_members),
        waiting=frozenset(running_evicted) - faulty_disks,
        older=frozenset(filter(view.protocol.is_refused, names)),
    )


def _is_host_overloaded(view: Membership, name: str) -> bool:
    """Return True if a running process on the host of a member reports overload."""
    names = view.layout.members_of(host_of(name))
    peers = filter(None, map(view.peers.by_name.get, names))
    speeds = [peer.info.speed for peer in peers if peer.is_running and peer.info]
    if view.name in names:
        speeds.append(view.identity.speed)
    return any(speed.stalls in OVERLOADS for speed in speeds)


@attrs.frozen
class EvictionPoller:
    """Asks the other members about an eviction."""

    _kernel: Kernel
    _forecasts: CodeForecaster

    async def collect(
        self, outage: Outage, units: Collection[str], reason: str
    ) -> EvictionPollResult:
        """Collect the votes and, if they suffice, the other findings. Raise `DynamoError`.

        `reason` is passed on to the voters, which report it.
        """
        view = self._kernel.cluster.view
        voters = [host for host in outage.layout.hosts if view.is_healthy(host)]
        poll = EvictionPoll(view.name, reason)
        replies, _ = await query_members(
            view, self._kernel.env.reactor, voters, poll, VOTE_TIMEOUT_S
        )
        votes = sum(set(reply.due).issuperset(units) for reply in replies.values())
        if votes < majority(len(outage.layout.hosts)):
            return EvictionPollResult(votes=votes)
        await view.refresh()
        coded_files = await self._forecasts.forecast() or CodedFilesForecast()
        members = [member for member in view.members() if member.name not in outage.down]
        usage = await self._kernel.env.in_thread(
            partial(_forecast_usage, outage, units, members, coded_files)
        )
        evicted_members = [
            m.name
            for m in outage.ring.members
            if any(matches_member_or_host(m.name, u) for u in units)
        ]
        survey = await self._kernel.redundancy.survey()
        return EvictionPollResult(
            votes=votes,
            silent=await self._find_silent_hosts(outage),
            loss=survey.describe_loss(evicted_members) if evicted_members else "",
            usage=usage,
        )

    async def _find_silent_hosts(self, outage: Outage) -> frozenset[str]:
        """Return the hosts that neither announced their stop nor refuse connections."""
        view = self._kernel.cluster.view
        records = filter(None, map(view.record, sorted(filter(is_first, outage.down))))
        dead_records = [record for record in records if record.liveness is Liveness.DEAD]
        outcomes = await gather_results(map(view.tcp_fallback.probe, dead_records))
        pairs = zip(dead_records, outcomes, strict=True)
        return frozenset(record.name for record, outcome in pairs if outcome != "refused")


async def forecast_return(
    view: Membership, forecasts: CodeForecaster, outage: Outage, names: Collection[str]
) -> ReturnForecast:
    """Gather what decides whether these evicted members fit. Raise `DynamoError`."""
    coded_files = await forecasts.forecast() or CodedFilesForecast()
    members = [member for member in view.members() if member.name not in outage.down]
    _, plain_bytes = await forecasts.in_thread(partial(_measure_data, outage, members, coded_files))
    spaces = {
        m.name: ReturningSpace(
            m.disk.id or m.name, usable_bytes(m.disk), min(m.bytes, m.disk.size - m.disk.free)
        )
        for m in members
        if m.name in names and m.disk is not None
    }
    return ReturnForecast(
        layout=outage.layout,
        ring=outage.ring,
        replicated_bytes=plain_bytes,
        coded_files=coded_files,
        spaces=spaces,
    )


def _measure_data(
    outage: Outage, members: Sequence[MemberStatus], coded_files: CodedFilesForecast
) -> tuple[dict[str, DiskUsage], int]:
    """Return what each member stores, and the logical size of all replicated files."""
    fragment_bytes = coded_files.load(outage.ring)
    disk_uses = {
        m.name: plan.estimate_usage(
            m.name, m.disk, m.bytes - coded_files.coded_bytes(m.name), fragment_bytes[m.name]
        )
        for m in members
        if m.disk is not None
    }
    replicated_bytes = {
        name: max(use.stored - round(fragment_bytes[name]), 0)
        for name, use in disk_uses.items()
        if name not in outage.recovering
    }
    return disk_uses, plan.estimate_logical_bytes(outage.ring, replicated_bytes)


def _forecast_usage(
    outage: Outage,
    units: Collection[str],
    members: Sequence[MemberStatus],
    coded_files: CodedFilesForecast,
) -> float | None:
    """Return the share of its capacity that the cluster would use without `units`. This is slow."""
    old_ring = outage.ring
    new_ring = Ring(
        without_members(outage.layout.next_members, *units), old_ring.partitions, old_ring.copies
    )
    disk_uses, plain_bytes = _measure_data(outage, members, coded_files)
    for member in members:
        if member.disk is not None:
            free_bytes = member.disk.free - compute_headroom(member.disk.size)
            disk_uses[member.name] = disk_uses[member.name]._replace(free=free_bytes)
    capacity = plan.find_capacity(
        new_ring, disk_uses, plan.compute_storage_shares(new_ring, plain_bytes, coded_files)
    )
    return None if capacity is None else (plain_bytes + coded_files.size) / max(capacity.size, 1)
