"""The routes below `/v1/orphans`."""

import re
from typing import Annotated

import attrs
import msgspec

from dynamo.errors import BadRequest, NotReady, PeerFault
from dynamo.features.erasure_coding.messages import DiscardOrphans, ListOrphans, OrphanEntry
from dynamo.features.erasure_coding.orphans import PAGE_FILES
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.ops.cluster.roster import MEMBERS_TOO_OLD, require_upgraded
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.phrases import format_names

_PAGE_QUERY: ParameterTypes = {"cursor": documented(str, "The `cursor` of the last response.")}
_ID = re.compile("[0-9a-f]{32}")


class _OrphanPage(msgspec.Struct):
    """Files of which only fragments are left, in the order of their ids."""

    files: list[OrphanEntry]
    cursor: str | None
    """Null on the last page."""


class _OrphanDiscard(msgspec.Struct, forbid_unknown_fields=True):
    ids: Annotated[list[str], msgspec.Meta(max_length=PAGE_FILES)]
    """The `id` of each listed file whose fragments may be freed."""


class _OrphansAccepted(msgspec.Struct):
    """The fragments are freed in the background, unless a record of their file turns up first."""

    accepted: int
    """The number of ids that still name an orphan."""


@attrs.define(eq=False, repr=False)
class OrphansApi:
    rounds: PurgeRounds
    app = ApiRoutes()

    @app.route("/v1/orphans", methods=["GET"])
    @describe(
        "Cluster",
        balancing="repeat",
        query=_PAGE_QUERY,
        responses={200: _OrphanPage},
        errors=(MEMBERS_TOO_OLD,),
    )
    async def list_orphans(self, request: Request) -> HttpResponse:
        """List the files that have fragments, but no record and no evidence of a delete."""
        cursor = read_query(request, _PAGE_QUERY).get("cursor", "")
        replies = await self._query_members(ListOrphans(cursor and _require_id(cursor)))
        entries = {entry.id: entry for reply in replies for entry in reply.entries}
        ids = sorted(entries)[:PAGE_FILES]
        next_cursor = ids[-1] if len(ids) == PAGE_FILES else None
        return json_response(_OrphanPage([entries[i] for i in ids], next_cursor))

    @app.route("/v1/orphans/discard", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_OrphanDiscard,
        responses={200: _OrphansAccepted},
        errors=(MEMBERS_TOO_OLD,),
    )
    async def discard_orphans(self, request: Request) -> HttpResponse:
        """Permanently free the fragments of listed orphans."""
        read_query(request, NO_PARAMETERS)
        body = await read_json(request, _OrphanDiscard)
        replies = await self._query_members(DiscardOrphans(tuple(map(_require_id, body.ids))))
        return json_response(_OrphansAccepted(sum(len(reply.yes) for reply in replies)))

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
