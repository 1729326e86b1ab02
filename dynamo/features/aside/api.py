"""The routes below `/v1/aside`."""

import re

import attrs
import msgspec

from dynamo.api import aside as api
from dynamo.api.fields import Binary
from dynamo.errors import (
    BadRequest,
    MissingChunks,
    NoSuchMember,
    NotReady,
    OperationRefused,
    PeerFault,
)
from dynamo.features.aside.messages import AsideDiscard, AsideList, AsideRead
from dynamo.features.aside.restore import AsideRestorer, describe_missing_content, locate_content
from dynamo.features.aside.service import unexportable_reason
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.ops.cluster.roster import require_running
from dynamo.rest.object_response import stream_body
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import Reply, serve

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


@attrs.define(eq=False, repr=False)
class AsideApi:
    kernel: Kernel
    _restorer: AsideRestorer = attrs.field(init=False)

    app = ApiRoutes()

    def __attrs_post_init__(self) -> None:
        self._restorer = AsideRestorer(
            self.kernel.coordinator, self.kernel.background.gate, self.kernel.env.reactor
        )

    @serve(app, api.list_set_aside)
    @describe("Cluster", balancing="repeat", errors=_MEMBER_ERRORS)
    async def list_set_aside(self, request: Request, query: api.AsideQuery) -> api.AsidePageJson:
        op = AsideList(_parse_id(query.get("cursor", "")))
        page = (await self._call_member(query.get("member"), op)).page
        names = sorted({file.bucket for file in page.files if file.is_purged})
        buckets = [state for state in map(self.kernel.storage.buckets.get, names) if state.exists]
        access = await permissions_of(request).describe_anonymous_access(buckets)
        targets = {
            bucket.name: api.AsideTargetJson(
                bucket.properties.owner or None, access.get(bucket.name)
            )
            for bucket in buckets
        }
        return api.AsidePageJson(**msgspec.structs.asdict(page), targets=targets)

    @serve(app, api.read_set_aside)
    @describe(
        "Cluster",
        balancing="repeat",
        path={"file_id": documented(str, "The `id` of a listed file.")},
        responses={
            200: ResponseSpec({"application/octet-stream": Binary}, "The content of the file.")
        },
        errors=(
            *_MEMBER_ERRORS,
            BadRequest(*_NO_FILE),
            OperationRefused("not_exportable", "The content is lost, or cannot be decrypted."),
        ),
    )
    async def read_set_aside(
        self, request: Request, file_id: str, query: api.AsideMember
    ) -> HttpResponse | None:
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

    @serve(app, api.restore_set_aside)
    @describe("Cluster", balancing="once", errors=_MEMBER_ERRORS)
    async def restore_set_aside(
        self, request: Request, body: api.AsideRestoreJson
    ) -> api.AsideRestoredJson:
        file_ids = list(map(_parse_id, body.ids))
        self.kernel.coordinator.replicas.require_joined()
        member = self._require_member(body.member)
        request.audit_note = AuditNote(target=member)
        return api.AsideRestoredJson(await self._restorer.restore(member, file_ids))

    @serve(app, api.discard_set_aside)
    @describe("Cluster", balancing="once", errors=(*_MEMBER_ERRORS, OperationRefused(*_CHANGED)))
    async def discard_set_aside(self, request: Request, body: api.DiscardJson) -> api.DiscardedJson:
        request.audit_note = AuditNote(target=body.member or self.kernel.cluster.view.name)
        reply = await self._call_member(body.member, AsideDiscard(body.stamp))
        if reply.has_changed:
            raise OperationRefused(*_CHANGED)
        return api.DiscardedJson(reply.is_done)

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
