"""The route `/v1/rollback`."""

from collections.abc import Mapping

import attrs
import msgspec

from dynamo.api import maintenance as api
from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.replica.fan_out import query_members
from dynamo.rest.serving import serve
from dynamo.text.releases import OLDEST_RELEASE, release_sort_key

TIMEOUT_S = 5.0


@attrs.define(eq=False)
class RollbackApi:
    kernel: Kernel

    app = ApiRoutes()

    @serve(app, api.get_rollback)
    @describe("Cluster", needs="observe", balancing="repeat")
    async def get_rollback(self, request: Request) -> api.RollbackJson:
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
        return api.RollbackJson(oldest_release, obstacles, unchecked, notes=[])


def _merge_obstacles(replies: Mapping[str, ObstaclesReply]) -> list[api.ReportedObstacle]:
    """Leave out obstacles to releases that no rollback can reach from this one."""
    hosts: dict[api.RollbackObstacle, set[str]] = {}
    for name in sorted(replies):
        for obstacle in replies[name].obstacles:
            if release_sort_key(obstacle.needs) >= release_sort_key(OLDEST_RELEASE):
                hosts.setdefault(obstacle, set()).add(host_of(name))
    return [
        api.ReportedObstacle(**msgspec.structs.asdict(obstacle), nodes=sorted(hosts[obstacle]))
        for obstacle in sorted(
            hosts, key=lambda obstacle: release_sort_key(obstacle.needs), reverse=True
        )
    ]
