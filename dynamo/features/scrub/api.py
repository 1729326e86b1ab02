"""The routes below `/v1/scrub`."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Annotated

import attrs
import msgspec

from dynamo.errors import (
    BadRequest,
    NoSuchBucket,
    NoSuchMember,
    NotReady,
    OperationRefused,
    PeerFault,
)
from dynamo.features.scrub.messages import ScrubCursor, ScrubSlice
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.formats.fragments import CONTENT_ID_BYTES
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.model.names import check_bucket
from dynamo.kernel.redundancy.rules.shards import FileState
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.wire.redundancy_messages import FileRef
from dynamo.ops.cluster.roster import describe_obstacle, require_running
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import read_query

PARAMETERS: ParameterTypes = {
    "member": documented(
        str, "A node or process in `/v1/cluster`. By default the one that answers."
    ),
    "bucket": documented(str, "The only bucket to verify."),
    "cursor": documented(str, "The `cursor` of the last response."),
}
_MEMBER_UNAVAILABLE = OperationRefused("not_alive", "The member is down.")


class _DamagedFile(msgspec.Struct):
    """A file with a damaged or missing replica or fragment."""

    id: str
    """The id to pass to `POST /v1/scrub/files`."""

    bucket: str
    key: str
    version_id: str | None
    is_internal: bool
    """True for auxiliary data of the key, such as a part of a multipart upload."""

    fault: str


class _ScrubbedSlice(msgspec.Struct):
    """The result of about one second of scrubbing."""

    cursor: str | None
    """The cursor for the next request, or null when the scrub is complete."""

    rows: int
    bytes: int
    files: list[_DamagedFile]
    tables: dict[str, int]
    """The number of corrupt rows that belong to no file, by table."""

    refilling: bool
    """True if the member does not have all its replicas yet."""


class _FileIds(msgspec.Struct, forbid_unknown_fields=True):
    ids: Annotated[list[str], msgspec.Meta(max_length=100)]


class _FileStates(msgspec.Struct):
    """The current state of each file, in request order."""

    states: list[FileState]


@attrs.define(eq=False, repr=False)
class ScrubApi:
    kernel: Kernel

    app = ApiRoutes()

    @app.route("/v1/scrub", methods=["GET"])
    @describe(
        "Cluster",
        balancing="repeat",
        query=PARAMETERS,
        responses={200: _ScrubbedSlice},
        errors=(NoSuchMember, NoSuchBucket, _MEMBER_UNAVAILABLE),
    )
    async def scrub_slice(self, request: Request) -> HttpResponse:
        """Verify the next part of a member's disk, and queue any damage for repair."""
        params = read_query(request, PARAMETERS)
        view = self.kernel.cluster.view
        cursor = (
            _decode_token(params["cursor"], ScrubCursor) if params.get("cursor") else ScrubCursor()
        )
        name = params.get("member", view.name)
        bucket_id = b""
        if "bucket" in params:
            bucket_id = (
                await self.kernel.coordinator.find_bucket(check_bucket(params["bucket"]))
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
        return json_response(
            _ScrubbedSlice(
                next_cursor, reply.rows, reply.size, files, reply.tables, reply.is_refilling
            )
        )

    @app.route("/v1/scrub/files", methods=["POST"])
    @describe("Cluster", balancing="once", body=_FileIds, responses={200: _FileStates})
    async def get_file_states(self, request: Request) -> HttpResponse:
        """Get the current redundancy of files that a scrub has found damaged."""
        files = [
            _decode_token(file_id, FileRef) for file_id in (await read_json(request, _FileIds)).ids
        ]
        if any(len(f.bucket_id) != BASE_BYTES or len(f.content) > CONTENT_ID_BYTES for f in files):
            raise _invalid_token_error()
        states: list[FileState] = [
            "degraded"
            if location.state == "healthy" and location.damaged_members
            else location.state
            for location in await self.kernel.redundancy.locator.locate(files)
        ]
        return json_response(_FileStates(states))

    def _require_member(self, name: str) -> None:
        view = self.kernel.cluster.view
        if name == view.name:
            return
        require_running(view, name)
        if not may_be_up(view, name):
            raise OperationRefused("not_alive", describe_obstacle(view, name) or f"{name} is down.")


def _file_json(bucket: str, file: FileRef, fault: str) -> _DamagedFile:
    key = file.key.decode(errors="replace")
    version = version_id_of(key)
    version_id = None if version in ("", NULL) else version
    return _DamagedFile(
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
