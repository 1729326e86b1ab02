"""Deletes one file or a list of files, for `/v1` and for S3."""

from collections.abc import Awaitable, Sequence
from typing import Protocol

from dynamo.errors import ClientLeft, DynamoError, NoSuchBucket
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, WriteResult
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.record import Context
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.rest.permissions import permissions_of
from dynamo.runtime.outcomes import gather_in_batches

LIST_BYTES_MAX = 4 * 1024 * 1024


class ListedFile[T](Protocol):
    """An entry in the list of a bulk delete."""

    @property
    def key(self) -> str: ...

    @property
    def version_id(self) -> str:
        """The object version to delete for good, or ""."""

    async def delete(self) -> T:
        """Authorize the delete of this file, and carry it out."""


def delete_file(
    request: Request,
    coordinator: Coordinator,
    bucket: str,
    key: str,
    options: RequestOptions,
    condition: Condition | None,
    context: Context | None = None,
) -> Awaitable[WriteResult]:
    """Delete a file that the client may delete. `condition` must include its write guard.

    The file's record keeps the request's idempotency key, so a retry spares a later write.
    """
    return coordinator.delete(
        bucket,
        key,
        context=context,
        options=options,
        condition=condition,
        attempt=read_idempotent_attempt(request),
        client_left=request.check_client_left,
        author=permissions_of(request).author(),
    )


async def delete_listed_files[T](
    request: Request, bucket: str, files: Sequence[ListedFile[T]]
) -> list[T | DynamoError]:
    """Delete and audit each file, and return its result or its error.

    Only a missing bucket, a disconnected client or a bug stops the remaining files.
    """

    async def delete(file: ListedFile[T]) -> T | DynamoError:
        try:
            with request.record_deletion(bucket, file.key, file.version_id):
                return await file.delete()
        except DynamoError as error:
            if isinstance(error, NoSuchBucket | ClientLeft) or error.http_status is None:
                raise
            return error.with_traceback(None)  # Its frames would keep the whole request alive.

    return await gather_in_batches(map(delete, files))
