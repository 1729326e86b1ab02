"""Delete a list of files under `/v1`.

The method is DELETE for two reasons. Load balancers resend it, but no POST to an unknown path. And
an idempotency key holds for one method, so a client whose proxy rejects the body can repeat the
request as single deletes.
"""

from typing import Annotated

import attrs
import msgspec

from dynamo.errors import AccessDenied, BadRequest, DynamoError
from dynamo.http.errors import HttpResponse, ProblemDocument, describe_problem, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_DELETE, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.names import check_key, decode_bucket
from dynamo.rest.deletion import LIST_BYTES_MAX, LISTED_FILES_MAX, delete_file, delete_listed_files
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    WRITE_OPTIONS,
    read_idempotent_attempt,
    read_query,
    read_request_options,
)
from dynamo.rest.permissions import permissions_of


class _FileListJson(msgspec.Struct, forbid_unknown_fields=True):
    """The files to delete."""

    keys: Annotated[list[str], msgspec.Meta(min_length=1, max_length=LISTED_FILES_MAX)]


class _FailedDeleteJson(msgspec.Struct):
    """A file, and the error that its own DELETE would return."""

    key: str
    error: ProblemDocument


class _DeletedFilesJson(msgspec.Struct):
    """The outcomes. Each file is in one of the two lists."""

    deleted: list[str]
    """The files that were deleted, or did not exist."""

    failed: list[_FailedDeleteJson]


@attrs.define(eq=False, repr=False)
class _ListedFile:
    request: Request
    coordinator: Coordinator
    bucket: str
    key: str
    options: RequestOptions
    version_id = ""

    async def delete(self) -> None:
        permissions = permissions_of(self.request)
        await permissions.load_and_require("DeleteObject", self.bucket, self.key)
        guard = permissions.write_guard(self.bucket, self.key)
        await delete_file(
            self.request, self.coordinator, self.bucket, self.key, self.options, guard
        )


@attrs.define(eq=False, repr=False)
class BulkDeleteApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/objects", methods=["DELETE"])
    @describe(
        "Files",
        needs="handler",
        balancing="repeat",
        query=WRITE_OPTIONS,
        headers=IDEMPOTENCY_HEADER,
        body=_FileListJson,
        responses={200: _DeletedFilesJson},
        needs_signed_body=True,
        unaudited=FILE_DELETE,
    )
    async def delete_objects(self, request: Request, bucket: str) -> HttpResponse:
        """Delete up to 1,000 files.

        One file's error does not stop the others, so check `failed`. The status is 403 if the
        client may delete none of them. An invalid list deletes nothing.
        """
        name = decode_bucket(bucket)
        request.audit_note = AuditNote(target=f"{name}/")
        options = read_request_options(read_query(request, WRITE_OPTIONS))
        read_idempotent_attempt(request)  # An invalid one is an error of the request.
        file_list = await read_json(request, _FileListJson, LIST_BYTES_MAX, query=WRITE_OPTIONS)
        keys = _check_keys(file_list.keys)
        request.foreground = True
        files = [_ListedFile(request, self.coordinator, name, key, options) for key in keys]
        errors = await delete_listed_files(request, name, files)
        return json_response(_describe_outcomes(dict(zip(keys, errors, strict=True))))


def _describe_outcomes(errors: dict[str, DynamoError | None]) -> _DeletedFilesJson:
    """Raise `AccessDenied` instead if that is the outcome of every file."""
    denials = [error for error in errors.values() if isinstance(error, AccessDenied)]
    if len(denials) == len(errors):
        raise denials[0]
    return _DeletedFilesJson(
        [key for key, error in errors.items() if error is None],
        [_FailedDeleteJson(key, describe_problem(error)) for key, error in errors.items() if error],
    )


def _check_keys(keys: list[str]) -> list[str]:
    """Return the keys without repetitions. Raise `BadRequest` if one is invalid."""
    for index, key in enumerate(keys):
        try:
            check_key(key)
        except BadRequest as error:
            raise BadRequest(error.code, f"keys[{index}]: {error}") from None
    return list(dict.fromkeys(keys))
