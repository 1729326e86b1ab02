"""Per-object website redirects (`x-amz-website-redirect-location`)."""

from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.header_meta import REDIRECT_META
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import encode_header_value

REDIRECT_HEADER = "X-Amz-Website-Redirect-Location"
BYTES_MAX = 2048


def redirect_meta(call: S3Call) -> dict[str, str]:
    """Validate an upload's redirect header, and return it as metadata."""
    location = call.header(REDIRECT_HEADER.lower())
    if not location:
        return {}
    if len(location.encode()) > BYTES_MAX or not location.startswith(("/", "http://", "https://")):
        raise S3Error(
            400,
            "InvalidRedirectLocation",
            f"A redirect begins with /, http:// or https://, and has at most {BYTES_MAX} bytes.",
        )
    return {REDIRECT_META: location}


def redirect_headers(version: Version) -> Headers:
    location = version.meta.get(REDIRECT_META)
    return [(REDIRECT_HEADER.encode(), encode_header_value(location))] if location else []
