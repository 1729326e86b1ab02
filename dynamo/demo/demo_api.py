"""The API of the demo, through which the console breaks and repairs nodes.

GET  /demo/state            the nodes, their states, and the traffic
POST /demo/kill             {"name": "n3"}: end a node at once
POST /demo/start            start a node that has ended
POST /demo/freeze           stop a node in the middle of its work
POST /demo/thaw             let a frozen node go on
POST /demo/flip             change a byte of a file on a node's disk
POST /demo/add              start one more node

Each POST answers with the new state. Nodes have none of these routes.
"""

from typing import Any

import attrs
import msgspec

from dynamo.demo.cluster import DemoCluster
from dynamo.demo.traffic import TrafficGenerator
from dynamo.http.browser_guard import require_json
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.request_body import read_all
from dynamo.http.site import ApiRoutes
from dynamo.rest.json_body import decode_body

BODY_MAX = 1024


class _NodeRequestJson(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a request that is about one node."""

    name: str


@attrs.define(eq=False)
class DemoApi:
    """The routes under `/demo/`."""

    cluster: DemoCluster

    traffic: TrafficGenerator

    app = ApiRoutes()

    @app.route("/demo/state", methods=["GET"])
    def state(self, request: Request) -> HttpResponse:
        nodes = [
            {"name": node.name, "url": node.url, "state": node.state} for node in self.cluster.nodes
        ]
        load = {
            "per_second": self.traffic.per_second(),
            "done": self.traffic.done,
            "failed": self.traffic.failed,
        }
        state = {"nodes": nodes, "load": load, "can_add": self.cluster.can_add}
        return json_response(state, headers=[(b"Cache-Control", b"no-store")])

    @app.route("/demo/<any(kill, start, freeze, thaw, flip):fault>", methods=["POST"])
    async def act(self, request: Request, fault: str) -> HttpResponse:
        node = self.cluster.find((await _read_json(request, _NodeRequestJson)).name)
        await getattr(self.cluster, fault)(node)
        return self.state(request)

    @app.route("/demo/add", methods=["POST"])
    async def add(self, request: Request) -> HttpResponse:
        await _read_json(request, dict)
        await self.cluster.add()
        return self.state(request)


async def _read_json(request: Request, body_type: type[Any]) -> Any:
    data = await read_all(request.body, BODY_MAX)
    require_json(request.head.fields)
    return decode_body(data, body_type)
