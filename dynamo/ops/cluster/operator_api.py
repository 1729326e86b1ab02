"""The API for operators: health, metrics, members, and the replicas of a key."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial, reduce

import msgspec
from msgspec import UNSET, UnsetType

from dynamo.api import cluster as api
from dynamo.config import Config
from dynamo.errors import DynamoError
from dynamo.http.errors import JSON, RETRY_AFTER, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.shared_page import SharedPage
from dynamo.http.shared_result import MAX_AGE_HEADER, SharedResult, read_max_age
from dynamo.http.site import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.inspection import INSPECT_TIMEOUT_S, inspect_key
from dynamo.kernel.hosts import host_of, hosts_of, process_index_of
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.model.actors import short_names
from dynamo.kernel.model.formats.last_backup import LAST_BACKUP, read_last_backup
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, version_id_of
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.peer_messages import InspectReply
from dynamo.ops.change_progress import change_progress
from dynamo.ops.cluster.addressee import NODE_HEADER, OTHER_NODE, require_addressee
from dynamo.ops.cluster.host_status import group_by_host, host_status
from dynamo.ops.cluster.member_json import host_json
from dynamo.ops.cluster.ring_api import change_json
from dynamo.ops.cluster.roster import (
    describe_isolation,
    list_rejecting_hosts,
    read_evicted_statuses,
)
from dynamo.ops.cluster.routing_api import read_cluster_id
from dynamo.ops.health.readiness import ReadinessCheck
from dynamo.ops.problems.self_check import ProblemSource
from dynamo.ops.startup_log import security_warnings
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import Reply, serve
from dynamo.runtime.outcomes import gather_results
from dynamo.text.timestamps import timestamp

METRICS_HEADERS = [(b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8")]

BUCKETS_MAX = 100
"""The number of unavailable buckets of each kind that `/readyz` names."""


class OperatorApi:
    """The routes for operators. `requires_keys` is True if clients need an access key."""

    def __init__(
        self,
        kernel: Kernel,
        config: Config,
        readiness: ReadinessCheck,
        holds: ProblemSource,
        *,
        requires_keys: bool,
    ) -> None:
        self.kernel = kernel
        self.view = kernel.cluster.view
        self.self_check = self_check = readiness.self_check
        self._readiness = readiness
        self._holds = holds
        self._started_at = kernel.env.reactor.seconds()
        self._handshakes = SharedResult(kernel.env.reactor, self.view.refresh)
        self._capacity = SharedResult(kernel.env.reactor, self_check.capacity.report)
        self._requires_keys = requires_keys
        self._warnings = tuple(security_warnings(config, requires_keys=requires_keys))
        metrics_page = SharedPage(kernel.env.reactor, kernel.env.metrics.iter_text)
        repair_page = SharedPage(kernel.env.reactor, self._encode_repair_status)
        self_check.processes.topics["metrics"] = lambda _: metrics_page.get()
        self_check.processes.topics["repair"] = lambda _: repair_page.get()

    app = ApiRoutes()

    @serve(app, api.check_health, ignores_query=True)
    @describe("Node", needs="greeting", balancing="repeat")
    def check_health(self, request: Request) -> api.HealthJson:
        return api.HealthJson("up", node=self._visible_name(request))

    @serve(app, api.check_readiness, ignores_query=True)
    @describe(
        "Node",
        needs="greeting",
        balancing="repeat",
        responses={503: ResponseSpec(api.HealthJson, "The node cannot serve clients now.")},
    )
    async def check_readiness(self, request: Request) -> api.HealthJson | Reply[api.HealthJson]:
        problem = self.self_check.host_readiness_problem()
        is_ready = problem is None or await self._readiness.check()
        health = api.HealthJson("ready", node=self._visible_name(request))
        # Failing buckets do not change the status, or a balancer would drop all nodes at once.
        buckets = self.self_check.redundancy.unavailable_buckets()
        if self.view.joined and any(buckets.values()):
            health.failing = [kind for kind, actor_names in buckets.items() if actor_names]
            if request.access.is_observer:
                health.unavailable_buckets = {
                    kind: names[:BUCKETS_MAX] for kind, names in buckets.items()
                }
        health.failed_checks = sorted(self.self_check.checks.errors) or UNSET
        if problem is None:
            return health
        health.problem = problem.code
        if request.access.kind != "nobody":
            health.detail = problem.says
        if is_ready:
            return health
        health.status = "not ready"
        return Reply(health, [RETRY_AFTER], status=503)

    def _visible_name(self, request: Request) -> str | UnsetType:
        """Return the node's name, unless the client is unauthenticated."""
        return UNSET if request.access.kind == "nobody" else host_of(self.view.name)

    @app.route("/metrics", methods=["GET"])
    @describe(
        "Node",
        needs="metrics",
        balancing="repeat",
        responses={200: ResponseSpec({"text/plain": str}, "Prometheus' text format.")},
    )
    async def get_metrics(self, request: Request) -> HttpResponse:
        """Get the metrics of this node."""
        self_check = self.self_check
        await gather_results(
            [self_check.capacity.refresh_stale_totals(), self_check.redundancy.refresh_if_old()]
        )
        return HttpResponse(200, METRICS_HEADERS, await self.self_check.processes.metrics_page())

    @serve(app, api.get_room, ignores_query=True)
    @describe("Cluster", needs="observe", balancing="repeat", headers=MAX_AGE_HEADER)
    async def get_room(self, request: Request) -> api.RoomJson:
        return await self._capacity.get(read_max_age(request))

    @serve(app, api.get_cluster, ignores_query=True)
    @describe("Cluster", needs="observe", balancing="repeat", headers=MAX_AGE_HEADER)
    async def get_cluster(self, request: Request) -> api.ClusterJson:
        await self._handshakes.get(read_max_age(request))
        ring = self.view.ring
        hosts = group_by_host(self.view.members())
        evicted_hosts = group_by_host(read_evicted_statuses(self.view))
        changes = self.kernel.cluster.ring_changes
        progress = change_progress(self.kernel)
        return api.ClusterJson(
            cluster=self.kernel.settings.cluster.name,
            node=host_of(self.view.name),
            process=self.view.name,
            ring_version=ring.version,
            members=[host_json(processes, ring) for processes in hosts.values()],
            change=change_json(self.view, changes, progress),
            gossip=self._gossip_json(),
            oldest_protocol=self.view.protocol.speaks[0],
            access="keys" if self._requires_keys else "open",
            warnings=self._warnings,
            last_backup=self._last_backup(),
            evicted=[member.name for member in self.view.layout.evicted],
            evicted_members=[host_json(processes, ring) for processes in evicted_hosts.values()],
            mismatched=list_rejecting_hosts(self.view),
            incompatible={host_of(p.member.name): p.problem for p in self.view.peers.refused()},
            isolation=describe_isolation(self.view) or UNSET,
            cluster_id=read_cluster_id(self.view),
            holds=[f"{hold.says} {hold.means}" for hold in self._holds.problems()],
            paused_transfers=progress.paused,
            evicted_down_since={host: self._find_down_time(host) for host in evicted_hosts},
        )

    def _find_down_time(self, host: str) -> str:
        env = self.kernel.env
        downtime_s = env.reactor.seconds() - self.view.gossip_host.notices.down_since.get(
            host, self._started_at
        )
        return timestamp(int((env.wall_clock() - downtime_s) * 1000))

    def _last_backup(self) -> api.BackupAgeJson | None:
        if (backup := read_last_backup(self.kernel.storage.buckets.get(LAST_BACKUP))) is None:
            return None
        age_s = backup.age_s(self.kernel.coordinator.wall_ms())
        return api.BackupAgeJson(
            timestamp(backup.time_ms), age_s, backup.pruning_blocked, backup.excluded
        )

    def _gossip_json(self) -> api.GossipJson:
        view = self.view
        gossip = self.view.gossip
        return api.GossipJson(
            health_score=gossip.swim.health_score,
            suspected=view.suspected_members(),
            packets={
                f"{direction} {kind}": count
                for (direction, kind), count in sorted(gossip.packets.items())
            },
            bytes=dict(gossip.bytes),
            dropped=dict(gossip.dropped),
            counts=gossip.swim.counters,
            events=[
                api.MemberEventJson(
                    timestamp(int(event.at * 1000)), event.member, event.event, event.cause
                )
                for event in view.gossip_host.events
            ],
        )

    @serve(app, api.get_repair, ignores_query=True)
    @describe(
        "Node", needs="observe", balancing="repeat", headers=NODE_HEADER, errors=(OTHER_NODE,)
    )
    async def get_repair(self, request: Request) -> HttpResponse:
        require_addressee(request, self.view.name)
        parts = (await self.self_check.processes.query_all("repair")).values()
        body = b'{"partitions":[%b]}' % b",".join(filter(None, parts))
        return HttpResponse(200, [(b"Content-Type", JSON)], body)

    def _encode_repair_status(self) -> Iterable[bytes]:
        """Yield this process's entries for `/v1/repair` in pieces, because there may be many."""
        separator = b""
        for report in self.kernel.background.anti_entropy.iter_reports():
            owners = hosts_of(report["owners"])
            last_equal = _format_timestamp(report["last_equal"])
            partition_json = api.ComparedPartitionJson(
                report["id"], owners, last_equal, report["differing"]
            )
            yield separator + msgspec.json.encode(partition_json)
            separator = b","

    @serve(app, api.locate_file, ignores_query=True)
    @describe("Cluster", needs="read", balancing="repeat")
    async def locate_file(self, request: Request, bucket: str, key: str) -> api.PlacementJson:
        name = decode_bucket(bucket)
        file = decode_key(key)
        coordinator = self.kernel.coordinator
        record_id, preference, replies = await inspect_key(coordinator, name, file)
        is_latest = (await coordinator.find_bucket(name)).properties.conflicts == "latest"
        actors: set[str] = set()
        for reply in replies.values():
            if not isinstance(reply, Exception):
                record = _merge_replies([reply], is_latest)
                actors.update(record.context)
                for version in record.siblings():
                    permissions_of(request).require_version_readable(name, file, version)
        locations = await self.kernel.redundancy.locator.locate_key(
            *record_id, INSPECT_TIMEOUT_S / 2
        )
        actor_names = short_names(actors)
        hosts = group_by_host(self.view.members())
        replicas = [
            _host_replica_json(host, hosts.get(host, ()), replies, actor_names, is_latest)
            for host in hosts_of(replies)
        ]
        version_id = version_id_of(record_id[1].decode())
        if version_id != NULL:
            for replica in replicas:
                for held_version in replica.versions or ():
                    held_version.id = version_id
        owners = hosts_of(preference.owners)
        fallbacks = hosts_of(t.name for t in preference.targets if t.fallback_for)
        stand_ins = [host for host in fallbacks if host not in owners]
        damaged_hosts = hosts_of(
            name for location in locations for name in location.damaged_members
        )
        placement = api.PlacementJson(
            self.view.ring.partition(*record_id), owners, stand_ins, replicas, damaged_hosts
        )
        placement.state = min(
            locations, key=lambda location: (location.spare >= 0, location.spare - location.target)
        ).state
        return placement


