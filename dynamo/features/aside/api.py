"""The routes below `/v1/aside`."""

import re
from typing import Annotated

import attrs
import msgspec

from dynamo.errors import (
    BadRequest,
    MissingChunks,
    NoSuchMember,
    NotReady,
    OperationRefused,
    PeerFault,
)
from dynamo.features.aside.messages import AsideDiscard, AsideList, AsidePage, AsideRead
from dynamo.features.aside.restore import (
    AsideOutcome,
    AsideRestorer,
    describe_missing_content,
    locate_content,
)
from dynamo.features.aside.service import unexportable_reason
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.ops.cluster.roster import require_running
from dynamo.rest.anonymous_access import AnonymousAccess
from dynamo.rest.json_body import read_json
from dynamo.rest.object_response import Binary, stream_body
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.rest.permissions import permissions_of

_MEMBER = documented(str, "A node or process in `/v1/cluster`. By default the one that answers.")
_LISTING_PARAMETERS: ParameterTypes = {
    "member": _MEMBER,
    "cursor": documented(str, "The `cursor` of the last response."),
}
_CONTENT_PARAMETERS: ParameterTypes = {"member": _MEMBER}
_ID = re.compile("(?:[0-9a-f]{2}){0,500}")

_HEADERS = [
    (b"Content-Type", b"application/octet-stream"),
    (b"X-Content-Type-Options", b"nosniff"),
    (b"Cache-Control", b"no-store"),
]
_MEMBER_ERRORS = (
    NoSuchMember,
    OperationRefused("not_alive", "The member is down."),
)
_NO_FILE = ("no_such_file", "The member has no such set-aside file. List its files again.", 404)
_CHANGED = ("aside_changed", "More files were set aside since the listing. Look at them first.")


class _AsideTargetJson(msgspec.Struct):
    """An existing bucket that has the name of a deleted one, and would receive its files."""

    owner: str | None
    """The id of the access key that owns it. Null if none does."""

    anonymous_access: AnonymousAccess | None
    """What clients without a key may do in it. Null if the cluster requires no keys."""


class _AsidePageJson(AsidePage, frozen=True):
    """A page of a member's set-aside files, with the totals of all pages."""

    targets: dict[str, _AsideTargetJson]
    """By name, the buckets into which a restore puts this page's files with `is_purged`."""


class _DiscardJson(msgspec.Struct, forbid_unknown_fields=True):
    stamp: str
    """The `stamp` of a listing. The request is refused if files were set aside since."""

    member: str = ""
    """By default the one that answers."""


class _DiscardedJson(msgspec.Struct):
    """The result of about one second of discarding."""

    done: bool
    """False if the request must be repeated."""


class _AsideRestoreJson(msgspec.Struct, forbid_unknown_fields=True):
    ids: Annotated[list[str], msgspec.Meta(max_length=32)]
    """The `id` of each listed file to restore."""

    member: str = ""
    """By default the one that answers."""


class _AsideRestoredJson(msgspec.Struct):
    """The state of each file, in the order of the request."""

    outcomes: list[AsideOutcome]


