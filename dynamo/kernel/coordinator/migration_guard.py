"""Decides who may change the files of a bucket that is migrated from another store.

While the migration is unfinished, only its latest run may. Afterwards no run may. Every write
passes this check just before it is committed.
"""

from collections.abc import Mapping

from dynamo.errors import BucketMigrating, MigrationRunEnded
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.model.formats.upload_names import parse_upload_key
from dynamo.kernel.model.formats.versions import version_id_of


def require_writer(bucket: Bucket | None, run_id: str) -> None:
    """Raise unless the run `run_id`, or a client if that is "", may change a bucket's files."""
    latest_id = "" if bucket is None else bucket.properties.document(MIGRATION_RUN)
    if run_id and run_id != latest_id:
        raise MigrationRunEnded(is_replaced=bool(latest_id))
    if bucket is not None and run_id != latest_id:
        raise BucketMigrating(bucket.name)


def require_record_writer(
    migrating: Mapping[bytes, Bucket], bucket_id: bytes, key: bytes, run_id: str, *, is_delete: bool
) -> None:
    """Apply `require_writer` to the write of a record. `migrating` is `BucketTable.migrating`.

    Records that are no files are exempt, such as a webhook's progress. Parts of uploads may only
    be deleted, so that a client's upload is refused at its start.
    """
    if run_id or bucket_id in migrating:
        name = key.decode()
        if version_id_of(name) or (not is_delete and parse_upload_key(name)):
            require_writer(migrating.get(bucket_id), run_id)
