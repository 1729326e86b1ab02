"""S3 CORS: the `?cors` operations, preflight requests and response headers."""

from contextlib import suppress
from xml.etree import ElementTree

import attrs

from dynamo.api.settings import CorsRule
from dynamo.errors import DynamoError
from dynamo.features.access.bucket_cors import (
    add_local_cors_headers,
    cors_headers,
    load_rules,
    preflight_response,
    read_requested_headers,
)
from dynamo.features.access.rules.cors import (
    CORS,
    InvalidCors,
    check_rules,
    decode_rules,
    encode_rules,
    find_rule,
)
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call, read_bucket_call
from dynamo.features.s3.errors import S3Error, malformed_xml
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.http.browser_guard import is_from_other_site
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.request_head import FIELDS_MAX
from dynamo.kernel.storage.bucket_table import BucketTable

operations = Operations()


@attrs.define(eq=False, repr=False)
class S3RefusalCors:
    """Implements `dynamo.http.cors.RefusalCors`."""

    buckets: BucketTable
    host_names: frozenset[str]

    def add_headers(self, request: Request) -> None:
        with suppress(DynamoError):  # An invalid name has no rules.
            call, _ = read_bucket_call(request, self.host_names)
            bucket = self.buckets.states.get(call.bucket)
            add_local_cors_headers(request, bucket, allows_credentials=True)


async def handle_preflight(store: S3Store, call: S3Call) -> HttpResponse:
    """Handle a CORS preflight (OPTIONS) request."""
    origin = call.header("origin")
    method = call.header("access-control-request-method")
    if origin is None:
        raise _incomplete_preflight("The Origin header is missing.")
    if method is None:
        raise _incomplete_preflight("The Access-Control-Request-Method header is missing.")
    headers = read_requested_headers(call.request)
    if len(headers) > FIELDS_MAX:
        # Matching thousands of header names against the rules would take seconds.
        raise _cors_forbidden(f"A request has at most {FIELDS_MAX} headers.")
    rules = await load_rules(store.coordinator, call.request, call.bucket)
    if not rules:
        raise _cors_forbidden("CORS is not enabled for this bucket.")
    rule = find_rule(rules, origin, method, headers)
    if rule is None:
        raise _cors_forbidden("No CORS rule of this bucket allows this origin, method and headers.")
    return preflight_response(rule, origin, headers, allows_credentials=True)


async def apply_cors(store: S3Store, call: S3Call, *, is_open: bool) -> None:
    """Add CORS response headers if a bucket rule matches the request.

    With open access, also reject other cross-origin writes: a malicious page could otherwise use a
    visitor's browser to reach a private node.
    """
    request = call.request
    is_allowed = False
    origin = call.header("origin")
    if origin is not None and call.bucket:
        rules = await load_rules(store.coordinator, request, call.bucket)
        rule = find_rule(rules, origin, call.method)
        is_allowed = rule is not None
        if method := call.header("access-control-request-method"):
            # AWS honours this header outside preflights too. Scripts cannot set it.
            rule = find_rule(rules, origin, method)
        if rule is not None:
            request.extra_headers += cors_headers(rule, origin, allows_credentials=True)
    is_change = call.method not in ("GET", "HEAD")
    if is_open and not is_allowed and is_change and is_from_other_site(request.head.fields):
        raise S3Error(403, "AccessDenied", "No CORS rule allows this cross-origin request.")
    if is_open and not is_allowed and call.host_bucket and b"x-amz-copy-source" in call.fields:
        # Otherwise scripts hosted in this bucket could read other buckets by copying.
        raise S3Error(403, "AccessDenied", "A web page may only copy if a CORS rule allows it.")


@operations.route("GET /bucket?cors", "GetBucketCORS")
async def get_cors(store: S3Store, call: S3Call) -> HttpResponse:
    rules = decode_rules(read_configuration(call, CORS))
    if not rules:
        raise S3Error(404, "NoSuchCORSConfiguration", "The bucket has no CORS rules.")
    return xml_response("CORSConfiguration", (_rule_xml(rule) for rule in rules))


@operations.route("PUT /bucket?cors", "PutBucketCORS")
async def put_cors(store: S3Store, call: S3Call) -> HttpResponse:
    root = parse_xml(await read_verified_body(store, call), "CORSConfiguration", call)
    await change_configuration(store, call, {CORS: encode_rules(read_cors_rules(root))})
    return HttpResponse(200, [])


@operations.route("DELETE /bucket?cors", "PutBucketCORS")
async def delete_cors(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {CORS: ""})
    return HttpResponse(204, [])


def read_cors_rules(root: ElementTree.Element) -> list[CorsRule]:
    """Parse a `CORSConfiguration` element. Raise `S3Error` if it is invalid."""
    rules = [_read_rule(child) for child in root]
    try:
        check_rules(rules)
    except InvalidCors as error:
        raise S3Error(400, error.s3_code, str(error)) from None
    return rules


def _read_rule(rule: ElementTree.Element) -> CorsRule:
    tags = {"ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader"}
    texts = {name: tuple(child.text or "" for child in rule.findall(name)) for name in tags}
    max_age = child_text(rule, "MaxAgeSeconds")
    if max_age is not None and not (max_age.isascii() and max_age.isdigit() and len(max_age) < 20):
        raise malformed_xml("MaxAgeSeconds must be a number.")
    return CorsRule(
        origins=texts["AllowedOrigin"],
        methods=texts["AllowedMethod"],
        headers=texts["AllowedHeader"],
        exposed=texts["ExposeHeader"],
        max_age_s=None if max_age is None else int(max_age),
        id="".join(texts["ID"]),
    )


def _rule_xml(rule: CorsRule) -> str:
    elements = [element("ID", rule.id)] if rule.id else []
    for name, values in (
        ("AllowedMethod", rule.methods),
        ("AllowedOrigin", rule.origins),
        ("AllowedHeader", rule.headers),
        ("ExposeHeader", rule.exposed),
    ):
        elements += [element(name, value) for value in values]
    if rule.max_age_s is not None:
        elements.append(element("MaxAgeSeconds", rule.max_age_s))
    return element("CORSRule", None, *elements)


def _incomplete_preflight(detail: str) -> S3Error:
    return S3Error(400, "BadRequest", f"Insufficient information. {detail}")


def _cors_forbidden(detail: str) -> S3Error:
    return S3Error(403, "AccessForbidden", f"CORSResponse: {detail}")
