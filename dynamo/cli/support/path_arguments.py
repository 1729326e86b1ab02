"""BUCKET/KEY paths as arguments of commands: their types, parsing and existence checks."""

from collections.abc import Callable, Iterator

import click

from dynamo import api
from dynamo.api.files import FilePageJson, ListedFileJson
from dynamo.client.calls import Answer
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath, list_pages
lazy from dynamo.cli.support.completion import complete_any_path, complete_path

SCHEME = "s3://"
"""The optional prefix of a path in the store, as in other S3 tools."""


def parse_path(text: str) -> StoredPath:
    """Parse BUCKET, BUCKET/ or BUCKET/KEY."""
    bucket, _, key = text.removeprefix(SCHEME).partition("/")
    if not bucket:
        raise Failure(
            t"{text!r} has no bucket. Write BUCKET/KEY, without a slash before it.", EXIT_USAGE
        )
    return StoredPath(bucket, key)


def parse_file_path(text: str) -> StoredPath:
    """Parse BUCKET/KEY, requiring a key."""
    path = parse_path(text)
    if not path.key:
        raise Failure(
            t"{text!r} does not name a file. Write BUCKET/KEY, such as photos/cat.jpg.", EXIT_USAGE
        )
    return path


def list_folder(client: NodeClient, path: StoredPath) -> Iterator[ListedFileJson]:
    """Yield the listing entry of each file under a folder, recursively."""
    for response in list_pages(client, path, recursive=True):
        yield from response.value.objects


class Probe[T]:
    """A request that only finds out what a path is, and that the client may be refused.

    Permissions for the file `a` and the folder `a/` are independent, and so are those to read, list
    and delete. A refused probe therefore says nothing about the command itself.
    """

    def __init__(
        self, check: Callable[[NodeClient, StoredPath], T], client: NodeClient, path: StoredPath
    ) -> None:
        self.result: T | None = None
        """What `check` has returned, or None if it was refused."""

        self.refusal: Failure | None = None
        try:
            self.result = check(client, path)
        except Failure as failure:
            if not failure.is_refusal:
                raise
            self.refusal = failure


def find_file(client: NodeClient, path: StoredPath) -> Answer[FilePageJson] | None:
    """Return a listing response with just this file, or None if it does not exist."""
    # An exact match sorts first among the keys with this prefix.
    response = client.call(api.files.list_objects(path.bucket, {"prefix": path.key, "limit": 1}))
    entries = response.value.objects
    return response if entries and entries[0].key == path.key else None


def is_file(client: NodeClient, path: StoredPath) -> bool:
    # Read one byte, because a HEAD error has no message. An empty file gives 416.
    response = client.call(
        api.files.get_object(*path, {}), headers={"Range": "bytes=0-0"}, accept=(404, 416)
    )
    return response.status != 404


def not_found_error(path: StoredPath, file_refusal: Failure | None = None) -> Failure:
    """Return the error for a path at which nothing was found.

    With `file_refusal`, only the folder is known to be empty. There may be a file of that name.
    """
    if file_refusal is not None:
        message = f"There are no files in {path.as_folder()}. {file_refusal.message}"
        return Failure(message, file_refusal.exit_code, file_refusal.code)
    if path.last_segment == ".":
        message = f"There is no file {path} (a dot). For the folder, leave out the dot."
        return Failure(message, EXIT_NOT_FOUND)
    return Failure(t"There is no {path}.", EXIT_NOT_FOUND)


class StoredPathType(click.ParamType):  # type: ignore[type-arg]
    """The type of arguments that name something in the store."""

    name = "path"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        # The scheme alone stays, so that `s3://$UNSET` does not mean "all buckets".
        return value.removeprefix(SCHEME) or value

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[click.shell_completion.CompletionItem[str]]:
        return complete_path(ctx, incomplete)


class BucketType(StoredPathType):
    """The type of arguments that name a bucket."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return value.removeprefix(SCHEME).removesuffix("/") or value


class AnyPathType(click.ParamType):  # type: ignore[type-arg]
    """The type of arguments that name something in the store or on this machine."""

    name = "path"

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[click.shell_completion.CompletionItem[str]]:
        return complete_any_path(ctx, incomplete)


STORED_PATH = StoredPathType()
BUCKET_NAME = BucketType()
ANY_PATH = AnyPathType()
