import pytest

from tests.features.migration.fake_minio import LOCK, VERSIONING
from tests.features.migration.stage import Migration
from tests.features.write_table.stage import KeyedSite


@pytest.fixture
def plain():
    """Return a migration whose source has the unversioned bucket `box`."""
    migration = Migration(KeyedSite())
    migration.minio.add_bucket("box")
    return migration


@pytest.fixture
def locked():
    """The same, with versioning and object lock."""
    migration = Migration(KeyedSite())
    migration.minio.add_bucket("box", versioning=VERSIONING, object_lock=LOCK)
    return migration
