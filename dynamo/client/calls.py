"""Turns a call of a declared route (`dynamo.api`) into a URL, and a response into its reply."""

import json
from collections.abc import Mapping
from http.client import HTTPMessage
from typing import Any, NamedTuple, Self, cast
from urllib.parse import quote, urlencode

import msgspec

from ..api.route import Call, Route
from ..text.phrases import escape_control_chars
from .failure import EXIT_USAGE, Failure

_NOT_JSON = "The response is not JSON. Check that this is the address of a node."


class NodeAnswer(NamedTuple):
    """A fully read HTTP response."""

    status: int
    headers: HTTPMessage
    body: bytes

    def json(self) -> Any:
        """Parse the body. Raise `Failure` if it is not JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            raise Failure(_NOT_JSON) from None


class Answer[R](NodeAnswer):
    """The response to a `Call`."""

    route: Route[..., Any]
    _value: Any = None

    def __new__(cls, call: Call[R], response: NodeAnswer) -> Self:
        answer = super().__new__(cls, *response)
        answer.route = call.route
        return answer

    @property
    def is_decoded(self) -> bool:
        return self._value is not None

    @property
    def value(self) -> R:
        """The declared reply."""
        if self._value is None:
            self._value = decode_reply(self.body, self.route.types["return"])
        return cast("R", self._value)


def encode_body(body: object) -> bytes:
    """Encode JSON. msgspec alone would send a caller's bytes as base64 and an infinite limit as
    null, and would refuse subclasses of `str`, such as those of Django."""
    values = msgspec.to_builtins(
        body,
        builtin_types=(bytes, bytearray, memoryview),
        enc_hook=lambda value: json.loads(json.dumps(value)),
    )
    return json.dumps(values, ensure_ascii=False).encode()


def decode_reply[R](body: bytes, reply_type: type[R]) -> R:
    """Decode JSON from a node. Raise `Failure` if it is no `reply_type`."""
    try:
        return msgspec.json.decode(body, type=reply_type)
    except msgspec.ValidationError as error:
        raise Failure(
            f"The response is not what this program expects: {escape_control_chars(str(error))}. "
            "Check that the address is that of a node, and that the program is not older than it."
        ) from None
    except ValueError, RecursionError:
        raise Failure(_NOT_JSON) from None


def url_of(call: Call[Any]) -> str:
    """Return the path and the query of a request."""
    route, arguments = call
    path = route.template.format_map(
        {name: _quote_variable(name, arguments[name]) for name in route.variables}
    )
    query: Mapping[str, object] = arguments.get("query", {})
    if not query:
        return path
    texts = {
        name: str(value).lower() if isinstance(value, bool) else value
        for name, value in query.items()
    }
    return f"{path}?{urlencode(texts, quote_via=quote)}"


def _quote_variable(name: str, value: str) -> str:
    """Keep the dots of a name that is no file's path. Nodes do not decode those of a remote."""
    segment = quote_segment(value)
    is_path = name in ("bucket", "key") or value in (".", "..")
    return segment if is_path else segment.replace("%2E", ".")


def quote_segment(name: str) -> str:
    """Return the name of a bucket or a file as one segment of a URL's path."""
    try:
        # Dots are escaped too, because a proxy may normalize `..`.
        return quote(name, safe="").replace(".", "%2E")
    except UnicodeEncodeError:
        raise Failure(f"The name {name!r} is not valid UTF-8.", EXIT_USAGE) from None
