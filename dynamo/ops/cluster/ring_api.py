"""The API for ring changes: planning, decommissioning this node, and removing dead nodes.

A plan computes a whole ring, which takes many seconds for a thousand nodes. Plans therefore run in
a thread, one at a time.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from math import inf
from shlex import quote
from typing import Any

import attrs
import msgspec
from msgspec import UNSET
from twisted.internet.defer import Deferred

from dynamo.api import ring as api
from dynamo.errors import (
    BadRequest,
    NoSuchMember,
    OperationRefused,
    Overloaded,
    TooFewVotes,
    marking_rejections,
)
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.hosts import host_of, hosts_of, members_by_host
from dynamo.kernel.interfaces import ClusterView, MemberStatus, RingChangeStatus
from dynamo.kernel.membership.layout.ring_changes import Action, HostRemovalService
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.kernel.ring.layout.change_plan import (
    LIVE_STATES,
    ChangeKind,
    ChangePlan,
    DataUsage,
    ReceiveRates,
    RingChange,
    describe_refusal,
    estimate_change,
    members_after,
)
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.capacity.fit import DiskForecast, warn_of_shortage
from dynamo.ops.capacity.plans import SpacePlanner
from dynamo.ops.cluster.addressee import NODE_HEADER, require_addressee
from dynamo.ops.erasure_coding_forecasts import (
    ErasureCodingForecast,
    ErasureCodingForecaster,
    FragmentMoveEstimate,
)
from dynamo.rest.serving import serve
from dynamo.runtime.worker_threads import Executor
from dynamo.text.phrases import format_names

ASSUMED_RATES = ReceiveRates(2000, 32 * 1024 * 1024)
"""The assumed keys and bytes per second per member, when no transfer can be measured."""

CHANGES: tuple[ChangeKind, ...] = ("join", "leave", "remove", "weight", "zone")
MOVES_LISTED = 1000
"""The default `limit` on the moves listed in a plan."""
NEWCOMER = RingMember("newcomer", zone="z1", weight=1.0)
"""The default zone and weight for planning the join of a node that has not announced itself."""

NO_MAJORITY = (
    "With the nodes that are up now, some files lack a majority of their replicas. Requests for "
    "them can fail, and a ring change can affect further files. First start the other nodes."
)

_DECIMAL = re.compile(r"[0-9]{1,9}(\.[0-9]{1,30})?")

_REFUSED = OperationRefused(
    "change_under_way",
    ("Another ring change must finish first. Other reasons have their own codes."),
)


def _list_hosts(removal: api.RemoveJson) -> list[str]:
    """Return the distinct nodes to remove, or raise `BadRequest`."""
    if removal.name is not UNSET and removal.names is UNSET:
        return [removal.name]
    if removal.name is UNSET and removal.names:
        return list(dict.fromkeys(removal.names))
    raise BadRequest("bad_body", "Specify either name, or a list of at least one in names.")


@attrs.define(eq=False, repr=False)
class RingApi:
    """The routes `/v1/ring/plan`, `/v1/cluster/leave` and `/v1/cluster/remove`."""

    view: ClusterView
    ring_changes: HostRemovalService
    redundancy: RedundancyService

    change_progress: Callable[[], RingChangeStatus]
    """Returns the progress of the current ring change."""

    in_thread: Executor
    """Runs a long computation outside the reactor's thread."""

    copies: int
    """The default replication factor (N)."""

    bytes_by_copies: Callable[[], Mapping[int, int]] = dict
    """Returns this node's bytes for each replication factor that a bucket has."""

    codes: ErasureCodingForecaster = attrs.field(factory=ErasureCodingForecaster)

    space: SpacePlanner | None = None

    _is_planning: bool = False

    app = ApiRoutes()

    @serve(app, api.plan_change)
    @describe(
        "Cluster",
        balancing="slow",
        errors=(
            NoSuchMember,
            OperationRefused("already_member", "The node is in the ring already."),
            OperationRefused("evicted", "The node is evicted, and has no share to change."),
        ),
    )
    async def plan_change(self, request: Request, query: api.PlanQuery) -> api.PlanJson:
        change = parse_ring_change(query)
        limit = query.get("limit", MOVES_LISTED)
        await self.view.refresh()
        forecast = await self.codes.forecast()
        coded_files = forecast or ErasureCodingForecast()
        data = await self.space.measure(coded_files) if self.space else None
        layout = layout_of(self.view)
        members = {m.name: m for m in self.view.members()}
        livenesses = {name: str(member.liveness) for name, member in members.items()}
        # A node that is already running has announced its processes.
        process_count = len(members_by_host(members).get(change.name, ()))
        change = _split_removed_hosts(
            msgspec.structs.replace(change, processes=max(process_count, 1)), layout
        )
        next_members = _plan_members(change, layout, members)
        # The node that is to join need not be running yet. The plan counts it as up.
        alive = {member.name for member in next_members if member.name not in livenesses}
        alive |= {name for name, liveness in livenesses.items() if liveness in LIVE_STATES}
        restoring = {name for name, member in members.items() if member.refill is not None}
        stored_data = _replicated_data(members.values(), coded_files)
        ring = self.view.ring
        rates = _transfer_rates(self.change_progress())
        bytes_by_copies = self.bytes_by_copies()
        refusal = self._find_refusal(change, layout, livenesses)

        def compute() -> api.PlanJson:
            change_plan = estimate_change(
                ring,
                next_members,
                alive=alive,
                usage=stored_data,
                rates=rates,
                limit=limit,
                restoring=restoring,
                bytes_by_copies=bytes_by_copies,
            )
            fragments = FragmentMoveEstimate()
            next_ring = Ring(next_members, ring.partitions, ring.copies)
            if forecast is not None:
                fragments = forecast.plan_change(ring, next_ring, alive - restoring)
            plan_json = _plan_json(change, change_plan, refusal, fragments, rates)
            if data is not None and (disks := data.forecast(next_ring)) is not None:
                _add_fit(plan_json, change, disks)
            return plan_json

        return await self._add_obstacles(await self._compute_plan(compute), change)

    async def _add_obstacles(self, plan_json: api.PlanJson, change: RingChange) -> api.PlanJson:
        if change.kind == "remove":
            plan_json.loss = await self._describe_loss(change.hosts) or None
        if change.kind == "remove" or change.kind == "leave":
            votes = await self.ring_changes.find_missing_votes(change.kind, change.hosts, True)
            plan_json.missing_votes = votes or UNSET
        return plan_json

    @serve(app, api.leave_cluster)
    @describe("Cluster", balancing="once", headers=NODE_HEADER, errors=(NoSuchMember, _REFUSED))
    async def leave_cluster(self, request: Request, body: api.LeaveJson) -> api.StartedChangeJson:
        require_addressee(request, self.view.name)
        if body.cancel and body.force:
            raise BadRequest("bad_body", "Specify either cancel or force, not both.")
        name = host_of(self.view.name)
        request.audit_note = AuditNote.for_target(name, cancel=body.cancel, force=body.force)
        _require_not_evicted(self.view.layout, name)
        await self._require_votes("cancel" if body.cancel else "leave", [name], body.force)
        ring_changes = self._ring_changes_if_connected(request)
        if body.cancel:
            return await self._start(ring_changes.cancel_leave(), f"{name} stays in the ring")
        return await self._start(
            ring_changes.leave(force=body.force),
            f"{name} serves until the other members have copied its data, and then leaves the ring",
        )

    @serve(app, api.remove_member)
    @describe("Cluster", balancing="once", errors=(NoSuchMember, _REFUSED))
    async def remove_member(self, request: Request, body: api.RemoveJson) -> api.StartedChangeJson:
        hosts = _list_hosts(body)
        request.audit_note = AuditNote.for_target(
            ", ".join(hosts), force=body.force, accept_loss=body.accept_loss
        )
        names = format_names(hosts)
        its, it, leaves = ("its", "it", "leaves") if len(hosts) == 1 else ("their", "them", "leave")
        if not body.accept_loss and (loss := await self._describe_loss(hosts)):
            raise OperationRefused(
                "last_copies",
                f"{names} cannot hand over {its} data. {loss} Try to start {it} again first. "
                f'Only if {its} disks are permanently lost, send {{"accept_loss": true}}.',
            )
        await self._require_votes("remove", hosts, body.force)
        return await self._start(
            self._ring_changes_if_connected(request).remove(*hosts, force=body.force),
            f"{names} {leaves} the ring once the other members have re-replicated {its} data",
        )

    def _find_refusal(
        self, change: RingChange, layout: Layout, liveness: Mapping[str, str]
    ) -> str | None:
        if change.kind == "leave" and layout.is_evicted(change.name):
            return _describe_eviction(change.name)
        if change.kind == "remove" and self.ring_changes.can_drop_old_ring(layout, change.hosts):
            hosts = tuple(filter(layout.in_ring, change.hosts))
            if not hosts:
                return None
            change = RingChange("remove", hosts[0], others=hosts[1:])
            layout = layout.without_old_ring()
        return describe_refusal(change, layout, liveness, self.copies, self.view.name)

    async def _require_votes(self, action: Action, hosts: Sequence[str], force: bool) -> None:
        with marking_rejections():
            if advice := await self.ring_changes.find_missing_votes(action, hosts, force):
                raise TooFewVotes(advice)

    async def _describe_loss(self, hosts: Sequence[str]) -> str:
        """Describe the data that removing hosts may lose. Those that are not removable lose none.

        Each is assessed alone, while the others count as down. So a write that only two of them
        have acknowledged is found.
        """
        view = self.view
        members = {
            host: view.ring.members_of(host) or view.layout.members_of(host) for host in hosts
        }
        dead_hosts = [
            host
            for host, names in members.items()
            if names and host not in view.layout.removed and not any(map(view.is_healthy, names))
        ]
        if not dead_hosts:
            return ""
        survey = await self.redundancy.survey()
        losses = {
            host: survey.describe_loss(members[host])
            if survey.ring.members_of(host)
            else survey.describe_merge_loss(members[host])
            for host in dead_hosts
        }
        if len(hosts) == 1:
            return losses[hosts[0]]
        return " ".join(f"{host}: {loss}" for host, loss in losses.items() if loss)

    def _ring_changes_if_connected(self, request: Request) -> HostRemovalService:
        # After a long process pause, the client may have timed out and no longer expect the change.
        require_client(request.check_client_left)
        return self.ring_changes

    async def _start(self, change: Awaitable[Layout], summary: str) -> api.StartedChangeJson:
        """Wait until a ring change has started, and return the response.

        If another change is running, raise `OperationRefused` with its status and estimated end.
        """
        try:
            layout = await change
        except OperationRefused as error:
            if error.code != "change_under_way":
                raise
            await self.view.refresh()
            current_change = change_json(self.view, self.ring_changes, self.change_progress())
            raise OperationRefused(
                error.code, f"{error} {_describe_wait(current_change)}".rstrip()
            ) from None
        detail = f"{summary}. GET /v1/cluster shows the progress under `change`."
        node = host_of(self.view.name)
        return api.StartedChangeJson("Success", node, layout.version, layout.stage, detail)

    async def _compute_plan(self, work: Callable[[], api.PlanJson]) -> api.PlanJson:
        """Compute a plan in a thread. Raise `Overloaded` if another is being computed.

        The computation cannot be cancelled, so it holds the slot even if its client disconnects.
        """
        if self._is_planning:
            raise Overloaded("queue for ring plans")
        self._is_planning = True
        plan_ready: Deferred[api.PlanJson] = Deferred()
        self.in_thread(work).addBoth(self._finish_plan, plan_ready)
        return await plan_ready

    def _finish_plan(self, result: Any, plan_ready: Deferred[api.PlanJson]) -> None:
        self._is_planning = False
        plan_ready.callback(result)


