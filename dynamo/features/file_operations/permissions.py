"""Prepares the permission check of a write that depends on more than its path."""

from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.features.access.request_values import read_rest_arguments
from dynamo.http.request import Request


async def prepare_write_check(request: Request, bucket: str, key: str) -> RequestAccess:
    """Load the file's owner and the request's conditions."""
    request.foreground = True
    access = access_of(request)
    access.set_arguments(read_rest_arguments(request, is_listing=False))
    await access.load_file_owner(bucket, key)
    return access
