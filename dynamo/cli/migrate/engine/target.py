"""The client with which `dynamo migrate` calls the cluster. Threads may share it."""

from collections.abc import Iterable, Iterator

import msgspec
from awscrt.checksums import crc32c

from dynamo import api
from dynamo.cli.record_client import JOIN_TIMEOUT_S, RecordClient
from dynamo.cli.support.session import Session
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.features.migration.rules import routes
from dynamo.features.migration.rules.protocol import CRC_BYTES, TargetBucket


class TargetClient:
    def __init__(self, session: Session) -> None:
        self.node = session.client()
        self.backups = RecordClient(session)
        self.migrations = RecordClient(session)
        self.joins = RecordClient(session, JOIN_TIMEOUT_S)
        """For the request that joins the segments of a huge file."""

    def close(self) -> None:
        for client in (self.node, self.backups, self.migrations, self.joins):
            client.close()

    def is_open(self) -> bool:
        """Return True if the cluster serves clients without a key."""
        return bool(self.node.call(api.access.get_access()).value.access == "open")

    def list_buckets(self) -> dict[str, TargetBucket]:
        response = self.node.call(routes.list_migrations())
        return {b.name: b for b in msgspec.msgpack.decode(response.body, type=list[TargetBucket])}


def ends_run(failure: Failure) -> bool:
    """Return True for a failure that every other bucket would meet too."""
    is_of_cluster = failure.is_temporary or failure.exit_code == EXIT_DENIED
    return is_of_cluster or (failure.ends_all and failure.code != "no_such_bucket")


def with_crc(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield content, followed by its CRC-32C."""
    crc = 0
    for piece in filter(None, pieces):
        crc = crc32c(piece, crc)
        yield piece
    yield crc.to_bytes(CRC_BYTES)