def change_json(
    view: ClusterView, ring_changes: HostRemovalService, progress: RingChangeStatus
) -> api.RingChangeJson | None:
    """Return the JSON for the ring change in progress, or None."""
    layout = layout_of(view)
    if layout.stage == "steady":
        return None
    previous_members = layout.members if layout.stage == "coming" else layout.second_members
    next_hosts, previous_hosts = (
        members_by_host(m.name for m in ring) for ring in (layout.next_members, previous_members)
    )
    wait_reasons = ring_changes.layouts.waits_for()
    missing_hosts = hosts_of(ring_changes.layouts.missing_members())
    is_any_down = not all(view.is_healthy(name) for name in ring_changes.layouts.missing_members())
    hosts_with_disks = {host_of(member.name) for member in layout.next_members if member.size}
    return api.RingChangeJson(
        layout=layout.version,
        stage=layout.stage,
        joining=[host for host in next_hosts if host not in previous_hosts],
        leaving=[host for host in previous_hosts if host not in next_hosts],
        regrouping=[
            host
            for host, names in next_hosts.items()
            if previous_hosts.get(host, names) != names and host not in hosts_with_disks
        ],
        waits_for=wait_reasons if is_any_down else [*wait_reasons, *progress.waits_for],
        missing=missing_hosts,
        transfers=[
            msgspec.structs.replace(move, source=host_of(move.source), target=host_of(move.target))
            for move in progress.transfers
        ],
        partitions_left=progress.partitions_left,
        bytes=progress.bytes,
        seconds_left=None if missing_hosts else progress.seconds_left,
        records_verified=progress.records_verified,
        records_left=progress.records_left,
        restart_reason=progress.restart_reason,
        partitions_total=progress.partitions_total,
        paused=list(progress.paused_by_operator),
    )


