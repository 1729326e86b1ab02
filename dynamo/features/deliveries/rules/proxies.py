"""Finds the proxy for a target, by the variables `http_proxy`, `https_proxy` and `no_proxy`."""

import base64
import re
from ipaddress import ip_network
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from dynamo.config.schema import Proxies
from dynamo.features.deliveries.rules.addresses import parse_ip_literal
from dynamo.text.urls import TargetUrl, parse_url


class Proxy(NamedTuple):
    url: TargetUrl
    variable: str
    """The environment variable that configured this proxy."""

    authorization: bytes
    """The value of `Proxy-Authorization`, or b"" without a user and a password."""


def find_proxy(proxies: Proxies, target: TargetUrl) -> Proxy | None:
    """Return the proxy for a target, or None. Raise `ValueError` if its variable is invalid."""
    proxy_url = proxies.https if target.scheme == "https" else proxies.http
    entries = re.findall(r"[^\s,]+", proxies.exceptions.lower())
    if not proxy_url or any(_matches_no_proxy(target, entry) for entry in entries):
        return None
    is_local = _is_loopback(target.host)
    try:
        proxy = _parse_proxy(proxy_url, f"{target.scheme}_proxy")
    except ValueError:
        if is_local:
            return None
        raise
    # A remote proxy would resolve a loopback address to its own machine.
    return None if is_local and not _is_loopback(proxy.url.host) else proxy


def _parse_proxy(proxy_url: str, variable: str) -> Proxy:
    scheme, _, location = (
        proxy_url.partition("://") if "://" in proxy_url else ("http", "", proxy_url)
    )
    userinfo, _, authority = location.rpartition("@")
    try:
        url = parse_url(f"{scheme}://{authority}")
    except ValueError:
        raise ValueError(
            f"The node's variable {variable} must have the form http://HOST:PORT or "
            "http://USER:PASSWORD@HOST:PORT. Correct it, or add the target's host to no_proxy, "
            "and restart the node."
        ) from None
    credentials = unquote_to_bytes(
        (userinfo if ":" in userinfo else f"{userinfo}:").encode(errors="surrogateescape")
    )
    return Proxy(url, variable, b"Basic " + base64.b64encode(credentials) if userinfo else b"")


def _matches_no_proxy(target: TargetUrl, entry: str) -> bool:
    """Return True if a `no_proxy` entry matches the target's domain, address or network."""
    if match := re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,5})", entry):
        if int(match[2]) != target.port:
            return False
        entry = match[1]
    if entry == "*":
        return True
    if (address := parse_ip_literal(target.host)) is None:
        domain = entry.removeprefix("*").strip(".")
        return f".{target.host.removesuffix('.')}".endswith(f".{domain}")
    try:
        return address in ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False


def _is_loopback(host: str) -> bool:
    address = parse_ip_literal(host)
    return f".{host}".endswith(".localhost") if address is None else address.is_loopback
