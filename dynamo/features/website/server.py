"""Serves website requests, with the permissions of an anonymous client."""

from functools import partial
from http import HTTPStatus

import attrs

from dynamo.api.settings import Website
from dynamo.errors import AccessDenied, BadRequest, DynamoError, NoSuchFile
from dynamo.features.access.bucket_cors import add_vary_header
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.permissions import object_permissions
from dynamo.features.s3.access.cors import apply_cors, handle_preflight
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.encryption import check_customer_key
from dynamo.features.s3.errors import S3Error, status_and_code_of
from dynamo.features.s3.header_meta import REDIRECT_META
from dynamo.features.s3.store import META_HEADER_PREFIX, S3Store
from dynamo.features.s3.uploads import DEFAULT_TYPE
from dynamo.features.s3.version_lookup import find_version
from dynamo.features.website import rules
from dynamo.features.website.hosts import WebsiteHostResolver, is_presigned
from dynamo.features.website.rules import RequestUrl
from dynamo.http.errors import HttpResponse, error_headers
from dynamo.http.request import AuditNote, Request
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.names import check_key, decode_path
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import READ_PRECONDITIONS
from dynamo.rest.object_response import (
    ResponseOverrides,
    meta_headers,
    serve_retrying_overwrites,
    serve_version,
)

_HTML = (b"Content-Type", b"text/html; charset=utf-8")
_EXPLANATIONS = {
    403: "This page is not public. The site's owner can enable public access to its bucket.",
    404: "This site has no such page.",
    503: "Try again in a moment.",
}

Page = tuple[ReadResult, Version]


@attrs.frozen
class WebsiteServer:
    """Implements the S3 port's `SiteHooks`."""

    store: S3Store
    gate: AccessGate | None
    hosts: WebsiteHostResolver

    def is_website_request(self, request: Request) -> bool:
        hosted_site = self.hosts.find(request.head)
        return hosted_site is not None and (
            hosted_site.is_custom_domain or not self._has_valid_credentials(request)
        )

    def _has_valid_credentials(self, request: Request) -> bool:
        """Return True if the request has valid credentials. Invalid ones may be for a proxy."""
        if self.gate is None or b"authorization" not in request.head.fields:
            return False
        try:
            return self.gate.credentials.identify(request).kind != "nobody"
        except DynamoError:
            return False

    async def serve(self, request: Request) -> HttpResponse | None:
        hosted_site = self.hosts.find(request.head)
        assert hosted_site is not None
        bucket, site, _ = hosted_site
        add_vary_header(request, self.store.coordinator.buckets.table.get(bucket))
        if request.method not in (b"GET", b"HEAD", b"OPTIONS") or is_presigned(request.head):
            message = "This domain serves only a web site. Send S3 requests to the S3 endpoint."
            raise BadRequest("misdirected", message, 421)
        request.head.fields.pop(b"authorization", None)  # Visitors are always anonymous.
        request.foreground = True
        try:
            key = decode_path(request.head.path[1:])
            request.audit_note = AuditNote("GetObject", f"{bucket}/{key}", is_change=False)
            if self.gate is not None:
                await self.gate.identify(request, bucket, "GetObject")
            call = S3Call(request, bucket, key, {}, request.body, bucket)
            if call.method == "OPTIONS":
                return await handle_preflight(self.store, call)
            await apply_cors(self.store, call, is_open=self.gate is None)
            return await serve_retrying_overwrites(partial(self._serve_site, call, site))
        except DynamoError as error:
            if request.startedWriting:
                raise
            status, _ = status_and_code_of(error)
            return _default_error_page(status, error_headers(error, status))

    async def _serve_site(self, call: S3Call, site: Website) -> HttpResponse | None:
        request = call.request
        scheme, _, host = request.source.origin.partition("://")
        url = RequestUrl(scheme, host, call.key, request.head.query.decode("latin-1"))
        if redirect := rules.find_redirect(site, url, None):
            return _redirect(*redirect)
        key = rules.resolve_page_key(site, call.key)
        page = await self._find_page(call, key)
        if not isinstance(page, int):
            if location := page[1].meta.get(REDIRECT_META):
                return _redirect(rules.MOVED_PERMANENTLY, rules.quote_url(location))
            return await self._send_page(call, page, 200)
        if key == call.key and not isinstance(
            await self._find_page(call, f"{key}/{site.index}"), int
        ):
            return _redirect(rules.FOUND, rules.trailing_slash_location(url))
        if redirect := rules.find_redirect(site, url, page):
            return _redirect(*redirect)
        error_page = await self._find_page(call, site.error) if site.error else page
        if isinstance(error_page, int) and site.error.startswith("/"):  # A URL path, not a key.
            error_page = await self._find_page(call, site.error.lstrip("/"))
        if isinstance(error_page, int):
            return _default_error_page(page, [])
        for name in (b"range", *READ_PRECONDITIONS):  # These do not apply to the error document.
            call.fields.pop(name, None)
        return await self._send_page(call, error_page, page)

    async def _find_page(self, call: S3Call, key: str) -> Page | int:
        """Return a readable file, or else status 403 or 404. A 404 requires read permission."""
        try:
            read_result, version = await find_version(
                self.store.coordinator, call.bucket, check_key(key)
            )
        except NoSuchFile, S3Error, BadRequest:
            return 404 if call.access.is_allowed("GetObject", call.bucket, key) else 403
        try:
            call.access.require("GetObject", call.bucket, key, object_permissions(version))
            check_customer_key(self.store, call, version)
        except AccessDenied, S3Error:
            return 403
        return read_result, version

    async def _send_page(self, call: S3Call, page: Page, status: int) -> HttpResponse | None:
        read_result, version = page
        self.store.usage.record_request(read_result.bucket)
        overrides = ResponseOverrides(
            etag=unquoted_s3_etag(version.etag),
            stored_headers=meta_headers(version, META_HEADER_PREFIX),
            is_sandboxed=False,
            status=status,
        )
        content_type = version.content_type or DEFAULT_TYPE
        coordinator = self.store.coordinator
        return await serve_version(
            call.request, coordinator, read_result, version, content_type, [], overrides
        )


def _redirect(status: int, location: str) -> HttpResponse:
    return HttpResponse(status, [(b"Location", location.encode())])


def _default_error_page(status: int, headers: list[tuple[bytes, bytes]]) -> HttpResponse:
    """Return the default error page, which contains no user input or cluster details."""
    title = f"{status} {HTTPStatus(status).phrase}"
    page = (
        '<!doctype html><html lang="en"><meta name="viewport" content="width=device-width">'
        f"<title>{title}</title><h1>{title}</h1><p>{_EXPLANATIONS.get(status, '')}</p></html>\n"
    )
    return HttpResponse(status, [_HTML, *headers], page.encode())
