"""The routes of `dynamo migrate`. Their bodies are MessagePack, and internal to that command."""

from dynamo.api.route import route
from dynamo.features.migration.rules import protocol
from dynamo.features.record_transfer.rules.protocol import RecordOutcome


@route("GET", "/v1/migrations/buckets")
def list_migrations() -> list[protocol.TargetBucket]:
    """List the buckets with the state of their migration."""


@route("POST", "/v1/migrations/begin")
def begin_migration_run(body: protocol.RunToBegin) -> protocol.BegunRun:
    """Begin a run of a bucket's migration, which makes the bucket read-only for clients."""


@route("POST", "/v1/migrations/files")
def store_migrated_versions(body: protocol.VersionsToStore) -> list[RecordOutcome]:
    """Store versions with the dates and ETags that they have in the source."""


@route("POST", "/v1/migrations/changes")
def change_migrated_versions(body: protocol.VersionsToChange) -> list[RecordOutcome]:
    """Change the tags and locks of copied versions, or remove them."""


@route("POST", "/v1/migrations/uploads")
def begin_migration_upload(body: protocol.UploadToBegin) -> str:
    """Begin the upload of a large file in segments."""


@route("POST", "/v1/migrations/segments", status=200)
def store_migration_segment(body: protocol.SegmentToStore) -> None:
    """Store a segment of a large file."""


@route("POST", "/v1/migrations/abort", status=200)
def abort_migration_upload(body: protocol.UploadToRemove) -> None:
    """Remove the segments of a large file that has failed."""


@route("POST", "/v1/migrations/keys")
def compare_migrated_key(body: protocol.KeyToCompare) -> protocol.KeyComparison:
    """Compare an access key of the source with the key of the same id."""


@route("POST", "/v1/migrations/finish", status=200)
def finish_migration(body: protocol.RunToFinish) -> None:
    """End a bucket's migration for good, apply the postponed settings, and allow writes."""


@route("POST", "/v1/migrations/abandon", status=200)
def abandon_migration(body: protocol.MigrationToAbandon) -> None:
    """End a bucket's migration without the postponed settings, and allow writes."""
