"""When the default retention of a bucket begins, and what it may replace."""

import json
from datetime import datetime
from itertools import count

import pytest

from dynamo.features.object_lock.buckets import LockedBucketGuard
from dynamo.features.object_lock.rules import EARLIER_CONFIG, Retention, retention_of
from dynamo.features.s3.multipart.pending import find_upload
from dynamo.features.s3.multipart.stored_parts import UploadName
from dynamo.kernel.coordinator.bodies.contents import FileContentService
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.record import Version
from dynamo.text.timestamps import timestamp
from tests.features.object_lock.test_permissions import OwnedNode

HOUR_MS = 3_600_000
_numbers = count()


class Records:
    """A bucket with the file `a`, on a node whose clock for locks moves only when it is told to."""

    def __init__(self, node: OwnedNode) -> None:
        self.node = node
        self.coordinator = node.cluster.nodes["n1"].coordinator
        self.now_ms = self.coordinator.wall_ms()
        self.name = f"records{next(_numbers)}"
        self.url = f"/v1/buckets/{self.name}"
        node.s3("PUT", f"/{self.name}", x_amz_bucket_object_lock_enabled="true")

    def set_default(self, default: str) -> None:
        mode, _, days = default.partition(" ")
        settings = {"default_retention": {"mode": mode, "days": int(days)} if default else None}
        assert self.node.rest("PUT", f"{self.url}/settings", settings).status == 200

    def begin_upload(self, **headers: str) -> str:
        return self.node.s3("POST", f"/{self.name}/a?uploads", **headers).texts("UploadId")[0]

    def complete_upload(self, upload_id: str) -> None:
        path = f"/{self.name}/a?uploadId={upload_id}"
        etag = self.node.s3("PUT", f"{path}&partNumber=1", b"text").headers["etag"]
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        assert self.node.s3("POST", path, body.encode()).status == 200

    def read_lock(self) -> tuple[str, float]:
        """Return the mode of the retention, and its remaining hours."""
        retention = json.loads(self.node.rest("GET", f"{self.url}/retention/a").body)["retention"]
        until_ms = round(datetime.fromisoformat(retention["until"]).timestamp() * 1000)
        return retention["mode"], (until_ms - self.now_ms) / HOUR_MS


@pytest.fixture(scope="module")
def node() -> OwnedNode:
    return OwnedNode()


@pytest.fixture
def records(node: OwnedNode, monkeypatch: pytest.MonkeyPatch) -> Records:
    records = Records(node)
    monkeypatch.setattr(Coordinator, "wall_ms", lambda _: records.now_ms)
    return records


@pytest.mark.parametrize(
    ("earlier", "later", "hours", "lock"),
    [
        ("COMPLIANCE 1", "COMPLIANCE 1", 25, ("COMPLIANCE", 24)),
        ("COMPLIANCE 1", "COMPLIANCE 1", -1, ("COMPLIANCE", 25)),
        ("", "GOVERNANCE 1", 25, ("GOVERNANCE", 24)),
        ("GOVERNANCE 1", "COMPLIANCE 2", 1, ("COMPLIANCE", 48)),
        ("GOVERNANCE 2", "COMPLIANCE 1", 1, ("GOVERNANCE", 48)),
        ("COMPLIANCE 1", "GOVERNANCE 2", 1, ("COMPLIANCE", 24)),
        ("COMPLIANCE 2", "", 1, ("COMPLIANCE", 48)),
    ],
)
def test_a_multipart_upload_is_locked_from_its_end(records, earlier, later, hours, lock) -> None:
    records.set_default(earlier)
    upload_id = records.begin_upload()
    records.set_default(later)
    records.now_ms += hours * HOUR_MS
    records.complete_upload(upload_id)
    assert records.read_lock() == lock


def test_an_upload_keeps_the_retention_that_its_client_chose(records) -> None:
    """An upload that began on an older node looks the same."""
    records.set_default("COMPLIANCE 9")
    upload_id = records.begin_upload(
        x_amz_object_lock_mode="GOVERNANCE",
        x_amz_object_lock_retain_until_date=timestamp(records.now_ms + 3 * HOUR_MS),
    )
    records.now_ms += HOUR_MS
    records.complete_upload(upload_id)
    assert records.read_lock() == ("GOVERNANCE", 2)


def test_an_upload_has_the_default_retention_from_its_start(records) -> None:
    records.set_default("COMPLIANCE 1")
    name = UploadName(records.name, "a", records.begin_upload())
    marker = records.node.cluster.run(find_upload(records.coordinator, name)).version
    assert retention_of(marker) == Retention("COMPLIANCE", records.now_ms + 24 * HOUR_MS)


@pytest.mark.parametrize("write", ["put", "copy", "rest", "restore"])
def test_a_slow_write_is_locked_from_its_end(records, monkeypatch, write) -> None:
    node = records.node
    path = f"/{records.name}/a"
    records.set_default("COMPLIANCE 1")
    version_id = node.s3("PUT", path, b"first").headers["x-amz-version-id"]
    node.s3("PUT", path, b"second")
    receive = FileContentService.receive

    def receive_slowly(*arguments):
        records.now_ms += 5 * HOUR_MS
        return receive(*arguments)

    monkeypatch.setattr(FileContentService, "receive", receive_slowly)
    answer = {
        "put": lambda: node.s3("PUT", path),
        "copy": lambda: node.s3("PUT", path, x_amz_copy_source=f"{path}?versionId={version_id}"),
        "rest": lambda: node.rest("PUT", f"{records.url}/objects/a"),
        "restore": lambda: node.rest(
            "POST", f"{records.url}/restore", {"key": "a", "version": version_id}
        ),
    }[write]()
    assert answer.status == 200, answer
    assert records.read_lock() == ("COMPLIANCE", 24)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Retention("COMPLIANCE", 10), Retention("GOVERNANCE", 10 + 24 * HOUR_MS)),
        (Retention("COMPLIANCE", 11), Retention("COMPLIANCE", 11)),
        (Retention("GOVERNANCE", 10**9), Retention("GOVERNANCE", 10**9)),
    ],
)
def test_a_default_weakens_no_inherited_retention_that_is_in_force(records, old, new) -> None:
    records.set_default("GOVERNANCE 1")
    bucket = records.node.cluster.nodes["n1"].buckets.get(records.name)
    notes = {"retention": old.encode(), "tags": "a=b"}
    draft = Version("", 0, 0, b"", 0, "", notes=make_documents(notes | {EARLIER_CONFIG: "on"}))
    version = LockedBucketGuard().apply_default(bucket, "a", draft, 10)
    assert version.notes == make_documents(notes | {"retention": new.encode()})
