"""The URL to which a POST upload redirects the browser."""

from collections.abc import Mapping
from string import punctuation
from urllib.parse import quote, urlencode, urlsplit

FILENAME_VARIABLE = "${filename}"


def build_redirect_url(template: str, filename: str, parameters: Mapping[str, str]) -> str | None:
    """Insert the file's name and add the parameters. Return None unless the result is a URL."""
    if not template.isprintable():
        return None
    url = template.replace(FILENAME_VARIABLE, quote(filename, safe="", errors="replace"))
    url = quote(url, safe=punctuation)
    try:
        parts = urlsplit(url)
        # The form's policy has seen the name without escapes, which must not change the host.
        approved_host = urlsplit(template.replace(FILENAME_VARIABLE, filename)).netloc
    except ValueError:
        return None
    if parts.scheme not in ("http", "https") or not approved_host or parts.netloc != approved_host:
        return None
    # Single-page applications keep their route in the fragment, and read its parameters there.
    is_route = parts.fragment.startswith(("/", "!")) or "?" in parts.fragment
    base = url if is_route else url.partition("#")[0]
    return base + ("&" if "?" in base else "?") + urlencode(parameters) + url[len(base) :]
