"""Decides which requests under `/v1` a bucket's CORS rules open to other origins.

The API port is also the console's origin, for which a browser may remember a password. So the rules
cover only routes for files, and never a request with an Authorization header or a browser's
credentials.
"""

import re
from collections.abc import Mapping
from urllib.parse import unquote

import attrs

from dynamo.errors import BadRequest
from dynamo.features.access.bucket_cors import (
    add_local_cors_headers,
    add_vary_header,
    cors_headers,
    load_rules,
    preflight_response,
    read_requested_headers,
)
from dynamo.features.access.rules.cors import find_rule
from dynamo.http.cors import intended_method
from dynamo.http.errors import HttpResponse
from dynamo.http.query import has_signature
from dynamo.http.request import Request
from dynamo.http.request_head import FIELDS_MAX
from dynamo.http.route_description import RouteDescription
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.names import decode_bucket

_BUCKET_PATH = re.compile(rb"/v1/buckets/([^/]+)/")

_PLAIN_WRITES = ("write", "DeleteObject")
"""The writes that have the same method and effect in S3. A move also changes another bucket."""


@attrs.define(eq=False, repr=False)
class RestCorsPolicy:
    """Implements `CorsPolicy` and `RefusalCors` of `dynamo.http.cors`."""

    coordinator: Coordinator
    requires_keys: bool

    def covers(
        self, request: Request, description: RouteDescription, arguments: Mapping[str, str]
    ) -> bool:
        if not _is_file_route(description, arguments) or b"authorization" in request.head.fields:
            return False
        if intended_method(request) in (b"GET", b"HEAD"):
            return True
        if self.requires_keys:
            return has_signature(request.head.query)  # The authorization hook verifies it.
        return description.needs in _PLAIN_WRITES

    async def answer_preflight(
        self, request: Request, arguments: Mapping[str, str]
    ) -> HttpResponse:
        headers = read_requested_headers(request)
        if len(headers) > FIELDS_MAX:
            raise _refusal(f"A request has at most {FIELDS_MAX} headers.")
        if "authorization" in headers:
            raise _refusal("A page of another origin may not log in. Give it a presigned URL.")
        origin = request.header(b"origin") or ""
        rules = await load_rules(self.coordinator, request, decode_bucket(arguments["bucket"]))
        rule = find_rule(rules, origin, intended_method(request).decode("latin-1"), headers)
        if rule is None:
            raise _refusal(
                "No CORS rule of this bucket allows this origin, method and headers. Its owner "
                "can add one with `dynamo bucket cors`."
            )
        return preflight_response(rule, origin, headers, allows_credentials=False)

    async def admit(self, request: Request, arguments: Mapping[str, str]) -> bool:
        origin = request.header(b"origin") or ""
        rules = await load_rules(self.coordinator, request, decode_bucket(arguments["bucket"]))
        rule = find_rule(rules, origin, request.method.decode())
        if rule is not None:
            request.extra_headers += cors_headers(rule, origin, allows_credentials=False)
        return rule is not None

    def add_vary_header(self, request: Request, arguments: Mapping[str, str]) -> None:
        if _is_file_route(request.description, arguments):
            name = unquote(arguments["bucket"])  # The route reports an invalid name.
            add_vary_header(request, self.coordinator.buckets.table.states.get(name))

    def add_headers(self, request: Request) -> None:
        match = _BUCKET_PATH.match(request.path)
        if match and b"authorization" not in request.head.fields:
            bucket = self.coordinator.buckets.table.states.get(unquote(match[1]))
            add_local_cors_headers(request, bucket, allows_credentials=False)


def _is_file_route(description: RouteDescription, arguments: Mapping[str, str]) -> bool:
    return description.tag == "Files" and "bucket" in arguments


def _refusal(detail: str) -> BadRequest:
    return BadRequest("other_site", detail, 403)