def _format_timestamp(seconds: float | None) -> str | None:
    return None if seconds is None else timestamp(int(seconds * 1000))


def _merge_replies(replies: Sequence[InspectReply], is_latest: bool) -> Record:
    """Merge the records in these replies, including hinted ones."""
    records = [record for reply in replies for record in (reply.owned, reply.held)]
    return reduce(partial(Record.merge_local, may_be_latest=is_latest), records)


def _host_replica_json(
    host: str,
    processes: Sequence[MemberStatus],
    replies: Mapping[str, InspectReply | Exception],
    actor_names: Mapping[str, str],
    is_latest: bool,
) -> api.ReplicaJson:
    """Return a host's replica of a key, or the error from querying it.

    `replies` covers all queried members. `actor_names` maps actors to display names.
    """
    host_replies = {name: reply for name, reply in replies.items() if host_of(name) == host}
    liveness = host_status(processes).liveness if processes else "dead"
    replica_json = api.ReplicaJson(name=host, liveness=liveness)
    if len(processes) > 1:
        replica_json.processes = list(host_replies)
    if good_replies := [
        reply for reply in host_replies.values() if not isinstance(reply, Exception)
    ]:
        hinted_owners = hosts_of(owner for reply in good_replies for owner in reply.hint_for)
        record = _merge_replies(good_replies, is_latest)
        replica_json.versions = _versions_json(record, actor_names)
        replica_json.context = {
            actor_names[actor]: counter for actor, counter in record.context.items()
        }
        replica_json.hint_for = [owner for owner in hinted_owners if owner != host]
        replica_json.last_exchange = _format_timestamp(good_replies[0].exchanged)
        return replica_json
    name, error = next(iter(host_replies.items()))
    reason = str(error) if isinstance(error, DynamoError) else "did not respond in time"
    if liveness == "alive" and any(p.name == name and p.liveness != "alive" for p in processes):
        reason = f"its process {process_index_of(name) + 1} is down"
    replica_json.error = reason
    return replica_json


def _versions_json(record: Record, actor_names: Mapping[str, str]) -> list[api.HeldVersionJson]:
    return [
        api.HeldVersionJson(
            id=version.id,
            clock={actor_names[version.actor]: version.counter},
            modified=timestamp(wall_ms_of(version.stamp)),
            size=version.size,
            etag=version.etag,
        )
        for version in record.siblings()
        if not is_delete_marker(version)
    ]
