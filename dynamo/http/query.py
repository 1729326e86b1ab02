"""The parser for query strings and URL-encoded forms.

Signatures, bucket policies and handlers must share it: differences in parsing could let a client
bypass authorization.
"""

from collections.abc import Sequence
from functools import lru_cache
from urllib.parse import unquote_to_bytes

Parameters = Sequence[tuple[bytes, bytes]]
"""Decoded names and values, in the order in which the client sent them."""

CACHED_PARAMETERS_MAX = 64
"""Size of the parameter cache. Presigned URLs share most of their parameters."""


@lru_cache(maxsize=1)  # Signature verification and the handler parse the same query in succession.
def parse_query(query: bytes) -> Parameters:
    """Return the parameters of a query. A parameter without a value has the value b""."""
    return tuple(map(_parse_parameter, filter(None, query.split(b"&"))))


@lru_cache(maxsize=CACHED_PARAMETERS_MAX)
def _parse_parameter(parameter: bytes) -> tuple[bytes, bytes]:
    name, _, value = parameter.partition(b"=")
    if b"%" in parameter or b"+" in parameter:
        return unquote_to_bytes(name), decode_value(value)
    return name, value


def split_query(query: bytes) -> list[tuple[bytes, bytes, bytes]]:
    """Return (decoded name, b"=" or b"", encoded value) for each query parameter."""
    pieces = [piece.partition(b"=") for piece in query.split(b"&") if piece]
    return [(unquote_to_bytes(name), equals, value) for name, equals, value in pieces]


def decode_value(value: bytes) -> bytes:
    """Decode the value of a parameter. A plus stands for a space."""
    return unquote_to_bytes(value.replace(b"+", b" "))


def count_parameters(query: bytes) -> int:
    """Count query parameters without decoding them, to enforce a limit cheaply."""
    pieces = query.split(b"&")
    return len(pieces) - pieces.count(b"")


def find_values(query: bytes, name: bytes) -> list[bytes]:
    return [value for parameter_name, value in parse_query(query) if parameter_name == name]


def has_signature(query: bytes) -> bool:
    """Return True for the query of a presigned URL (SigV4), without verifying it."""
    return b"X-Amz-Signature=" in query
