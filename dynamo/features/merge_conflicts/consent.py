"""Merges a store that collides with this one, on an operator's word. It needs no majority."""

from itertools import islice, permutations

import attrs

from dynamo.api.merging import MergePreview
from dynamo.errors import CallersFault, DynamoError, NotReady, OperationRefused
from dynamo.features.merge_conflicts.effects import list_effects
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.merging.encounter import TIMEOUT_S, Encounter, Party
from dynamo.kernel.model.merging.store_contents import describe_collisions, list_collisions
from dynamo.kernel.model.merging.store_meeting import has_names_of_down_members, judge_meeting
from dynamo.kernel.model.merging.table_merge import Merge, have_merged, plan_table_merge
from dynamo.text.phrases import format_names

EFFECTS_MAX = 1000


class NoCollision(CallersFault):
    """No running store collides with this one."""

    code = "no_collision"
    http_status = 404


@attrs.frozen
class MergeConsentService:
    """`keep` names a node of the store to keep, and `address` one of the other store."""

    _view: Membership

    async def preview(self, keep: str, address: str) -> MergePreview:
        encounter = await self._read_stores(address)
        preview = self._describe(encounter, _decide(encounter, keep) if keep else None)
        preview.stores = await self._view.meetings.describe_stores(encounter)
        return preview

    async def consent(self, keep: str, address: str) -> MergePreview:
        encounter = await self._read_stores(address)
        merge = _decide(encounter, keep)
        preview = self._describe(encounter, merge)
        await self._view.meetings.merge(encounter, merge)
        return preview

    async def _read_stores(self, address: str) -> Encounter:
        """Read the one store that a member has refused. No other address is contacted."""
        view = self._view
        await view.refresh()
        hellos = (peer.info for peer in view.peers.by_name.values() if peer.is_running)
        refused = {*view.meetings.list_refused()}.union(*(h.refused for h in hellos if h))
        encounters: dict[int, Encounter] = {}
        failure = ""
        for candidate in sorted(refused & {address} if address else refused):
            peer = view.dial_anonymously(candidate)
            try:
                encounter = await view.meetings.read_stores(peer, await peer.hello(TIMEOUT_S))
            except DynamoError as error:
                failure = f"The store at {candidate} cannot be read: {error}"
                continue
            tables = (encounter.local.store.table, encounter.remote.store.table)
            if not have_merged(*tables):
                encounters.setdefault(tables[1].lineage, encounter)
        if len(encounters) > 1:
            addresses = format_names(met.remote.hello.cluster for met in encounters.values())
            detail = (
                f"Several stores collide with this one. Choose one by its address: {addresses}."
            )
            raise OperationRefused("several_stores", detail)
        if not encounters and failure:
            raise NotReady(failure)
        if not encounters:
            place = f" at {address}" if address else ""
            raise NoCollision(
                f"No running store{place} collides with this one. To merge two stores, start a "
                "node of one with a node of the other in cluster.seeds."
            )
        return encounters.popitem()[1]

    def _describe(self, encounter: Encounter, merge: Merge | None) -> MergePreview:
        local, remote = encounter
        collisions = list_collisions(local.store.table.states, remote.store.table.states)
        meeting = self._view.meetings.by_address.get(remote.hello.cluster)
        preview = MergePreview(
            remote.hello.cluster,
            sorted(local.store.names),
            sorted(remote.store.names),
            (meeting and meeting.collisions) or describe_collisions(collisions),
            obstacle=_find_obstacle(encounter),
            choices=[_name_store(local, remote), _name_store(remote, local)],
        )
        if merge is None:
            return preview
        is_local_kept = merge.established.lineage == local.store.table.lineage
        kept, other = (local, remote) if is_local_kept else (remote, local)
        identity = self._view.identity
        now_ms = round(identity.wall_clock() * 1000)
        plan = plan_table_merge(merge, now_ms, identity.buckets.default_copies)
        effects = list_effects(merge, plan, _name_store(kept, other), _name_store(other, kept))
        preview.kept_hosts = sorted(kept.store.names)
        preview.effects = list(islice(effects, EFFECTS_MAX))
        preview.omitted_effects = sum(1 for _ in effects)
        return preview


def _name_store(party: Party, other: Party) -> str:
    """Return a name for which `_decide` keeps this store."""
    return min(party.store.names - other.known_hosts, default=party.host)


def _decide(encounter: Encounter, keep: str) -> Merge:
    """Return the merge that keeps the store of a node. Raises `OperationRefused`.

    If both stores know the name, it must be that of one of the two nodes that have met.
    """
    local, remote = encounter
    if obstacle := _find_obstacle(encounter):
        raise OperationRefused("cannot_merge", obstacle)
    parties = [party for party in (local, remote) if keep in party.known_hosts]
    if len(parties) > 1:  # One store has run on the machines of the other.
        parties = [party for party in parties if keep == party.host]
    if len(parties) != 1:
        raise OperationRefused(
            "ambiguous_store",
            f"{keep!r} does not name one of the two stores. Keep either "
            f"{_name_store(local, remote)} or {_name_store(remote, local)}.",
        )
    verdict = judge_meeting(local.store, remote.store, parties[0].store.table.lineage)
    assert isinstance(verdict, Merge), "consent overrides a collision"
    return verdict


def _find_obstacle(encounter: Encounter) -> str:
    local, remote = encounter
    shared_names = local.store.names & remote.store.names
    advice = "Copy the files of one store to the other instead."
    if not encounter.is_compatible:
        return f"The stores differ in cluster.partitions. {advice}"
    is_replacement = any(
        has_names_of_down_members(a.store, b.store) for a, b in permutations(encounter)
    )
    if len(shared_names) > len(local.store.hosts & remote.store.hosts) and not is_replacement:
        return f"Both stores have a node named {format_names(shared_names)}. {advice}"
    return ""
