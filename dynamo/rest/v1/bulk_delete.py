"""Delete a list of files under `/v1`.

The method is DELETE for two reasons. Load balancers resend it, but no POST to an unknown path. And
an idempotency key holds for one method, so a client whose proxy rejects the body can repeat the
request as single deletes.
"""

import attrs

from dynamo.api import files as api
from dynamo.api.fields import WriteQuery
from dynamo.errors import AccessDenied, BadRequest, DynamoError
from dynamo.http.errors import describe_problem
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_DELETE, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.names import check_key, decode_bucket
from dynamo.rest.deletion import LIST_BYTES_MAX, delete_file, delete_listed_files
from dynamo.rest.json_body import json_up_to
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt, read_request_options
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve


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

    @serve(app, api.delete_objects, json_up_to(LIST_BYTES_MAX))
    @describe(
        "Files",
        needs="handler",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        needs_signed_body=True,
        unaudited=FILE_DELETE,
    )
    async def delete_objects(
        self, request: Request, bucket: str, query: WriteQuery, body: api.FileListJson
    ) -> api.DeletedFilesJson:
        name = decode_bucket(bucket)
        request.audit_note = AuditNote(target=f"{name}/")
        options = read_request_options(query)
        read_idempotent_attempt(request)  # An invalid one is an error of the request.
        keys = _check_keys(body.keys)
        request.foreground = True
        files = [_ListedFile(request, self.coordinator, name, key, options) for key in keys]
        errors = await delete_listed_files(request, name, files)
        return _describe_outcomes(dict(zip(keys, errors, strict=True)))


def _describe_outcomes(errors: dict[str, DynamoError | None]) -> api.DeletedFilesJson:
    """Raise `AccessDenied` instead if that is the outcome of every file."""
    denials = [error for error in errors.values() if isinstance(error, AccessDenied)]
    if len(denials) == len(errors):
        raise denials[0]
    return api.DeletedFilesJson(
        [key for key, error in errors.items() if error is None],
        [
            api.FailedDeleteJson(key, describe_problem(error))
            for key, error in errors.items()
            if error
        ],
    )


def _check_keys(keys: list[str]) -> list[str]:
    """Return the keys without repetitions. Raise `BadRequest` if one is invalid."""
    for index, key in enumerate(keys):
        try:
            check_key(key)
        except BadRequest as error:
            raise BadRequest(error.code, f"keys[{index}]: {error}") from None
    return list(dict.fromkeys(keys))
