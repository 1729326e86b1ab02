"""Stubs for unsupported bucket features, such as access logging.

Tools read these settings to display or copy a bucket, so a GET reports the feature as disabled.
Enabling one returns 501.
"""

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import XML_CONTENT_TYPE, XML_DECLARATION, S3Error, not_implemented
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import element, parse_xml, text_elements, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.http.request_head import RequestHead

_S3_CONTROL = b"/v20180820/"
"""Path prefix of the S3 Control API."""

_DEFAULT_DOCUMENTS = {
    "accelerate": ("AccelerateConfiguration", ""),
    "logging": ("BucketLoggingStatus", ""),
    "requestPayment": ("RequestPaymentConfiguration", element("Payer", "BucketOwner")),
}
"""The XML root and default content for each single-valued setting."""

_LIST_ROOTS = {
    "analytics": "ListBucketAnalyticsConfigurationResult",
    "intelligent-tiering": "ListBucketIntelligentTieringConfigurationsOutput",
    "inventory": "ListInventoryConfigurationsResult",
    "metrics": "ListMetricsConfigurationsResult",
}
"""The XML root for each setting that is a list of configurations with IDs."""

operations = Operations()


def is_for_s3_control(head: RequestHead) -> bool:
    """Return True if a request is for S3 Control, another API of AWS with the same signatures."""
    return b"x-amz-account-id" in head.fields and head.path.startswith(_S3_CONTROL)


def reject_s3_control() -> HttpResponse:
    """Reject an S3 Control request with the error that makes Terraform fall back to S3 tagging."""
    message = "S3 Control is not supported. Use the S3 API."
    error = element("Error", None, text_elements(Code="MethodNotAllowed", Message=message))
    body = XML_DECLARATION + element("ErrorResponse", None, error).encode()
    return HttpResponse(405, [XML_CONTENT_TYPE, (b"Allow", b"")], body)


@operations.route("GET /bucket?accelerate", "GetAccelerateConfiguration")
@operations.route("GET /bucket?analytics", "GetAnalyticsConfiguration")
@operations.route("GET /bucket?intelligent-tiering", "GetIntelligentTieringConfiguration")
@operations.route("GET /bucket?inventory", "GetInventoryConfiguration")
@operations.route("GET /bucket?logging", "GetBucketLogging")
@operations.route("GET /bucket?metrics", "GetMetricsConfiguration")
@operations.route("GET /bucket?requestPayment", "GetBucketRequestPayment")
async def get_unsupported(store: S3Store, call: S3Call) -> HttpResponse:
    """Report an unsupported feature as disabled."""
    call.access.require("configure", call.bucket)
    name = _setting_name(call)
    if name in _DEFAULT_DOCUMENTS:
        root, content = _DEFAULT_DOCUMENTS[name]
        return xml_response(root, (content,))
    if name in _LIST_ROOTS and "id" not in call.query:
        return xml_response(_LIST_ROOTS[name], (element("IsTruncated", False),))
    message = f"The bucket has no configuration of this kind: {name}."
    raise S3Error(404, "NoSuchConfiguration", message)


@operations.route("PUT /bucket?logging", "PutBucketLogging")
@operations.route("PUT /bucket?requestPayment", "PutBucketRequestPayment")
async def put_unsupported(store: S3Store, call: S3Call) -> HttpResponse:
    """Accept only a configuration that leaves the feature disabled."""
    call.access.require("configure", call.bucket)
    name = _setting_name(call)
    root, content = _DEFAULT_DOCUMENTS[name]
    document = parse_xml(await read_verified_body(store, call), root, call)
    if "".join(element(child.tag, child.text) for child in document) != content:
        raise not_implemented(f"?{name} is not supported, and cannot be enabled.")
    return HttpResponse(200, [])


def _setting_name(call: S3Call) -> str:
    return next(name for name in (*_DEFAULT_DOCUMENTS, *_LIST_ROOTS) if name in call.query)
