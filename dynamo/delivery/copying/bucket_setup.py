"""The requests by which a mirror finds, makes and sets up its bucket in another store."""

from __future__ import annotations

from functools import partial

from dynamo.core.retention.object_lock import can_lock
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import versioning_of
from dynamo.delivery.copying.remote_bucket import RemoteBucket, make_payload, xml_in
from dynamo.delivery.copying.uploading import Uploader
from dynamo.delivery.exchange import TargetAnswer

_ENABLE = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


async def greet(target: RemoteBucket, resource: str) -> TargetAnswer | None:
    """Return the greeting of a cluster or the listing of another store. None means no bucket."""
    listing = {"list-type": "2", "max-keys": "1"}
    answer = await target.ask("GET", query={resource: "", **listing}, accept=(400, 404, 501))
    if answer.status in (400, 501):
        answer = await target.ask("GET", query=listing, accept=(404,))
    return None if answer.status == 404 and b"NoSuchBucket" in answer.body else answer


async def offers_versions(target: RemoteBucket, source: Bucket) -> bool:
    """Return True if a bucket keeps versions. If `source` does, ask it to."""
    lacking = (400, 403, 405, 409, 501)
    answer = await target.ask("GET", query={"versioning": ""}, accept=lacking)
    status = xml_in(answer).findtext("Status") if answer.status == 200 else "unknown"
    if status or not versioning_of(source.properties):
        return status == "Enabled"
    body = make_payload(_ENABLE)
    answer = await target.ask("PUT", query={"versioning": ""}, body=body, accept=lacking)
    return answer.status < 300


async def make_bucket(target: RemoteBucket, source: Bucket) -> None:
    """Make the bucket, with object lock if `source` has it and the store can."""
    where = f"<LocationConstraint>{target.remote.region}</LocationConstraint>"
    text = f"<CreateBucketConfiguration>{where}</CreateBucketConfiguration>"
    body = make_payload(b"" if target.remote.region == "us-east-1" else text.encode())
    locks = {b"x-amz-bucket-object-lock-enabled": b"true"} if can_lock(source.properties) else {}
    ask = partial(target.ask, "PUT", body=body, accept=(409,))
    await Uploader(target).as_far_as_known(ask, locks)
