"""The routes below `/v1/scrub`."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

import attrs
import msgspec

from dynamo.api import scrub as api
from dynamo.api.model import FileState
from dynamo.errors import (
    BadRequest,
    NoSuchBucket,
    NoSuchMember,
    NotReady,
    OperationRefused,
    PeerFault,
)
from dynamo.features.scrub.messages import ScrubCursor, ScrubSlice
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.formats.fragments import CONTENT_ID_BYTES
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.model.names import check_bucket
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.wire.redundancy_messages import FileRef
from dynamo.ops.cluster.roster import describe_obstacle, require_running
from dynamo.rest.serving import serve

_MEMBER_UNAVAILABLE = OperationRefused("not_alive", "The member is down.")


@attrs.define(eq=False, repr=False)
class ScrubApi:
    kernel: Kernel

    app = ApiRoutes()

    @serve(app, api.scrub_slice)
    @describe(
        "Cluster", balancing="repeat", errors=(NoSuchMember, NoSuchBucket, _MEMBER_UNAVAILABLE)
    )
    async def scrub_slice(self, request: Request, query: api.ScrubQuery) -> api.ScrubbedSlice:
        view = self.kernel.cluster.view
        cursor = (
            _decode_token(query["cursor"], ScrubCursor) if query.get("cursor") else ScrubCursor()
        )
        name = query.get("member", view.name)
        bucket_id = b""
        if "bucket" in query:
            bucket_id = (
                await self.kernel.coordinator.find_bucket(check_bucket(query["bucket"]))
            ).bucket_id
        self._require_member(name)
        try:
            reply = await view.replica(name).call(ScrubSlice(cursor, bucket_id))
        except PeerFault as error:
            raise NotReady(str(error)) from None
        buckets = self.kernel.storage.buckets
        files = [
            _file_json(buckets.by_id[file.bucket_id].name, file, fault)
            for file, fault in reply.files
            if file.bucket_id in buckets.by_id
        ]
        next_cursor = None if reply.cursor is None else _encode_token(reply.cursor)
        return api.ScrubbedSlice(
            next_cursor, reply.rows, reply.size, files, reply.tables, reply.is_refilling
        )

    @serve(app, api.get_file_states)
    @describe("Cluster", balancing="once")
    async def get_file_states(self, request: Request, body: api.FileIds) -> api.FileStates:
        files = [_decode_token(file_id, FileRef) for file_id in (body).ids]
        if any(len(f.bucket_id) != BASE_BYTES or len(f.content) > CONTENT_ID_BYTES for f in files):
            raise _invalid_token_error()
        states: list[FileState] = [
            "degraded"
            if location.state == "healthy" and location.damaged_members
            else location.state
            for location in await self.kernel.redundancy.locator.locate(files)
        ]
        return api.FileStates(states)

    def _require_member(self, name: str) -> None:
        view = self.kernel.cluster.view
        if name == view.name:
            return
        require_running(view, name)
        if not may_be_up(view, name):
            raise OperationRefused("not_alive", describe_obstacle(view, name) or f"{name} is down.")


def _file_json(bucket: str, file: FileRef, fault: str) -> api.DamagedFile:
    key = file.key.decode(errors="replace")
    version = version_id_of(key)
    version_id = None if version in ("", NULL) else version
    return api.DamagedFile(
        _encode_token(file), bucket, key.partition("\0")[0], version_id, not version, fault
    )


def _encode_token(value: object) -> str:
    return urlsafe_b64encode(msgspec.msgpack.encode(value)).decode()


def _decode_token[T](token: str, struct_type: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(urlsafe_b64decode(token), type=struct_type)
    except ValueError, RecursionError, msgspec.MsgspecError:
        raise _invalid_token_error() from None


def _invalid_token_error() -> BadRequest:
    return BadRequest("bad_parameter", "Send a cursor or an id as GET /v1/scrub has returned it.")
