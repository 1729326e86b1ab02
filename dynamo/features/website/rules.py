"""The configuration of a web site, and the addresses to which it sends visitors."""

from __future__ import annotations

from functools import lru_cache
from urllib.parse import quote

import msgspec

from dynamo.errors import BadRequest
from dynamo.kernel.model.names import check_key

WEBSITE = "website"
"""Name of the bucket's document with the site."""

RULES_MAX = 50
"""Redirect rules of a site. AWS has the same limit."""

MOVED, FOUND = 301, 302
REDIRECT_STATUSES = (MOVED, FOUND, 303, 307, 308)

_OF_ADDRESSES = "/:?#[]@!$&'()*+,;=%"
"""Characters with a meaning in an address. The owner of a site may use them, and a visitor not."""


class Redirect(msgspec.Struct, frozen=True, omit_defaults=True):
    """A redirect target. Omitted parts are taken from the request."""

    host: str = ""
    protocol: str = ""
    key: str | None = None
    prefix: str | None = None
    """Replaces the prefix that the rule matched."""
    status: int | None = None


class RedirectRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """Redirects keys that begin with `prefix`. If `error` is set, only on that HTTP status."""

    redirect: Redirect
    prefix: str | None = None
    error: int | None = None


class Website(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket's website configuration. Either `index` or `moved` is set."""

    index: str = ""
    """The index document, served for paths that end in a slash."""
    error: str = ""
    """The error document, served with 403 and 404 responses."""
    rules: tuple[RedirectRule, ...] = ()
    moved: Redirect | None = None
    """The target to which all requests are redirected."""


class VisitedUrl(msgspec.Struct, frozen=True):
    """The URL that a visitor has asked for. The key is decoded, and the query is not."""

    scheme: str
    host: str
    key: str
    query: str = ""


def check_pages(index: str, error: str) -> None:
    """Raise `BadRequest` if a site cannot have pages with these names."""
    if not index or "/" in index:
        raise BadRequest(
            "bad_settings", "The index page must be a name without a slash, such as index.html."
        )
    check_key(index)
    check_key(error or index)


def encode_site(site: Website) -> str:
    """Return the text in which a site is stored."""
    return msgspec.json.encode(site).decode()


@lru_cache(maxsize=1000)
def decode_site(text: str) -> Website | None:
    """Return the site of a bucket, or None if the text is empty or cannot be read."""
    try:
        return msgspec.json.decode(text, type=Website) if text else None
    except msgspec.MsgspecError:
        return None


def page_of(site: Website, key: str) -> str:
    """Return the key of the file that a visitor of `key` gets."""
    return key + site.index if not key or key.endswith("/") else key


def find_redirect(site: Website, asked: VisitedUrl, error: int | None) -> tuple[int, str] | None:
    """Return the status and the location of the first rule that fits, or None.

    `error` is the status with which the file was refused, and None before it was looked for.
    """
    for rule in (RedirectRule(site.moved),) if site.moved else site.rules:
        if rule.error == error and asked.key.startswith(rule.prefix or ""):
            return rule.redirect.status or MOVED, location_of(rule, asked)
    return None


def location_of(rule: RedirectRule, asked: VisitedUrl) -> str:
    """Return the address to which a rule sends a visitor, with the query of the request.

    On the same host it has only a path, so that it is right behind a proxy too.
    """
    to = rule.redirect
    if to.key is not None:
        path = quote_address(to.key)
    elif to.prefix is not None:
        path = quote_address(to.prefix) + quote(asked.key.removeprefix(rule.prefix or ""))
    else:
        path = quote(asked.key)
    if asked.query and not {"?", "#"} & set(path):
        path += "?" + quote_address(asked.query)
    path = "/" + path.lstrip("/")  # With two slashes, a visitor could name any host.
    if not (to.host or to.protocol):
        return path
    return f"{to.protocol or asked.scheme}://{quote_address(to.host or asked.host)}{path}"


def folder_location(asked: VisitedUrl) -> str:
    """Return the address of the folder that a visitor has named without its last slash."""
    folder = msgspec.structs.replace(asked, key=asked.key + "/")
    return location_of(RedirectRule(Redirect()), folder)


def quote_address(text: str) -> str:
    """Return an address, or a part of one, so that it can stand in a header."""
    return quote(text, safe=_OF_ADDRESSES)
