"""The URLs of servers that a node calls, such as webhooks, and the origins of web sites."""

import re
from typing import NamedTuple
from urllib.parse import quote, urlsplit

_PORTS = {"http": 80, "https": 443}
_SAFE_CHARACTERS = "/?%:@!$&'()*+,;="


class TargetUrl(NamedTuple):
    """A parsed webhook or mirror URL."""

    scheme: str
    host: str
    port: int
    path: str
    """The percent-encoded path and query, starting with a slash."""

    @property
    def host_and_port(self) -> str:
        """HOST:PORT, with an explicit port even if it is the scheme's default."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authority(self) -> str:
        """The value of the header `Host`."""
        return self.host_and_port.removesuffix(f":{_PORTS[self.scheme]}")

    @property
    def origin(self) -> str:
        """The URL without its path and query, which often contain a webhook's secret."""
        return f"{self.scheme}://{self.authority}"


def parse_url(text: str) -> TargetUrl:
    """Parse a URL, or raise `ValueError` with a message that completes "The URL ..."."""
    if re.search(r"[\x00-\x20\x7f]", text):
        raise ValueError("has a space or a control character; write a space as %20")
    try:
        parts = urlsplit(text)
        host = (parts.hostname or "").encode("idna").decode()
        port = parts.port
        path = quote((parts.path or "/") + (parts.query and f"?{parts.query}"), _SAFE_CHARACTERS)
    except ValueError:
        raise ValueError("has no valid host and port; use e.g. http://192.0.2.7:8080/") from None
    if parts.scheme not in _PORTS or not re.fullmatch(r"[\w.:-]+", host) or port == 0:
        raise ValueError("is malformed; use http://HOST:PORT/PATH or https://HOST/PATH")
    if parts.username is not None:
        raise ValueError("contains a user name; remove it, and set the credentials separately")
    return TargetUrl(parts.scheme, host, port or _PORTS[parts.scheme], path)


def normalize_origin(text: str) -> str:
    """Return an origin as browsers send it, because a CORS rule matches only that spelling."""
    origin = text.lower().removesuffix("/")
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")
