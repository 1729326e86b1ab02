"""The routes that search the audit logs of all nodes."""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import cast

import attrs
import msgspec

from dynamo.api import audit as api
from dynamo.api.fields import FileAndKey, SilentNode
from dynamo.errors import BadRequest, NoSuchBucket
from dynamo.features.audit.filters import BadTime, normalize_path, read_period
from dynamo.features.audit.messages import AuditReply, AuditSearch
from dynamo.features.audit.rules import (
    DELETE_KINDS,
    NUMBER_MAX,
    SHARES,
    AuditQuery,
    SortKey,
    files_of,
    merge_entries,
)
from dynamo.features.audit.visibility import (
    bucket_of,
    first_number_of,
    show_to_observer,
    show_to_owner,
)
from dynamo.features.audit.wording import describe_action
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of, hosts_of, is_first
from dynamo.kernel.model.names import decode_bucket
from dynamo.ops.cluster.survey import estimate_reply_count, query_all_members
from dynamo.rest.parameters import read_page_limit
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp

ENTRIES_MAX = 10_000
"""Maximum entries requested from all members together."""

REPLY_TIMEOUT_S = 8.0

_KINDS: Mapping[str | None, tuple[api.Kind, ...]] = {
    None: tuple(SHARES),
    "deletes": DELETE_KINDS,
    "changes": ("change",),
    "refusals": ("refusal",),
}


@attrs.define(eq=False, repr=False)
class AuditApi:
    coordinator: Coordinator
    find_issuer_url: Callable[[str], str | None]

    app = ApiRoutes()

    @serve(app, api.search_audit_log)
    @describe("Cluster", needs="observe", balancing="slow")
    async def search_audit_log(
        self, request: Request, query: api.AuditPageQuery
    ) -> api.AuditPageJson:
        page = await self._search(query)
        if request.access.kind == "key":
            page.entries = list(map(show_to_observer, page.entries))
        return _add_wording(page)

    @serve(app, api.search_bucket_audit_log)
    @describe("Buckets", needs="own bucket", balancing="slow", errors=(NoSuchBucket,))
    async def search_bucket_audit_log(
        self, request: Request, bucket: str, query: api.AuditPageQuery
    ) -> api.AuditPageJson:
        name = decode_bucket(bucket)
        params: api.AuditPageQuery = {"file": f"{name}/", **query}
        if bucket_of(read_file_filter(params)) != name:
            raise BadRequest("bad_parameter", "file must begin with the name of this bucket.")
        first_number = first_number_of(await self.coordinator.find_bucket(name))
        page = await self._search(params, first_number)
        # Ownership is decided now, because a bucket may have been replaced during the search.
        client = permissions_of(request)
        client.require("ManageGrants", name)
        names = {bucket_of(file) for entry in page.entries for file in files_of(entry)}
        buckets = map(self.coordinator.buckets.table.get, names)
        owned = {each.name: each for each in buckets if each.exists and client.is_owner(each)}
        page.entries = list(filter(None, (show_to_owner(e, name, owned) for e in page.entries)))
        return _add_wording(page)

    async def _search(self, params: api.AuditPageQuery, first_number: int = 0) -> api.AuditPageJson:
        coordinator = self.coordinator
        limit = read_page_limit(params)
        cursor = _read_cursor(params.get("start_after"))
        query = _read_search(params, cursor[0], coordinator.wall_ms() / 1000)
        query = msgspec.structs.replace(query, least=max(query.least, first_number))
        if issuer := params.get("issuer"):
            url = self.find_issuer_url(issuer)
            query = msgspec.structs.replace(query, issuer=issuer, issuer_url=url)
        # Request one extra, because a member's first entry may repeat the previous page.
        member_limit = max(min(limit, ENTRIES_MAX // estimate_reply_count(coordinator.view)), 1) + 1
        replies, silent_nodes = await query_all_members(
            coordinator.view,
            coordinator.clock,
            AuditSearch(query, member_limit),
            REPLY_TIMEOUT_S,
        )
        silent_nodes = [member for member in silent_nodes if host_of(member.node) not in replies]
        member_entries = {name: reply.entries for name, reply in replies.items()}
        entries, next_cursor = merge_entries(member_entries, member_limit, cursor, limit)
        entries = list(filter(query.matches_issuer, entries))  # Older members return all issuers.
        evictions = [
            api.DroppedJson(name, kind, timestamp(number // 1000))
            for name, reply in sorted(replies.items())
            for kind, number in reply.beginnings.items()
            if kind in query.shares and number > query.least
        ]
        return api.AuditPageJson(
            entries,
            next_cursor and f"{next_cursor[0]}-{next_cursor[1]}",
            silent_nodes,
            evictions,
            _list_logs(replies),
            _list_gaps(replies, silent_nodes, query.least),
            mixed=False,
        )


def _add_wording(page: api.AuditPageJson) -> api.AuditPageJson:
    for entry in page.entries:
        entry.action_text, entry.target_text = describe_action(entry)
    return page


def _list_logs(replies: Mapping[str, AuditReply]) -> list[api.LogJson]:
    return [
        api.LogJson(name, timestamp(reply.coverage.since // 1000) if reply.coverage else None)
        for name, reply in sorted(replies.items())
        if is_first(name)
    ]


def _list_gaps(
    replies: Mapping[str, AuditReply], silent_nodes: list[SilentNode], min_number: int
) -> list[api.GapJson]:
    """Merge the gaps that the nodes know. Each has noticed a departure at another time."""
    members = hosts_of([*replies, *(member.node for member in silent_nodes)])
    gaps = [gap for reply in replies.values() if reply.coverage for gap in reply.coverage.gaps]
    last_numbers = {
        (gap.node, gap.cause): gap.before
        for gap in sorted(gaps, key=attrgetter("before"))
        if gap.before > min_number and not (gap.cause == "left" and gap.node in members)
    }
    return [
        api.GapJson(node, cause, timestamp(number // 1000))
        for (node, cause), number in sorted(last_numbers.items())
    ]


def read_file_filter(params: FileAndKey) -> str:
    """Parse the `file` parameter. A name without a slash means a whole bucket."""
    file = normalize_path(params.get("file", ""))
    return f"{file}/" if file and "/" not in file else file


def _read_search(params: api.AuditFilter, max_number: int, now: float) -> AuditQuery:
    try:
        period = read_period(cast("Mapping[str, str]", params), now, is_local=False)
    except BadTime as error:
        raise BadRequest("bad_parameter", f"{error.name} {error}.") from None
    if "until" in period:
        max_number = min(max_number, period["until"] * 1000 + 999)
    min_number = period.get("since", 0) * 1000
    return AuditQuery(
        read_file_filter(params),
        params.get("key", ""),
        _KINDS[params.get("only")],
        min_number,
        max_number,
    )


def _read_cursor(text: str | None) -> SortKey:
    if text is None:
        return NUMBER_MAX, ""
    number, _, name = text.partition("-")
    if not (number.isascii() and number.isdigit() and len(number) <= 18 and name):
        raise BadRequest(
            "bad_parameter", "start_after must be the `next` value of a previous page."
        )
    return int(number), name