def _require_not_evicted(layout: Layout, name: str) -> None:
    if layout.is_evicted(name):
        raise OperationRefused("evicted", _describe_eviction(name))


def _describe_eviction(name: str) -> str:
    return (
        f"{name} is evicted, and has no share of the data until it rejoins. If it should not "
        f"return, remove it (dynamo ring remove {name})."
    )


def _describe_wait(change: api.RingChangeJson | None) -> str:
    """Describe what a ring change is waiting for, and its estimated end."""
    if change is None:
        return ""
    estimate = ""
    if change.seconds_left is not None:
        estimate = f"The change in progress is expected to finish in {change.seconds_left:.0f} s."
    return " ".join([*change.waits_for, estimate]).strip()


def layout_of(view: ClusterView) -> Layout:
    """Return the current layout, or one derived from the ring if none has been agreed yet."""
    return view.layout if view.layout.version else Layout(members=view.ring.members)


def parse_ring_change(params: api.PlanQuery) -> RingChange:
    """Parse query parameters into exactly one ring change, or raise `BadRequest`.

    With `join`, `zone` and `weight` describe the joining node instead of being separate changes.
    """
    is_join = "join" in params
    kinds = [
        kind for kind in CHANGES if kind in params and not (is_join and kind in ("weight", "zone"))
    ]
    if len(kinds) != 1:
        amount = "more than one change" if kinds else "no change"
        raise _bad_parameter(
            f"There is {amount} to plan. Send exactly one of {', '.join(CHANGES)}."
        )
    kind = kinds[0]
    name = str(params.get(kind))
    zone = params.get("zone")
    weight = params.get("weight")
    if not is_join and kind in ("weight", "zone"):
        name, colon, value = name.rpartition(":")
        if not (colon and name and value):
            raise _bad_parameter(f"{kind} must be the member's name, a colon, and its new {kind}.")
        zone, weight = (value, None) if kind == "zone" else (None, value)
    if not name:
        raise _bad_parameter(f"{kind} must be a member's name.")
    if zone == "":
        raise _bad_parameter("zone must not be empty.")
    return RingChange(kind, name, zone, None if weight is None else _parse_weight(weight))


