"""The requests with which a mirror in another cluster of this store copies to a bucket."""

from __future__ import annotations

import msgspec

from dynamo.features.mirrors.receive_from_cluster import Receiver, greet
from dynamo.features.mirrors.rules.offers import OFFERS_MAX, REQUEST_BYTES_MAX, Offers
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_document
from dynamo.http.errors import Answer
from dynamo.kernel.coordinator.client_left import to_the_end

_OWNER = "PutBucketVersioning"
"""An action that only owners have. An offer can change the past of a file, so it needs as much."""

_offers = msgspec.msgpack.Decoder(Offers)


async def get(store: S3Store, call: S3Call) -> Answer:
    """Tell a mirror what the bucket can do."""
    access = call.access
    access.require("see", call.bucket)
    is_owner = access.is_allowed(_OWNER, call.bucket)
    greeting = greet(store.coordinator, call.known_bucket, is_owner=is_owner)
    return Answer(200, [(b"Content-Type", b"application/json")], msgspec.json.encode(greeting))


async def post(store: S3Store, call: S3Call) -> Answer:
    """Take the offers in the body, and reply to each."""
    access = call.access
    access.require(_OWNER, call.bucket)
    data = await read_document(store, call, REQUEST_BYTES_MAX, needs_digest=True)
    access.confirm()
    try:
        request = _offers.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        raise S3Error(400, "InvalidRequest", "The body has no offers.") from None
    if len(request.offers) > OFFERS_MAX or not request.site.isalnum() or len(request.site) > 32:
        raise S3Error(400, "InvalidRequest", f"Name a site, and make at most {OFFERS_MAX} offers.")

    def require(action: str, key: str) -> None:
        access.require(action, call.bucket, key)

    bucket = await store.coordinator.find_bucket(call.bucket)
    # To join the pieces of a huge file may take longer than the sender waits.
    replies = await to_the_end(Receiver(store.coordinator, bucket, request, require).take_all())
    return Answer(200, [(b"Content-Type", b"application/msgpack")], msgspec.msgpack.encode(replies))
