"""Website configuration and redirect rules."""

import re
from functools import lru_cache
from urllib.parse import quote

import msgspec

from dynamo.api.settings import Redirect, RedirectRule, Website
from dynamo.errors import BadRequest
from dynamo.features.s3.errors import InvalidSetting
from dynamo.kernel.model.names import check_key

WEBSITE = "website"
"""Name of the bucket configuration entry for website hosting."""

RULES_MAX = 50
"""Maximum redirect rules per site, as on AWS."""

MOVED_PERMANENTLY = 301
FOUND = 302
REDIRECT_STATUSES = (MOVED_PERMANENTLY, FOUND, 303, 307, 308)

_HOST = re.compile(r"[0-9A-Za-z\[][!-~]{0,1023}")
_URL_RESERVED = "/:?#[]@!$&'()*+,;=%"
"""Reserved URL characters: preserved in configured redirects, but escaped in requested keys."""


class RequestUrl(msgspec.Struct, frozen=True):
    """The requested URL. `key` is percent-decoded, but `query` is not."""

    scheme: str
    host: str
    key: str
    query: str = ""


def check_site(site: Website) -> None:
    """Raise `BadRequest` if a website configuration is invalid."""
    if site.moved is not None:
        if not site.moved.host or site != Website(moved=site.moved):
            raise InvalidSetting("A site that has moved needs a host, and has no pages or rules.")
        _check_redirect(site.moved)
        return
    validate_page_names(site.index, site.error)
    if len(site.rules) > RULES_MAX:
        raise InvalidSetting(f"A site has at most {RULES_MAX} routing rules.")
    for rule in site.rules:
        _check_redirect(rule.redirect)
        if rule.error not in (None, 403, 404):
            raise InvalidSetting("HttpErrorCodeReturnedEquals must be 403 or 404.")


def _check_redirect(redirect: Redirect) -> None:
    if redirect.host and (not _HOST.fullmatch(redirect.host) or "://" in redirect.host):
        raise InvalidSetting(
            "A HostName looks like example.com, without a protocol.", "InvalidArgument"
        )
    if redirect.protocol not in ("", "http", "https"):
        raise InvalidSetting("The Protocol must be http or https.")
    if redirect.status not in (None, *REDIRECT_STATUSES):
        statuses = ", ".join(map(str, REDIRECT_STATUSES))
        raise InvalidSetting(f"HttpRedirectCode must be one of {statuses}.")
    if redirect.key is not None and redirect.prefix is not None:
        raise InvalidSetting("A Redirect has ReplaceKeyWith or ReplaceKeyPrefixWith, but not both.")


def validate_page_names(index: str, error: str) -> None:
    """Raise `BadRequest` if the index or error document name is invalid."""
    if not index or "/" in index:
        raise BadRequest(
            "bad_settings", "The index page must be a name without a slash, such as index.html."
        )
    check_key(index)
    check_key(error or index)


def encode_site(site: Website) -> str:
    return msgspec.json.encode(site).decode()


@lru_cache(maxsize=1000)
def decode_site(text: str) -> Website | None:
    """Decode a stored website configuration. Return None if it is empty or invalid."""
    try:
        return msgspec.json.decode(text, type=Website) if text else None
    except msgspec.MsgspecError:
        return None


def resolve_page_key(site: Website, key: str) -> str:
    """Return the key to serve, appending the index document to a folder path."""
    return key + site.index if not key or key.endswith("/") else key


def find_redirect(site: Website, url: RequestUrl, error: int | None) -> tuple[int, str] | None:
    """Return the status and location of the first matching redirect rule, or None.

    `error` is the HTTP status of the failed lookup, or None before the lookup.
    """
    for rule in (RedirectRule(site.moved),) if site.moved else site.rules:
        if rule.error == error and url.key.startswith(rule.prefix or ""):
            return rule.redirect.status or MOVED_PERMANENTLY, redirect_location(rule, url)
    return None


def redirect_location(rule: RedirectRule, url: RequestUrl) -> str:
    """Build a redirect's Location with the request's query.

    Same-host redirects are relative, so that they work behind a proxy.
    """
    target = rule.redirect
    if target.key is not None:
        path = quote_url(target.key)
    elif target.prefix is not None:
        path = quote_url(target.prefix) + quote(url.key.removeprefix(rule.prefix or ""))
    else:
        path = quote(url.key)
    if url.query and not {"?", "#"} & set(path):
        path += "?" + quote_url(url.query)
    path = "/" + path.lstrip("/")  # A leading // would be an open redirect.
    if not (target.host or target.protocol):
        return path
    return f"{target.protocol or url.scheme}://{quote_url(target.host or url.host)}{path}"


def trailing_slash_location(url: RequestUrl) -> str:
    """Return the Location that adds a trailing slash to the requested path."""
    folder = msgspec.structs.replace(url, key=url.key + "/")
    return redirect_location(RedirectRule(Redirect()), folder)


def quote_url(text: str) -> str:
    """Percent-encode a URL for a header, preserving reserved characters."""
    return quote(text, safe=_URL_RESERVED)