def _split_removed_hosts(change: RingChange, layout: Layout) -> RingChange:
    """Split the list of hosts in a removal. A single name may contain commas."""
    if change.kind != "remove" or layout.has_member(change.name):
        return change
    name, *others = dict.fromkeys(change.name.split(","))
    return RingChange("remove", name, others=tuple(others))


def _parse_weight(text: str) -> float:
    weight = float(text) if _DECIMAL.fullmatch(text) else 0.0
    if not weight:
        raise _bad_parameter("weight must be a number above 0, such as 1.5.")
    return weight


def _plan_members(
    change: RingChange, layout: Layout, members: Mapping[str, MemberStatus]
) -> tuple[RingMember, ...]:
    if change.kind in ("weight", "zone"):
        _require_not_evicted(layout, change.name)
    # A joining node has the zone and weight that it announced, or the default ones.
    model = members.get(change.name, NEWCOMER)
    return members_after(change, layout, RingMember(change.name, model.zone, model.weight))


def _replicated_data(
    members: Iterable[MemberStatus], forecast: ErasureCodingForecast
) -> dict[str, DataUsage]:
    """Return the replicated data that each member reports, excluding erasure-coded files.

    Down members (stale numbers) and recovering members (incomplete data) are omitted.
    """
    return {
        m.name: DataUsage(m.objects, max(m.bytes - forecast.coded_bytes(m.name), 0))
        for m in members
        if m.liveness in LIVE_STATES and m.refill is None
    }


