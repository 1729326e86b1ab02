"""Settings of buckets for features that this store does not have, such as logging.

Programs read them to show or to copy a bucket. The answer is that nothing is set, which is true. A
request that switches such a feature on gets status 501.
"""

from __future__ import annotations

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import DECLARATION, XML, S3Error, not_implemented
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_document
from dynamo.features.s3.xml import element, parse, xml_answer
from dynamo.http.errors import Answer
from dynamo.http.request_head import RequestHead

_S3_CONTROL = b"/v20180820/"
"""Beginning of all paths of S3 Control."""

_EMPTY = {
    "accelerate": ("AccelerateConfiguration", ""),
    "logging": ("BucketLoggingStatus", ""),
    "requestPayment": ("RequestPaymentConfiguration", element("Payer", "BucketOwner")),
}
"""The root element and the content of each setting that always exists."""

_LISTS = {
    "analytics": "ListBucketAnalyticsConfigurationResult",
    "intelligent-tiering": "ListBucketIntelligentTieringConfigurationsOutput",
    "inventory": "ListInventoryConfigurationsResult",
    "metrics": "ListMetricsConfigurationsResult",
}
"""The root element of each list of settings. A setting in such a list has an id."""

operations = Operations()


def is_for_s3_control(head: RequestHead) -> bool:
    """Return True if a request is for S3 Control, another API of AWS with the same signatures."""
    return b"x-amz-account-id" in head.fields and head.path.startswith(_S3_CONTROL)


def refuse_s3_control() -> Answer:
    """Return the answer to each request for S3 Control.

    Terraform asks it for the tags of a bucket. Only after this error it asks the S3 API instead.
    """
    error = element(
        "Error",
        None,
        element("Code", "MethodNotAllowed"),
        element("Message", "S3 Control is not supported. Use the S3 API."),
    )
    body = DECLARATION + element("ErrorResponse", None, error).encode()
    return Answer(405, [XML, (b"Allow", b"")], body)


@operations.route("GET /bucket?accelerate", "GetAccelerateConfiguration")
@operations.route("GET /bucket?analytics", "GetAnalyticsConfiguration")
@operations.route("GET /bucket?intelligent-tiering", "GetIntelligentTieringConfiguration")
@operations.route("GET /bucket?inventory", "GetInventoryConfiguration")
@operations.route("GET /bucket?logging", "GetBucketLogging")
@operations.route("GET /bucket?metrics", "GetMetricsConfiguration")
@operations.route("GET /bucket?requestPayment", "GetBucketRequestPayment")
async def get(store: S3Store, call: S3Call) -> Answer:
    """Tell that a feature is off."""
    call.access.require("configure", call.bucket)
    name = _setting(call)
    if name in _EMPTY:
        root, content = _EMPTY[name]
        return xml_answer(root, (content,))
    if name in _LISTS and "id" not in call.query:
        return xml_answer(_LISTS[name], (element("IsTruncated", False),))
    why = f"The bucket has no configuration of this kind: {name}."
    raise S3Error(404, "NoSuchConfiguration", why)


@operations.route("PUT /bucket?logging", "PutBucketLogging")
@operations.route("PUT /bucket?requestPayment", "PutBucketRequestPayment")
async def put(store: S3Store, call: S3Call) -> Answer:
    """Accept a setting that keeps a feature off, and refuse any other."""
    call.access.require("configure", call.bucket)
    name = _setting(call)
    root, content = _EMPTY[name]
    asked = parse(await read_document(store, call), root)
    if "".join(element(each.tag, each.text) for each in asked) != content:
        raise not_implemented(f"?{name} is not supported, and cannot be enabled.")
    return Answer(200, [])


def _setting(call: S3Call) -> str:
    """Return the sub-resource of a call."""
    return next(name for name in (*_EMPTY, *_LISTS) if name in call.query)
