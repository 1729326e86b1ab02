"""A file that is set aside at the purge of its bucket keeps its content."""

from dynamo.kernel.model.receipts import BucketReceipt
from dynamo.kernel.storage.records import purge, set_aside
from tests.kernel.storage.test_purge import FullDisk
from tests.support.disk import BUCKET_ID, draft


def test_a_body_that_has_its_own_row_is_set_aside_too():
    disk = FullDisk()
    disk.put(b"live", draft("file", b"body" * 500))
    disk.run(purge.purge_bucket_records, BucketReceipt(BUCKET_ID), aside_name="b")
    ((_, file),) = set_aside.walk_files(disk.engine.view())
    assert (file.version.body, file.is_corrupt) == (b"body" * 500, False)
