"""The form route `/status/`, which reports the nodes that are up."""

from typing import Literal

import attrs

from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import READ_ONLY, ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import host_of, members_by_host
from dynamo.kernel.interfaces import ClusterView
from dynamo.rest.forms.fields import form_response

_MEMBERS = {JSON.decode(): dict[str, Literal["Live", "Down"]]}


@attrs.define(eq=False)
class StatusFormRoutes:
    view: ClusterView

    app = ApiRoutes()

    @app.route("/status/", methods=["GET", "POST"])
    @describe(
        "Forms",
        needs="any key",
        balancing="repeat",
        responses={200: ResponseSpec(_MEMBERS, "The state of each node, by name.")},
        unaudited=READ_ONLY,
    )
    async def get_status(self, request: Request) -> HttpResponse:
        """List the nodes and whether they are up."""
        liveness = {member.name: member.liveness for member in self.view.members()}
        live_hosts = {host_of(name) for name in liveness if liveness[name] in ("alive", "suspect")}
        hosts = members_by_host({*liveness, *self.view.layout.list_fully_evicted()})
        return form_response({host: "Live" if host in live_hosts else "Down" for host in hosts})