@attrs.define(eq=False, repr=False)
class AsideApi:
    kernel: Kernel
    _restorer: AsideRestorer = attrs.field(init=False)

    app = ApiRoutes()

    def __attrs_post_init__(self) -> None:
        self._restorer = AsideRestorer(
            self.kernel.coordinator, self.kernel.background.gate, self.kernel.env.reactor
        )

    @app.route("/v1/aside", methods=["GET"])
    @describe(
        "Cluster",
        balancing="repeat",
        query=_LISTING_PARAMETERS,
        responses={200: _AsidePageJson},
        errors=_MEMBER_ERRORS,
    )
    async def list_set_aside(self, request: Request) -> HttpResponse:
        """List the files that a member has set aside, and whose buckets would receive them."""
        query = read_query(request, _LISTING_PARAMETERS)
        op = AsideList(_parse_id(query.get("cursor", "")))
        page = (await self._call_member(query.get("member"), op)).page
        names = sorted({file.bucket for file in page.files if file.is_purged})
        buckets = [state for state in map(self.kernel.storage.buckets.get, names) if state.exists]
        access = await permissions_of(request).describe_anonymous_access(buckets)
        targets = {
            bucket.name: _AsideTargetJson(bucket.properties.owner or None, access.get(bucket.name))
            for bucket in buckets
        }
        return json_response(_AsidePageJson(**msgspec.structs.asdict(page), targets=targets))

    @app.route("/v1/aside/files/<file_id>", methods=["GET"])
    @describe(
        "Cluster",
        balancing="repeat",
        path={"file_id": documented(str, "The `id` of a listed file.")},
        query=_CONTENT_PARAMETERS,
        responses={
            200: ResponseSpec({"application/octet-stream": Binary}, "The content of the file.")
        },
        errors=(
            *_MEMBER_ERRORS,
            BadRequest(*_NO_FILE),
            OperationRefused("not_exportable", "The content is lost, or cannot be decrypted."),
        ),
    )
    async def read_set_aside(self, request: Request, file_id: str) -> HttpResponse | None:
        """Download a set-aside file, verified and decrypted."""
        query = read_query(request, _CONTENT_PARAMETERS)
        coordinator = self.kernel.coordinator
        view = self.kernel.cluster.view
        member = query.get("member") or view.name
        file = (await self._call_member(member, AsideRead(_parse_id(file_id)))).file
        if file is None:
            raise BadRequest(*_NO_FILE)
        if reason := unexportable_reason(file):
            raise OperationRefused("not_exportable", reason)
        size = file.version.size
        if not size:
            return HttpResponse(200, [*_HEADERS], b"")
        if not (view.admission.is_outdated and view.ring.members):
            coordinator.replicas.require_joined()
        bucket = self.kernel.storage.buckets.by_id.get(file.bucket_id) or Bucket("")
        source = locate_content(coordinator, bucket, member, file)
        headers = [*_HEADERS, (b"Content-Length", b"%d" % size)]
        pieces = coordinator.stream(source, file.version, 0, size)
        try:
            await stream_body(request, 200, headers, pieces, size)
        except MissingChunks:
            reason = describe_missing_content(file.version)
            raise OperationRefused("not_exportable", reason) from None
        return None

    @app.route("/v1/aside/restore", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_AsideRestoreJson,
        responses={200: _AsideRestoredJson},
        errors=_MEMBER_ERRORS,
    )
    async def restore_set_aside(self, request: Request) -> HttpResponse:
        """Put set-aside files back into their buckets, unless that would replace newer content.

        A file with `is_purged` goes into the current bucket of that name, and gets its permissions.
        Check the `targets` of the listing first.
        """
        read_query(request, NO_PARAMETERS)
        body = await read_json(request, _AsideRestoreJson)
        file_ids = list(map(_parse_id, body.ids))
        self.kernel.coordinator.replicas.require_joined()
        member = self._require_member(body.member)
        request.audit_note = AuditNote(target=member)
        return json_response(_AsideRestoredJson(await self._restorer.restore(member, file_ids)))

    @app.route("/v1/aside/discard", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_DiscardJson,
        responses={200: _DiscardedJson},
        errors=(*_MEMBER_ERRORS, OperationRefused(*_CHANGED)),
    )
    async def discard_set_aside(self, request: Request) -> HttpResponse:
        """Permanently delete the set-aside files of a member."""
        read_query(request, NO_PARAMETERS)
        body = await read_json(request, _DiscardJson)
        request.audit_note = AuditNote(target=body.member or self.kernel.cluster.view.name)
        reply = await self._call_member(body.member, AsideDiscard(body.stamp))
        if reply.has_changed:
            raise OperationRefused(*_CHANGED)
        return json_response(_DiscardedJson(reply.is_done))

    def _require_member(self, member: str | None) -> str:
        """Return the name of a member that can be asked, even if it is evicted or outdated."""
        view = self.kernel.cluster.view
        name = member or view.name
        if name != view.name:
            require_running(view, name)
        return name

    async def _call_member[Reply: PeerReply](
        self, member: str | None, op: PeerRequest[Reply]
    ) -> Reply:
        name = self._require_member(member)
        try:
            return await self.kernel.cluster.view.replica(name).call(op)
        except PeerFault as error:
            raise NotReady(str(error)) from None


def _parse_id(text: str) -> bytes:
    if not _ID.fullmatch(text):
        raise BadRequest(
            "bad_parameter", "Send a cursor or an id as GET /v1/aside has returned it."
        )
    return bytes.fromhex(text)
