"""The page that a person sees in place of an error document, after opening a link to a file."""

import re
from html import escape

from dynamo.errors import DynamoError
from dynamo.http.errors import HttpResponse, error_message
from dynamo.http.request_head import RequestHead

_PAGE_ACCEPT = re.compile(rb"text/html(?!, image/gif|.*json)")
"""Matches the Accept header of a browser's navigation, but not the default of Java's client."""

_FILE_PATH = re.compile(rb"/v1/buckets/[^/]+/objects/.")
_LINK_QUERY = re.compile(rb"X-Amz-(Algorithm|Credential|Signature)=|AWSAccessKeyId=")

_NEW_LINK_ADVICE = "Ask the person who sent it for a new link."
_EXPIRED_CODES = ("link_expired", "session_expired", "key_expired")

_HEADERS = (
    (b"Content-Type", b"text/html; charset=utf-8"),
    (b"Content-Security-Policy", b"default-src 'none'; style-src 'unsafe-inline'"),
    (b"Cache-Control", b"no-store"),
)

_PAGE = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>%(title)s</title>
<style>
body { font: 1rem/1.5 system-ui, sans-serif; max-width: 34rem; margin: 15vh auto; padding: 0 1rem; }
h1 { font-size: 1.5rem; }
details { margin-top: 2rem; font-size: .875rem; overflow-wrap: anywhere; }
</style>
<h1>%(title)s</h1>
<p>%(advice)s</p>
<details><summary>Details</summary><p>Status %(status)d. %(detail)s</p></details>
</html>
"""


def is_link_in_browser(head: RequestHead) -> bool:
    """Return True if a browser opens a presigned URL, or a file's URL without credentials."""
    if head.method != b"GET" or not _PAGE_ACCEPT.match(head.fields.get(b"accept", b"")):
        return False
    is_anonymous = b"authorization" not in head.fields
    return bool(_LINK_QUERY.search(head.query) or (is_anonymous and _FILE_PATH.match(head.path)))


def render_link_page(response: HttpResponse, error: BaseException) -> HttpResponse:
    """Return `response` with a page as its body."""
    status = response.status
    if isinstance(error, DynamoError) and error.code in _EXPIRED_CODES:
        title = "This link has expired"
        advice = _NEW_LINK_ADVICE
    elif status == 404:
        title = "This file was not found"
        advice = f"It may have been deleted. {_NEW_LINK_ADVICE}"
    elif status == 429 or status >= 500:
        title = "This file is not available right now"
        advice = "Try again in a moment."
    else:
        title = "This link does not work"
        advice = f"It may be incomplete or revoked. {_NEW_LINK_ADVICE}"
    detail = escape(error_message(error))
    page = _PAGE % {"title": title, "advice": advice, "status": status, "detail": detail}
    headers = [header for header in response.headers if header[0] != b"Content-Type"]
    return HttpResponse(status, [*_HEADERS, *headers], page.encode(errors="replace"))
