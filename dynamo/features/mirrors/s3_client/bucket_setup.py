"""Probes, creates and configures a mirror's target bucket."""

from functools import partial

from dynamo.features.deliveries.http_client.limits import TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.encryption.service import default_key
from dynamo.features.mirrors.s3_client.errors import FailedRequestInfo, StoreRefused
from dynamo.features.mirrors.s3_client.probes import TargetProber
from dynamo.features.mirrors.s3_client.remote_bucket import (
    RemoteBucketClient,
    make_payload,
    read_xml,
)
from dynamo.features.mirrors.s3_client.workarounds import LOCKS, WorkaroundNegotiator
from dynamo.features.s3_client.signing import DEFAULT_REGION
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import supports_object_lock

_PROBE_NAME = "dynamo-probe"
"""Key of the multipart uploads that are started and aborted to test a new target."""

_ENABLE_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


async def send_handshake(target: RemoteBucketClient, resource: str) -> TargetResponse | None:
    """Send the handshake, which plain S3 treats as a listing. Return None if there is no bucket."""
    listing_query = {"list-type": "2", "max-keys": "1"} | (
        {"prefix": target.prefix} if target.prefix else {}
    )
    response = await target.request(
        "GET", query={resource: "", **listing_query}, accept=(400, 404, 501)
    )
    if response.status in (400, 501):
        response = await target.request("GET", query=listing_query, accept=(404,))
    if response.status != 404:
        return response
    error = StoreRefused(response, FailedRequestInfo("GET"))
    if error.store_code != "NoSuchBucket":
        raise error
    return None


async def ensure_versioning(target: RemoteBucketClient, source: Bucket) -> bool:
    """Return True if the target is versioned. Try to enable versioning if the source has it."""
    unsupported_statuses = (400, 403, 405, 409, 501)
    response = await target.request("GET", query={"versioning": ""}, accept=unsupported_statuses)
    status = read_xml(response).findtext("Status") if response.status == 200 else "unknown"
    if status or not versioning_of(source.properties):
        return status == "Enabled"
    body = make_payload(_ENABLE_VERSIONING)
    response = await target.request(
        "PUT", query={"versioning": ""}, body=body, accept=unsupported_statuses
    )
    return response.status < 300


async def describe_target_limitations(
    target: RemoteBucketClient, source: Bucket, *, has_versions: bool
) -> list[str]:
    """Return a sentence for each feature that a plain S3 target cannot replicate."""
    limits = []
    probes = TargetProber(target)
    key = f"{target.prefix}{_PROBE_NAME}"
    if versioning_of(source.properties) and not has_versions:
        limits.append(f"Only current versions are copied. {await _explain_versioning(target)}")
    if supports_object_lock(source.properties):
        limits.append("Object locks are not copied. Only the target's default retention applies.")
    try:
        if not await probes.probe_tagging(key, {"a": "b"}):
            limits.append(
                "Tags are not copied: the target does not support them, or the key may not set "
                "them."
            )
        if default_key(source) is not None:
            await probes.find_encryption_headers(key)
    except DeliveryFailed as error:
        limits.append(f"The target may reject files. {error}")
    if not probes.can_abort:
        limits.append(
            "Incomplete multipart uploads remain on the target unless the key has "
            "s3:AbortMultipartUpload."
        )
    return limits


async def _explain_versioning(target: RemoteBucketClient) -> str:
    try:
        root = read_xml(await target.request("GET", query={"versioning": ""}))
    except DeliveryFailed as error:
        return str(error)
    if root.findtext("Status") == "Suspended":
        return "Versioning is suspended on the target."
    return "The target does not support versioning, or the key may not enable it."


async def make_bucket(target: RemoteBucketClient, source: Bucket) -> None:
    """Create the target bucket, with object lock if the source has it and the target allows it."""
    region = target.signer.region
    location = f"<LocationConstraint>{region}</LocationConstraint>"
    document = f"<CreateBucketConfiguration>{location}</CreateBucketConfiguration>"
    lock_headers = {LOCKS: b"true"} if supports_object_lock(source.properties) else {}
    put_bucket = partial(target.request, "PUT", accept=(409,))
    send = WorkaroundNegotiator(target).send
    try:
        body = make_payload(b"" if region == DEFAULT_REGION else document.encode())
        await send("make", partial(put_bucket, body=body), lock_headers)
    except StoreRefused as error:
        # Ceph accepts any signing region, but only a zone group as LocationConstraint.
        if error.store_code != "InvalidLocationConstraint":
            raise
        await send("make", put_bucket, lock_headers)
