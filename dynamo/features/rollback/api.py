"""The route `/v1/rollback`."""

from collections.abc import Mapping

import attrs
import msgspec

from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply, RollbackObstacle
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.replica.fan_out import query_members
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.releases import OLDEST_RELEASE, release_sort_key

TIMEOUT_S = 5.0


class _ReportedObstacle(RollbackObstacle, frozen=True, kw_only=True):
    """Something that limits a rollback, and the nodes that report it."""

    nodes: list[str]


class _RollbackJson(msgspec.Struct):
    """How far the cluster can be rolled back."""

    oldest_release: str | None
    """The oldest release that can run the cluster. Null unless all members were checked."""

    obstacles: list[_ReportedObstacle]
    """Ordered by the release that they need, the newest first."""

    unchecked: dict[str, str]
    """The members that were not checked completely, each with the reason."""

    notes: list[str]
    """Always empty, because nothing stops working after a rollback."""


@attrs.define(eq=False)
class RollbackApi:
    kernel: Kernel

    app = ApiRoutes()

    @app.route("/v1/rollback", methods=["GET"])
    @describe("Cluster", needs="observe", balancing="repeat", responses={200: _RollbackJson})
    async def get_rollback(self, request: Request) -> HttpResponse:
        """Ask all nodes, and get the oldest release that can run the cluster."""
        read_query(request, NO_PARAMETERS)
        self.kernel.coordinator.replicas.require_joined()
        view = self.kernel.cluster.view
        names = sorted({view.name, *view.layout.names()})
        clock = self.kernel.env.reactor
        replies, _ = await query_members(view, clock, names, ObstaclesRead(), TIMEOUT_S)
        unchecked = {
            name: reason
            for name in names
            if (reason := replies[name].unchecked if name in replies else "did not respond")
        }
        obstacles = _merge_obstacles(replies)
        oldest_release = None if unchecked else obstacles[0].needs
        return json_response(_RollbackJson(oldest_release, obstacles, unchecked, notes=[]))


def _merge_obstacles(replies: Mapping[str, ObstaclesReply]) -> list[_ReportedObstacle]:
    """Leave out obstacles to releases that no rollback can reach from this one."""
    hosts: dict[RollbackObstacle, set[str]] = {}
    for name in sorted(replies):
        for obstacle in replies[name].obstacles:
            if release_sort_key(obstacle.needs) >= release_sort_key(OLDEST_RELEASE):
                hosts.setdefault(obstacle, set()).add(host_of(name))
    return [
        _ReportedObstacle(**msgspec.structs.asdict(obstacle), nodes=sorted(hosts[obstacle]))
        for obstacle in sorted(
            hosts, key=lambda obstacle: release_sort_key(obstacle.needs), reverse=True
        )
    ]
