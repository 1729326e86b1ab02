"""The S3 operations on `?lifecycle`, and the expiration response headers."""

from urllib.parse import quote

from dynamo.features.lifecycle.aws_format import read_rules, rule_element
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    RULES_MAX,
    abort_time_of,
    decode_rules,
    encode_rules,
    expiry_of,
)
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import (
    S3Error,
    invalid_argument,
)
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import parse_xml, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import http_date

_BYTES_MAX = 1024 * 1024
_XML_ITEMS_PER_RULE = 100
"""XML tags and attributes allowed per rule, enough for ten object tags."""

_TRANSITION_SIZE = "transition size"
_TRANSITION_SIZES = ("all_storage_classes_128K", "varies_by_storage_class")
_TRANSITION_SIZE_HEADER = b"X-Amz-Transition-Default-Minimum-Object-Size"
"""This header is stored and echoed because Terraform waits to read it back. It has no effect, as
there are no storage class transitions."""

operations = Operations()


@operations.route("GET /bucket?lifecycle", "GetLifecycleConfiguration")
async def get_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    rules = decode_rules(read_configuration(call, LIFECYCLE))
    if not rules:
        raise S3Error(
            404, "NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist"
        )
    response = xml_response("LifecycleConfiguration", [rule_element(rule) for rule in rules])
    transition_size = read_configuration(call, _TRANSITION_SIZE)
    response.headers.append(
        (_TRANSITION_SIZE_HEADER, (transition_size or _TRANSITION_SIZES[0]).encode())
    )
    return response


@operations.route("PUT /bucket?lifecycle", "PutLifecycleConfiguration")
async def put_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("configure", call.bucket)
    body = await read_verified_body(store, call, _BYTES_MAX)
    root = parse_xml(
        body, "LifecycleConfiguration", call, max_items=RULES_MAX * _XML_ITEMS_PER_RULE
    )
    rules = read_rules(root, store.new_id)
    transition_size = call.header(_TRANSITION_SIZE_HEADER.decode().lower()) or _TRANSITION_SIZES[0]
    if transition_size not in _TRANSITION_SIZES:
        raise invalid_argument(
            f"The minimum object size for transitions must be {' or '.join(_TRANSITION_SIZES)}."
        )
    documents = {LIFECYCLE: encode_rules(rules), _TRANSITION_SIZE: transition_size}
    await change_configuration(store, call, documents)
    return HttpResponse(200, [(_TRANSITION_SIZE_HEADER, transition_size.encode())])


@operations.route("DELETE /bucket?lifecycle", "PutLifecycleConfiguration")
async def delete_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {LIFECYCLE: "", _TRANSITION_SIZE: ""})
    return HttpResponse(204, [])


class ExpiryHeaderHooks:
    """Implements `ExpiryHooks`: adds expiration and abort headers to S3 responses."""

    def expiration_headers(
        self, properties: BucketProperties, key: str, version: Version
    ) -> Headers:
        rules = properties.document(LIFECYCLE)
        expiry = expiry_of(decode_rules(rules), key, version) if rules else None
        if expiry is None:
            return []
        date, rule_id = _header_values(*expiry)
        return [(b"X-Amz-Expiration", b'expiry-date="%b", rule-id="%b"' % (date, rule_id))]

    def abort_headers(self, properties: BucketProperties, key: str, initiated_ms: int) -> Headers:
        abort = abort_time_of(decode_rules(properties.document(LIFECYCLE)), key, initiated_ms)
        if abort is None:
            return []
        date, rule_id = _header_values(*abort)
        return [(b"X-Amz-Abort-Date", date), (b"X-Amz-Abort-Rule-Id", rule_id)]


def _header_values(time_ms: int, rule_id: str) -> tuple[bytes, bytes]:
    """Format a time and a rule id as header values."""
    return http_date(time_ms // 1000).encode(), quote(rule_id).encode()