def _transfer_rates(progress: RingChangeStatus) -> ReceiveRates:
    """Return the rate at which one member receives data.

    It is measured on transfers in progress. If there are none, it is `ASSUMED_RATES`.
    """
    rates_by_target: dict[str, float] = {}
    for transfer in progress.transfers:
        rate = rates_by_target.get(transfer.target, 0.0)
        rates_by_target[transfer.target] = rate + transfer.bytes_per_second
    mean_rate = sum(rates_by_target.values()) / len(rates_by_target) if rates_by_target else 0.0
    return ReceiveRates(inf, mean_rate) if mean_rate > 0 else ASSUMED_RATES


def _plan_json(
    change: RingChange,
    change_plan: ChangePlan,
    refusal: str | None,
    fragments: FragmentMoveEstimate,
    rates: ReceiveRates,
) -> api.PlanJson:
    ratio = change_plan.ratio
    warnings = list(fragments.warnings)
    if change_plan.lacks_majority and change.kind != "remove":
        warnings.append(NO_MAJORITY)
    return api.PlanJson(
        moves=[
            api.MoveJson(m.partition, m.source and host_of(m.source), host_of(m.target), m.bytes)
            for m in change_plan.moves
        ],
        more=change_plan.moved - len(change_plan.moves),
        bytes=change_plan.bytes + fragments.bytes,
        lowest_copies=change_plan.lowest_copies,
        seconds=round(change_plan.seconds + fragments.most_bytes / rates.bytes, 1),
        moved_share=round(change_plan.moved_share, 6),
        ideal_share=round(change_plan.ideal_share, 6),
        moved_to_ideal=None if ratio is None else round(ratio, 3),
        ring_version=api.RingVersionsJson(change_plan.now, change_plan.then),
        why_not=refusal,
        fragment_bytes=fragments.bytes,
        fragments_fit=fragments.fit,
        notes=list(fragments.notes),
        warnings=warnings,
    )


def _add_fit(plan_json: api.PlanJson, change: RingChange, disks: Sequence[DiskForecast]) -> None:
    alternative = ""
    if change.kind == "remove":
        command = f"`dynamo ring replace {quote(change.name)}`"
        alternative = f"Or replace {change.name} with an empty node: {command} prints the steps."
    elif change.kind in ("join", "weight"):
        alternative = "Or choose weights in proportion to the sizes of the disks."
    shortage = warn_of_shortage(disks, alternative)
    plan_json.fits = not shortage
    if shortage:
        plan_json.shortage = shortage
        plan_json.warnings.append(shortage)


def _bad_parameter(detail: str) -> BadRequest:
    return BadRequest("bad_parameter", detail)
