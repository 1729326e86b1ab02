"""The routes that search the audit logs of all nodes."""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Literal

import attrs
import msgspec

from dynamo.errors import BadRequest, NoSuchBucket
from dynamo.features.audit.filters import BadTime, normalize_path, read_period
from dynamo.features.audit.messages import AuditReply, AuditSearch
from dynamo.features.audit.rules import (
    DELETE_KINDS,
    NUMBER_MAX,
    SHARES,
    AuditEntry,
    AuditQuery,
    Kind,
    SortKey,
    merge_entries,
)
from dynamo.features.audit.visibility import (
    bucket_of,
    first_number_of,
    show_to_observer,
    show_to_owner,
)
from dynamo.features.audit.wording import describe_action
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of, hosts_of, is_first
from dynamo.kernel.model.names import decode_bucket
from dynamo.ops.cluster.survey import SilentNode, estimate_reply_count, query_all_members
from dynamo.rest.parameters import (
    NEXT_PAGE,
    PAGE_LIMIT,
    Timestamp,
    read_page_limit,
    read_query,
)
from dynamo.rest.permissions import permissions_of
from dynamo.text.timestamps import timestamp

ENTRIES_MAX = 10_000
"""Maximum entries requested from all members together."""

REPLY_TIMEOUT_S = 8.0

_KINDS: Mapping[str | None, tuple[Kind, ...]] = {
    None: tuple(SHARES),
    "deletes": DELETE_KINDS,
    "changes": ("change",),
    "refusals": ("refusal",),
}

FILE_AND_KEY: ParameterTypes = {
    "file": documented(
        str, "Filter by file (`BUCKET/KEY`), bucket (`BUCKET/`) or `BUCKET/PREFIX/`."
    ),
    "key": documented(str, "Filter by access key ID or name."),
}
_PARAMETERS: ParameterTypes = {
    **FILE_AND_KEY,
    "issuer": documented(
        str, "Filter by the name or URL of the issuer that confirmed the subject."
    ),
    "since": documented(
        str, "Start of the time range, such as `2026-12-24T18:00:00Z`, or `2h` ago."
    ),
    "until": documented(str, "End of the time range."),
    "only": documented(
        Literal["deletes", "changes", "refusals"],
        "Only deletes of files, versions and buckets, only other changes, or only refusals.",
    ),
    **NEXT_PAGE,
    **PAGE_LIMIT,
}


class _DroppedJson(msgspec.Struct):
    """Old entries that a node has deleted, to stay within `log.audit_bytes`."""

    node: str
    kind: Kind
    before: Timestamp


class _LogJson(msgspec.Struct):
    """The log of a node that has responded."""

    node: str
    since: Timestamp | None
    """When the log begins. None if that is unknown."""


class _GapJson(msgspec.Struct):
    """Entries of a node that may be lost for good."""

    node: str
    cause: str
    """The node has `left`, its data directory was `emptied` or `restored`, its log was `disabled`,
    or writing has `failed`."""

    before: Timestamp
    """Later entries are not affected."""


class _AuditPageJson(msgspec.Struct):
    """Entries of the audit log, the newest first."""

    entries: list[AuditEntry]
    next: str | None
    """The `start_after` for the next page, None on the last one. A page may be short, or empty."""

    silent: list[SilentNode]
    dropped: list[_DroppedJson]
    logs: list[_LogJson]
    gaps: list[_GapJson]
    """The permanent gaps that can affect the searched period."""

    mixed: bool
    """Always false, because all members search alike."""


