"""Tests that boto3 notices nothing if the answer to each of its requests is lost once.

It then sends the request again, here through another node. Each request must take effect once.
"""

import re
from itertools import cycle
from typing import Any

import pytest

from tests.clients.s3_server import S3Server

pytestmark = [pytest.mark.live, pytest.mark.slow]

BUCKET = "lost-answers"


@pytest.fixture
def s3(server: S3Server) -> Any:
    """Return a client that never hears the first answer, and tries the next node."""
    client = server.python("boto3")["client"]
    ports = cycle(server.ports)

    def lose(attempts: int, request_dict: dict[str, Any], **_: Any) -> int | bool:
        request_dict["url"] = re.sub(r":\d+/", f":{next(ports)}/", request_dict["url"], count=1)
        return 0 if attempts == 1 else False

    client.meta.events.register_first("needs-retry.s3", lose)
    return client


def upload(s3: Any, key: str) -> dict[str, Any]:
    """Begin an upload, and store its only part. Return what completes or aborts it."""
    place = {"Bucket": BUCKET, "Key": key}
    place["UploadId"] = s3.create_multipart_upload(**place)["UploadId"]
    part = s3.upload_part(**place, PartNumber=1, Body=b"part")
    return {**place, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}}


def test_every_request_takes_effect_once(s3: Any) -> None:
    s3.create_bucket(Bucket=BUCKET)
    s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    for body in (b"one", b"two"):
        s3.put_object(Bucket=BUCKET, Key="put", Body=body)
    s3.put_object_tagging(
        Bucket=BUCKET, Key="put", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
    )
    s3.copy_object(Bucket=BUCKET, Key="copied", CopySource=f"{BUCKET}/put")
    s3.complete_multipart_upload(**upload(s3, "joined"))
    aborted = upload(s3, "aborted")
    del aborted["MultipartUpload"]
    s3.abort_multipart_upload(**aborted)
    s3.delete_object(Bucket=BUCKET, Key="put")
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": "copied"}]})

    assert "Uploads" not in s3.list_multipart_uploads(Bucket=BUCKET)
    found = s3.list_object_versions(Bucket=BUCKET)
    versions, markers = found["Versions"], found["DeleteMarkers"]
    assert [version["Key"] for version in versions] == ["copied", "joined", "put", "put"]
    assert [marker["Key"] for marker in markers] == ["copied", "put"]
    for each in (*versions, *markers):
        s3.delete_object(Bucket=BUCKET, Key=each["Key"], VersionId=each["VersionId"])
    s3.delete_bucket(Bucket=BUCKET)
    assert BUCKET not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
