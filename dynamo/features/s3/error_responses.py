"""Builds S3 XML error responses."""

from collections.abc import Mapping

from dynamo.errors import NoSuchBucket, NoSuchFile, PreconditionFailed
from dynamo.features.access.credentials import WrongSignature
from dynamo.features.s3.errors import XML_CONTENT_TYPE, XML_DECLARATION, S3Error, status_and_code_of
from dynamo.features.s3.xml import element, text_elements
from dynamo.http.errors import (
    HttpResponse,
    NotForS3,
    error_headers,
    error_message,
)
from dynamo.http.errors import error_response as json_error_response
from dynamo.rest.ranges import RangeNotSatisfiable


def xml_error_response(
    error: BaseException,
    resource: str,
    request_id: str,
    fields: Mapping[bytes, bytes] = frozendict(),
) -> HttpResponse:
    """Return the response for an error. `fields` are the headers of the request."""
    status, code = status_and_code_of(error)
    headers = [XML_CONTENT_TYPE, *(error.headers if isinstance(error, S3Error) else ())]
    headers += error_headers(error, status)
    document = element(
        "Error",
        None,
        text_elements(Code=code, Message=error_message(error)),
        _detail_elements(error, fields),
        text_elements(Resource=resource, RequestId=request_id),
    )
    return HttpResponse(status, headers, XML_DECLARATION + document.encode(), error)


def describe_error(error: BaseException, path: bytes) -> HttpResponse:
    """Return the response for a request that did not reach the S3 API, such as a malformed one."""
    return xml_error_response(error, path.decode("latin-1"), "")


def describe_api_port_error(error: BaseException, path: bytes, node: str) -> HttpResponse:
    """Build an error response for the API port: JSON, or XML for a misdirected S3 client."""
    is_for_s3 = isinstance(error, NotForS3)
    return describe_error(error, path) if is_for_s3 else json_error_response(error, path, node)


def _detail_elements(error: BaseException, fields: Mapping[bytes, bytes]) -> str:
    """Return the error-specific XML elements. `fields` are the request headers."""
    if isinstance(error, NoSuchBucket):
        details = {"BucketName": error.bucket}
    elif isinstance(error, NoSuchFile):
        details = {"Key": error.key}
    elif isinstance(error, RangeNotSatisfiable):
        requested_range = fields.get(b"range", b"").decode("latin-1")
        details = {"RangeRequested": requested_range, "ActualObjectSize": str(error.size)}
    elif isinstance(error, PreconditionFailed):
        details = {"Condition": "If-Match" if b"if-match" in fields else "If-Unmodified-Since"}
    elif isinstance(error, WrongSignature):
        return text_elements(**error.signed_texts)
    else:
        return ""
    # XML cannot contain most characters that are not printable.
    return "".join(element(name, value) for name, value in details.items() if value.isprintable())