@attrs.define(eq=False, repr=False)
class AuditApi:
    coordinator: Coordinator
    find_issuer_url: Callable[[str], str | None]

    app = ApiRoutes()

    @app.route("/v1/audit", methods=["GET"])
    @describe(
        "Cluster",
        needs="observe",
        balancing="slow",
        query=_PARAMETERS,
        responses={200: _AuditPageJson},
    )
    async def search_audit_log(self, request: Request) -> HttpResponse:
        """Search the audit logs of all nodes."""
        page = await self._search(read_query(request, _PARAMETERS))
        if request.access.kind == "key":
            page.entries = list(map(show_to_observer, page.entries))
        return _respond(page)

    @app.route("/v1/buckets/<bucket>/audit", methods=["GET"])
    @describe(
        "Buckets",
        needs="own bucket",
        balancing="slow",
        query=_PARAMETERS,
        responses={200: _AuditPageJson},
        errors=(NoSuchBucket,),
    )
    async def search_bucket_audit_log(self, request: Request, bucket: str) -> HttpResponse:
        """Search the audit entries of a bucket, since its creation."""
        name = decode_bucket(bucket)
        params = {"file": f"{name}/", **read_query(request, _PARAMETERS)}
        if bucket_of(read_file_filter(params)) != name:
            raise BadRequest("bad_parameter", "file must begin with the name of this bucket.")
        first_number = first_number_of(await self.coordinator.find_bucket(name))
        page = await self._search(params, first_number)
        # Ownership is decided now, because a bucket may have been replaced during the search.
        client = permissions_of(request)
        client.require("ManageGrants", name)
        names = {bucket_of(file) for entry in page.entries for file in entry.files}
        buckets = map(self.coordinator.buckets.table.get, names)
        owned = {each.name: each for each in buckets if each.exists and client.is_owner(each)}
        page.entries = list(filter(None, (show_to_owner(e, name, owned) for e in page.entries)))
        return _respond(page)

    async def _search(self, params: Mapping[str, str], first_number: int = 0) -> _AuditPageJson:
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
            _DroppedJson(name, kind, timestamp(number // 1000))
            for name, reply in sorted(replies.items())
            for kind, number in reply.beginnings.items()
            if kind in query.shares and number > query.least
        ]
        return _AuditPageJson(
            entries,
            next_cursor and f"{next_cursor[0]}-{next_cursor[1]}",
            silent_nodes,
            evictions,
            _list_logs(replies),
            _list_gaps(replies, silent_nodes, query.least),
            mixed=False,
        )


def _respond(page: _AuditPageJson) -> HttpResponse:
    for entry in page.entries:
        entry.action_text, entry.target_text = describe_action(msgspec.to_builtins(entry))
    return json_response(page)


def _list_logs(replies: Mapping[str, AuditReply]) -> list[_LogJson]:
    return [
        _LogJson(name, timestamp(reply.coverage.since // 1000) if reply.coverage else None)
        for name, reply in sorted(replies.items())
        if is_first(name)
    ]


def _list_gaps(
    replies: Mapping[str, AuditReply], silent_nodes: list[SilentNode], min_number: int
) -> list[_GapJson]:
    """Merge the gaps that the nodes know. Each has noticed a departure at another time."""
    members = hosts_of([*replies, *(member.node for member in silent_nodes)])
    gaps = [gap for reply in replies.values() if reply.coverage for gap in reply.coverage.gaps]
    last_numbers = {
        (gap.node, gap.cause): gap.before
        for gap in sorted(gaps, key=attrgetter("before"))
        if gap.before > min_number and not (gap.cause == "left" and gap.node in members)
    }
    return [
        _GapJson(node, cause, timestamp(number // 1000))
        for (node, cause), number in sorted(last_numbers.items())
    ]


def read_file_filter(params: Mapping[str, str]) -> str:
    """Parse the `file` parameter. A name without a slash means a whole bucket."""
    file = normalize_path(params.get("file", ""))
    return f"{file}/" if file and "/" not in file else file


def _read_search(params: Mapping[str, str], max_number: int, now: float) -> AuditQuery:
    if (kinds := _KINDS.get(params.get("only"))) is None:
        raise BadRequest("bad_parameter", "only must be deletes, changes or refusals.")
    try:
        period = read_period(params, now, is_local=False)
    except BadTime as error:
        raise BadRequest("bad_parameter", f"{error.name} {error}.") from None
    if "until" in period:
        max_number = min(max_number, period["until"] * 1000 + 999)
    min_number = period.get("since", 0) * 1000
    return AuditQuery(
        read_file_filter(params), params.get("key", ""), kinds, min_number, max_number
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
