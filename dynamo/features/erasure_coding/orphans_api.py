"""The routes below `/v1/orphans`."""

import re

import attrs

from dynamo.api import erasure_coding as api
from dynamo.api.fields import Cursor
from dynamo.errors import BadRequest, NotReady, PeerFault
from dynamo.features.erasure_coding.messages import DiscardOrphans, ListOrphans
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.ops.cluster.roster import MEMBERS_TOO_OLD, require_upgraded
from dynamo.rest.serving import Reply, serve
from dynamo.text.phrases import format_names

_ID = re.compile("[0-9a-f]{32}")


@attrs.define(eq=False, repr=False)
class OrphansApi:
    rounds: PurgeRounds
    app = ApiRoutes()

    @serve(app, api.list_orphans)
    @describe("Cluster", balancing="repeat", errors=(MEMBERS_TOO_OLD,))
    async def list_orphans(self, request: Request, query: Cursor) -> api.OrphanPage:
        cursor = query.get("cursor", "")
        replies = await self._query_members(ListOrphans(cursor and _require_id(cursor)))
        entries = {entry.id: entry for reply in replies for entry in reply.entries}
        ids = sorted(entries)[: api.PAGE_FILES]
        next_cursor = ids[-1] if len(ids) == api.PAGE_FILES else None
        return api.OrphanPage([entries[i] for i in ids], next_cursor)

    @serve(app, api.discard_orphans)
    @describe("Cluster", balancing="once", errors=(MEMBERS_TOO_OLD,))
    async def discard_orphans(
        self, request: Request, body: api.OrphanDiscard
    ) -> api.OrphansAccepted:
        replies = await self._query_members(DiscardOrphans(tuple(map(_require_id, body.ids))))
        return api.OrphansAccepted(sum(len(reply.yes) for reply in replies))

    async def _query_members[Reply: PeerReply](self, op: PeerRequest[Reply]) -> list[Reply]:
        view = self.rounds.view
        if not view.joined:
            raise NotReady("This node has not joined its cluster yet. Use another one.")
        names = self.rounds.participants()
        require_upgraded(view, names)
        if down_hosts := hosts_of(name for name in names if not view.is_healthy(name)):
            raise NotReady(
                f"Start or remove {format_names(down_hosts)} first. Every node must be asked."
            )
        try:
            return await self.rounds.collect_replies(names, op)
        except PeerFault as error:
            raise NotReady(str(error)) from None


def _require_id(text: str) -> str:
    if not _ID.fullmatch(text):
        raise BadRequest(
            "bad_parameter", "Send a cursor or an id that GET /v1/orphans has returned."
        )
    return text
