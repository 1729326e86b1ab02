"""The API for operators: health, metrics, members, and the replicas of a key.

GET /healthz                    200 if the process is up
GET /readyz                     200 if the node can serve clients, else 503 and the reason
GET /metrics                    metrics in Prometheus' text format
GET /v1/cluster                 all known members, and the change of the ring in progress
GET /v1/room                    used and free room, the largest buckets, growth, and a forecast
GET /v1/ring/{bucket}/{key}     the key's partition and owners, and what each replica holds
GET /v1/repair                  when each partition was last equal on all its owners
GET /v1/background              the background tasks, and the share of time that they get
POST /v1/background/{task}/pause    stop a task until it is resumed or the node restarts
POST /v1/background/{task}/hurry    run a task without pauses until its work is done
POST /v1/background/{task}/resume   let a paused or hurried task run normally again
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, Protocol

import attrs
import msgspec

from dynamo.api.member_json import member_json
from dynamo.api.metrics import Metrics
from dynamo.api.object_response import timestamp
from dynamo.api.parameters import NO_PARAMETERS, read_query
from dynamo.api.ring_api import change_json
from dynamo.api.server.errors import JSON, RETRY_AFTER, Answer, NoSuchTask, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.shared_page import SharedPage
from dynamo.api.server.site import ApiRoutes
from dynamo.api.write_headers import refuse_unheeded
from dynamo.background.runner import Runner
from dynamo.cluster.membership import Membership
from dynamo.coordinator.coordinator import Coordinator
from dynamo.core.problems.snapshot import Problem
from dynamo.core.versions.actors import short_names
from dynamo.core.versions.file_versions import is_delete_marker
from dynamo.core.versions.hybrid_clock import wall_ms_of
from dynamo.core.versions.names import (
    decode_bucket,
    decode_key,
    decode_path,
)
from dynamo.core.versions.record import Record
from dynamo.errors import DynamoError
from dynamo.interfaces import RingChangeControl, RingChangeStatus
from dynamo.wire.peer_messages import InspectReply

TEXT = [(b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8")]


class RoomSource(Protocol):
    """The part of a node that knows the room of the cluster."""

    async def report(self) -> dict[str, Any]:
        """Return the answer of `GET /v1/room`."""

    async def count_for_metrics(self) -> None:
        """Bring the metrics of the buckets up to date."""


@attrs.define(eq=False)
class OperatorApi:
    """The routes for operators. The module's docstring lists them."""

    cluster_name: str
    view: Membership
    coordinator: Coordinator
    metrics: Metrics
    why_not_ready: Callable[[], Problem | None]
    """Returns the worst problem that keeps this node from serving clients, or None."""

    runner: Runner

    repair: Callable[[], Iterable[dict[str, Any]]]
    """Returns the state of each partition in anti-entropy (`AntiEntropy.iter_reports`)."""

    changing: RingChangeControl | None = None
    """Control over changes of the ring, None if this node's ring is fixed."""

    underway: Callable[[], RingChangeStatus] = RingChangeStatus
    """Returns this node's progress with a change of the ring."""

    access: Literal["open", "keys"] = "open"
    """`keys` if clients of this node need an access key."""

    warnings: Sequence[str] = ()
    """Sentences about what strangers could do with this node."""

    clock: Any = None
    """The reactor, or a clock in its place for tests."""

    room: RoomSource | None = None
    _scraped: SharedPage = attrs.field(init=False)
    _compared: SharedPage = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._scraped = SharedPage(self.clock, lambda: self.metrics.pieces())
        self._compared = SharedPage(self.clock, self._comparisons)

    app = ApiRoutes()

    @app.route("/healthz", methods=["GET"])
    def healthz(self, request: Request) -> Answer:
        return json_answer({"status": "up", **self._name(request)})

    @app.route("/readyz", methods=["GET"])
    def readyz(self, request: Request) -> Answer:
        why = self.why_not_ready()
        if why is not None:
            content = {"status": "not ready", "problem": why.code, **self._name(request)}
            if request.access.kind != "nobody":
                content["detail"] = why.says
            return json_answer(content, 503, [RETRY_AFTER])
        return json_answer({"status": "ready", **self._name(request)})

    def _name(self, request: Request) -> dict[str, str]:
        """Return the node's name for an answer, unless the client is a stranger."""
        return {} if request.access.kind == "nobody" else {"node": self.view.name}

    @app.route("/metrics", methods=["GET"])
    async def scrape(self, request: Request) -> Answer:
        if self.room is not None:
            await self.room.count_for_metrics()
        return Answer(200, TEXT, await self._scraped.get())

    @app.route("/v1/room", methods=["GET"])
    async def room_report(self, request: Request) -> Answer:
        return json_answer({} if self.room is None else await self.room.report())

    @app.route("/v1/cluster", methods=["GET"])
    async def cluster(self, request: Request) -> Answer:
        await self.view.refresh()
        ring = self.view.ring
        return json_answer(
            {
                "cluster": self.cluster_name,
                "node": self.view.name,
                "ring_version": ring.version,
                "members": [member_json(member, ring) for member in self.view.members()],
                "change": change_json(self.view, self.changing, self.underway()),
                "gossip": self._gossip(),
                "oldest_protocol": self.view.protocol.oldest,
                "access": self.access,
                "warnings": self.warnings,
            }
        )

    def _gossip(self) -> dict[str, Any]:
        """Return the state of the gossip protocol, which explains why a member counts as dead."""
        view, gossip = self.view, self.view.gossip
        return {
            "health_score": view.gossip.health_score,
            "suspected": view.suspected_members(),
            "packets": {f"{way} {kind}": n for (way, kind), n in sorted(gossip.packets.items())},
            "bytes": dict(gossip.bytes),
            "dropped": dict(gossip.dropped),
            "counts": view.gossip.counters,
            "events": [{**attrs.asdict(event), "at": _time(event.at)} for event in view.events],
        }

    @app.route("/v1/repair", methods=["GET"])
    async def compared(self, request: Request) -> Answer:
        return Answer(200, [(b"Content-Type", JSON)], await self._compared.get())

    def _comparisons(self) -> Iterable[bytes]:
        """Yield the JSON for `/v1/repair` in pieces, because there may be many partitions."""
        before = b'{"partitions":['
        for report in self.repair():
            yield before + msgspec.json.encode(
                {**report, "last_equal": _time(report["last_equal"])}
            )
            before = b","
        yield b"]}" if before == b"," else before + b"]}"

    @app.route("/v1/ring/<bucket>/<rest:key>", methods=["GET"])
    async def where(self, request: Request, bucket: str, key: str) -> Answer:
        name = decode_bucket(bucket)
        file = decode_key(key)
        partition, preference, replies = await self.coordinator.inspect(name, file)
        actors: set[str] = set()
        for reply in replies.values():
            if not isinstance(reply, Exception):
                record = _record_of(reply)
                actors.update(record.context)
                for version in record.siblings():
                    request.access.require_stored(name, file, version)
        shown = short_names(actors)
        liveness = {m.name: m.liveness for m in self.view.members()}
        replicas = [
            {"name": node, "liveness": liveness.get(node, "dead"), **_replica_json(reply, shown)}
            for node, reply in replies.items()
        ]
        return json_answer(
            {
                "partition": partition,
                "preference": list(preference.owners),
                "stand_ins": [t.name for t in preference.targets if t.fallback_for],
                "replicas": replicas,
            }
        )

    @app.route("/v1/background", methods=["GET"])
    def background(self, request: Request) -> Answer:
        standings = [self.runner.status(name) for name in self.runner.names]
        tasks = [attrs.asdict(standing) for standing in standings]
        return json_answer(
            {"tasks": tasks, "admission": attrs.asdict(self.runner.throttle_status())}
        )

    @app.route("/v1/background/<task>/pause", methods=["POST"])
    def pause(self, request: Request, task: str) -> Answer:
        name = self._task(request, task)
        self.runner.pause(name)
        return json_answer(attrs.asdict(self.runner.status(name)))

    @app.route("/v1/background/<task>/hurry", methods=["POST"])
    def hurry(self, request: Request, task: str) -> Answer:
        name = self._task(request, task)
        self.runner.hurry(name)
        return json_answer(attrs.asdict(self.runner.status(name)))

    @app.route("/v1/background/<task>/resume", methods=["POST"])
    def resume(self, request: Request, task: str) -> Answer:
        name = self._task(request, task)
        self.runner.resume(name)
        return json_answer(attrs.asdict(self.runner.status(name)))

    def _task(self, request: Request, encoded: str) -> str:
        """Return the name of the task in the path. Raise `NoSuchTask` if there is none."""
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        name = decode_path(encoded.encode())
        if name not in self.runner.names:
            raise NoSuchTask(name, self.runner.names)
        return name


def _time(seconds: float | None) -> str | None:
    return None if seconds is None else timestamp(int(seconds * 1000))


def _record_of(reply: InspectReply) -> Record:
    """Return all that one replica holds of a key, including what it keeps for other owners."""
    return reply.owned.merge(reply.held) if reply.held.has_history() else reply.owned


def _replica_json(reply: Any, names: Mapping[str, str]) -> dict[str, Any]:
    """Return what one replica holds of a key, or why it is not known. `reply` may be an error.

    `names` has the name to show for each actor.
    """
    if isinstance(reply, Exception):
        why = str(reply) if isinstance(reply, DynamoError) else "gave no answer in time"
        return {"error": why, "versions": [], "context": {}, "hint_for": [], "last_exchange": None}
    record = _record_of(reply)
    return {
        "versions": [
            {
                "id": version.id,
                "clock": {names[version.actor]: version.counter},
                "modified": timestamp(wall_ms_of(version.stamp)),
                "size": version.size,
                "etag": version.etag,
            }
            for version in record.siblings()
            if not is_delete_marker(version)
        ],
        "context": {names[actor]: n for actor, n in record.context.items()},
        "hint_for": list(reply.hint_for),
        "last_exchange": _time(reply.exchanged),
    }
