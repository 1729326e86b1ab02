"""The decoder for chunked request bodies gives the same results as Twisted's, which is slower."""

from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.web.http import _ChunkedTransferDecoder, _MalformedChunkedDataError

from dynamo.errors import BadRequest
from dynamo.http.body_framing import LINE_MAX, TRAILERS_MAX, ChunkedDecoder

BITS = [
    b"0",
    b"1",
    b"3",
    b"a",
    b"F",
    b"\r\n",
    b"\r",
    b"\n",
    b";",
    b";x=1",
    b" ",
    b"x",
    b"abc",
    b"0\r\n\r\n",
    b"3\r\nabc\r\n",
    b"1\r\na\r\n",
    b"a: b\r\n",
    b"-",
    b"\x00",
]


def decoded(data: bytes, cuts: list[int]) -> tuple[bytes, bytes | None] | None:
    """Return the decoded body and the bytes after it, or None if the body is refused."""
    chunks, body, rest = ChunkedDecoder(), b"", None
    edges = sorted({0, len(data), *(cut for cut in cuts if cut < len(data))})
    for start, stop in pairwise(edges):
        if rest is not None:
            rest += data[start:stop]
            continue
        try:
            pieces, rest = chunks.receive(data[start:stop])
        except BadRequest:
            return None
        body += b"".join(pieces)
    return body, rest


def by_twisted(data: bytes) -> tuple[bytes, bytes | None] | None:
    pieces: list[bytes] = []
    rest: list[bytes] = []
    decoder = _ChunkedTransferDecoder(pieces.append, rest.append)
    try:
        decoder.dataReceived(data)
    except _MalformedChunkedDataError:
        return None
    return b"".join(pieces), rest[0] if rest else None


@given(st.lists(st.sampled_from(BITS), max_size=12), st.lists(st.integers(0, 60), max_size=6))
@example([b"3\r\nabc", b"\r"], [4])
@example([b"3\r\nabcd"], [])
def test_chunked_bodies_are_decoded_as_twisted_does(bits: list[bytes], cuts: list[int]) -> None:
    """The data may be split anywhere. A bad line may be refused earlier than Twisted does, but only
    if no further data could make it valid."""
    data = b"".join(bits)
    mine, theirs = decoded(data, cuts), by_twisted(data)
    if mine is None and theirs is not None:
        assert theirs[1] is None
        assert by_twisted(data + b"\r\n" * 3 + b"0\r\n\r\n") is None
    else:
        assert mine == theirs


@given(st.lists(st.binary(min_size=1, max_size=300), max_size=20), st.lists(st.integers(0, 4000)))
def test_a_chunked_body_is_decoded_to_the_original(pieces: list[bytes], cuts: list[int]) -> None:
    data = b"".join(b"%x;n=1\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    assert decoded(data + b"0\r\nA: b\r\n\r\nGET", cuts) == (b"".join(pieces), b"GET")


@pytest.mark.parametrize(
    "endless",
    [b"0" * (LINE_MAX + 1), b"1;" + b"a" * LINE_MAX, b"0\r\n" + b"a" * TRAILERS_MAX + b"a"],
)
def test_an_endless_line_is_rejected(endless: bytes) -> None:
    assert decoded(endless, list(range(0, len(endless), 100))) is None
