"""Requests for one lock of a version."""

from typing import Any, Literal, NamedTuple

import click

from dynamo.cli.support.path_arguments import parse_file_path
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeAnswer, NodeClient, quote_segment
from dynamo.client.paths import StoredPath

LockName = Literal["retention", "legal-hold"]

with_version_option = click.option(
    "--version", metavar="ID", help="A version from `dynamo versions`, instead of the current one."
)

_FOLDER_ADVICE = "For a folder or a bucket, add -r."


def parse_locked_file(text: str) -> StoredPath:
    """Parse BUCKET/KEY. A key that ends with a slash names a file too."""
    try:
        return parse_file_path(text)
    except Failure as failure:
        failure.add_advice(_FOLDER_ADVICE)
        raise


class LockRoute(NamedTuple):
    client: NodeClient
    lock: LockName
    file: StoredPath
    version_id: str | None

    def request(self, method: str, body: object = None) -> NodeAnswer:
        bucket, key = map(quote_segment, self.file)
        query = {} if self.version_id is None else {"version": self.version_id}
        try:
            return self.client.request(
                method, f"/v1/buckets/{bucket}/{self.lock}/{key}", query, body=body
            )
        except Failure as failure:
            if failure.code == "no_such_file" and self.version_id is None:
                failure.add_advice(_FOLDER_ADVICE)
            raise

    def read_state(self) -> dict[str, Any]:
        """Return the version's id and lock, or {} if the key may only set the lock."""
        try:
            return dict(self.request("GET").json())
        except Failure as failure:
            if not failure.is_refusal:
                raise
            return {}
