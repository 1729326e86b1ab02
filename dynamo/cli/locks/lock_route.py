"""Requests for one lock of a version."""

from typing import Any, NamedTuple

import click

from dynamo import api
from dynamo.api.locks import VersionRetentionJson
from dynamo.api.route import Call
from dynamo.cli.locks.lock_changes import LockChange, LockName
from dynamo.cli.support.path_arguments import parse_file_path
from dynamo.client.calls import Answer
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath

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

    def send(self, change: LockChange | None = None) -> Answer[Any]:
        """Read or change the lock."""
        query: api.locks.LockQuery = {} if self.version_id is None else {"version": self.version_id}
        call: Call[Any]
        if change is not None:
            call = change.make_call(self.file, query)
        elif self.lock == "retention":
            call = api.locks.get_retention(*self.file, query)
        else:
            call = api.locks.get_legal_hold(*self.file, query)
        try:
            return self.client.call(call)
        except Failure as failure:
            if failure.code == "no_such_file" and self.version_id is None:
                failure.add_advice(_FOLDER_ADVICE)
            raise

    def read_retention(self) -> VersionRetentionJson | None:
        """Return the version's id and retention, or None if the key may only set it."""
        try:
            state: VersionRetentionJson = self.send().value
            return state
        except Failure as failure:
            if not failure.is_refusal:
                raise
            return None
