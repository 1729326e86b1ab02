"""The parser of heads says what is wrong with a request, so that its sender can mend it."""

import pytest

from dynamo.http.request_head import BadHead, PartialHead, parse

PUT = b"PUT / HTTP/1.1\r\nHost: n\r\n"


@pytest.mark.parametrize(
    ("head", "told"),
    [
        (b"get / HTTP/1.1", "a method in capitals"),
        (b"\x16\x03\x01", "a method in capitals"),
        (b"GET /a b HTTP/1.1", "without spaces"),
        (b"GET / HTTP/1.7", "METHOD TARGET HTTP/1.1"),
        (b"GET /a\x01 HTTP/1.1", "Percent-encode"),
        (b"GET a HTTP/1.1", "begin with a slash"),
        (b"GET / HTTP/1.1\nHost: n", "request line must end with CR LF"),
        (PUT + b"A: b\nB: c", "header line must end with CR LF"),
        (PUT + b"A : b", "Name: value"),
        (PUT + b"A: b\r\n c", "must be one line"),
        (PUT + b"A: \x00", "without control characters"),
        (PUT + b"Content-Length: -1", "one whole number"),
        (PUT + b"Content-Length: 1\r\nContent-Length: 1", "one whole number"),
        (PUT + b"Content-Length: 1\r\nTransfer-Encoding: chunked", "not both"),
        (PUT + b"Transfer-Encoding: chunked\r\nContent-Length: 1", "not both"),
        (PUT + b"Transfer-Encoding: chunked, gzip", "only supported Transfer-Encoding"),
    ],
)
def test_malformed_headers_are_rejected_with_the_reason(head, told):
    """The reason is the same if the end of the head has not arrived yet."""
    with pytest.raises(BadHead, match=told):
        parse(head)
    with pytest.raises(BadHead, match=told):
        PartialHead().feed(head + b"\r\nA: b")


@pytest.mark.parametrize(
    ("value", "stays_open"),
    [(b"keep-alive", True), (b"closed", True), (b"x-close", True), (b"a , CLOSE ,b", False)],
)
def test_only_the_whole_word_close_ends_a_connection(value, stays_open):
    assert parse(PUT + b"Connection: " + value).keep_alive is stays_open
