"""The form route `/status/`, which reports the nodes that are up."""

from __future__ import annotations

from typing import Literal

import attrs

from dynamo.http.errors import JSON, Answer
from dynamo.http.request import Request
from dynamo.http.route_description import Returned, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import by_host, host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.rest.forms.fields import answer

_MEMBERS = {JSON.decode(): dict[str, Literal["Live", "Down"]]}


@attrs.define(eq=False)
class StatusForm:
    view: ClusterView

    app = ApiRoutes()

    @app.route("/status/", methods=["GET", "POST"])
    @describe(
        "Forms",
        needs="any key",
        answers={200: Returned(_MEMBERS, "The state of each node, by name.")},
    )
    async def get_status(self, request: Request) -> Answer:
        """List the nodes and whether they are up."""
        liveness = {member.name: member.liveness for member in self.view.members()}
        live_hosts = {host_of(name) for name in liveness if liveness[name] in ("alive", "suspect")}
        return answer(
            {host: "Live" if host in live_hosts else "Down" for host in by_host(liveness)}
        )
