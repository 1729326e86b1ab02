"""The rules that RFC 9110 and RFC 9112 set for HTTP servers, with a row for each.

A row has the bytes that a client sends and the expected answers. Rules for features that a node
does not offer (upgrades, proxies, trailers that are kept) have no row.
"""

from email.utils import parsedate_to_datetime

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.rest.object_response import http_date
from tests.support.http import logged_errors, request_bytes
from tests.support.rest import RestCluster

__all__ = ["logged_errors"]

K = b"/v1/buckets/b/objects/k"
HOST = b"Host: n1\r\n"
BODY = b"0123456789"


@attrs.frozen
class Row:
    """A rule with a request and the expected answers."""

    rule: str
    sent: bytes

    statuses: list[int]
    """The status of each answer."""

    closed: bool = False
    """Whether the server closes the connection."""

    first: dict[str, str | None] = attrs.field(factory=dict)
    """Headers of the first answer. None stands for a header that it must not have."""

    body: bytes | None = None
    """The body of the first answer."""


def get(*fields: bytes, method: bytes = b"GET", version: bytes = b"1.1") -> bytes:
    """Return a request for the file, with a Host header and these fields."""
    lines = b"".join(field + b"\r\n" for field in fields)
    return method + b" " + K + b" HTTP/" + version + b"\r\n" + HOST + lines + b"\r\n"


def put(*fields: bytes, body: bytes = b"", version: bytes = b"1.1") -> bytes:
    return get(*fields, method=b"PUT", version=version) + body


ROWS = [
    # RFC 9112: messages.
    Row("9112 §2.2: an empty line before a request is skipped", b"\r\n" + get(), [200]),
    Row("9112 §2.2: a bare CR is no line end", get(b"A: b\rC: d"), [400], True),
    Row(
        "9112 §2.2: space before the first field is refused",
        b"GET / HTTP/1.1\r\n Host: n\r\n\r\n",
        [400],
        True,
    ),
    Row("9112 §3: a target that is too long is 414", b"GET /" + b"a" * 40_000, [414], True),
    Row(
        "9112 §3.2: HTTP/1.1 without Host is 400",
        b"GET " + K + b" HTTP/1.1\r\n\r\n",
        [400],
        True,
    ),
    Row("9112 §3.2: two Host lines are 400", get(b"Host: n2"), [400], True),
    Row("9112 §3.2: two equal Host lines are 400", get(b"Host: n1"), [400], True),
    *(
        Row(
            f"9112 §3.2: Host {value!r} is 400",
            b"GET / HTTP/1.1\r\nHost: " + value + b"\r\n\r\n",
            [400],
            True,
        )
        for value in (b"a b", b"a/b", b"user@n1", b"n1:port", b"n1,n2", b"[::1", b"\xe2\x98\x83")
    ),
    Row(
        "9112 §3.2: a Host header longer than any name is 400",
        b"GET / HTTP/1.1\r\nHost: " + b"a." * 300 + b"n1\r\n\r\n",
        [400],
        True,
    ),
    *(
        Row(
            f"9112 §3.2: Host {value!r} is accepted",
            b"GET " + K + b" HTTP/1.1\r\nHost:" + value + b"\r\n\r\n",
            [200],
        )
        for value in (b"", b" n1:8001", b" [::1]:8001", b" 127.0.0.1", b" a_b.example", b" n1:")
    ),
    Row(
        "9112 §3.2: HTTP/1.0 needs no Host",
        b"GET " + K + b" HTTP/1.0\r\n\r\n",
        [200],
        True,
    ),
    Row(
        "9112 §3.2.2: the absolute form is accepted, and its host counts",
        b"GET http://n2" + K + b" HTTP/1.1\r\nHost: n1\r\n\r\n",
        [200],
        body=BODY,
    ),
    Row(
        "9112 §3.2.2: a URL with a user is 400",
        b"GET http://a@n1/ HTTP/1.1\r\n" + HOST + b"\r\n",
        [400],
        True,
    ),
    *(
        Row(
            f"9110 §4.2.3: {start!r} before a path is another path",
            get().replace(K, start + K),
            [404],
        )
        for start in (b"/", b"//", b"http://n1/")
    ),
    Row(
        "9112 §7.1.1: blanks before a chunk extension are skipped",
        put(b"Transfer-Encoding: chunked", body=b"3 \t; a = b\r\nabc\r\n0 ;c\r\n\r\n") + get(),
        [200, 200],
    ),
    Row(
        "9112 §7.1.1: blanks before no extension are 400",
        put(b"Transfer-Encoding: chunked", body=b"3 \r\nabc\r\n0\r\n\r\n"),
        [400],
        True,
    ),
    Row("9112 §5.1: space before the colon is 400", get(b"A : b"), [400], True),
    Row("9112 §5.2: a folded line is 400", get(b"A: b\r\n c"), [400], True),
    # RFC 9112: bodies.
    Row(
        "9112 §6.1: a transfer encoding beside a length is a fault, and ends the connection",
        put(b"Content-Length: 1", b"Transfer-Encoding: chunked", body=b"0\r\n\r\n") + get(),
        [400],
        True,
    ),
    Row(
        "9112 §6.1: a transfer encoding in HTTP/1.0 is a fault, and ends the connection",
        put(b"Transfer-Encoding: chunked", body=b"0\r\n\r\n", version=b"1.0") + get(),
        [400],
        True,
    ),
    Row(
        "9112 §6.3: a body whose last coding is not chunked is 400",
        put(b"Transfer-Encoding: chunked, gzip", body=b"0\r\n\r\n"),
        [400],
        True,
    ),
    *(
        Row(f"9112 §6.3: length {value!r} is 400", put(b"Content-Length: " + value), [400], True)
        for value in (b"x", b"-1", b"+1", b"1, 2", b"0x1", b"1 1")
    ),
    Row(
        "9112 §7.1: chunks are understood, and their extensions ignored",
        put(b"Transfer-Encoding: chunked", body=b'3;a=b;c="d"\r\nabc\r\n0\r\n\r\n') + get(),
        [200, 200],
    ),
    Row(
        "9112 §7.1: a chunk's size is not cut to what a machine word holds",
        put(b"Transfer-Encoding: chunked", body=b"1" + b"0" * 31 + b"3\r\nabc\r\n0\r\n\r\n"),
        [413],
        True,
    ),
    Row(
        "9112 §7.1.2: trailers do not end up among the headers",
        put(b"Transfer-Encoding: chunked", body=b"0\r\nConnection: close\r\n\r\n") + get(),
        [200, 200],
    ),
    # RFC 9112: connections.
    Row("9112 §9.3: a connection is kept", get() + get(), [200, 200]),
    Row(
        "9112 §9.3.2: answers come in the order of the requests",
        get(method=b"HEAD") + get(method=b"DELETE") + get(),
        [200, 204, 404],
    ),
    Row(
        "9112 §9.6: after `close` nothing more is answered",
        get(b"Connection: close") + get(),
        [200],
        True,
        {"connection": "close"},
    ),
    # RFC 9110: semantics.
    Row("9110 §6.6.1: an answer has a date", get(), [200], first={"date": ""}),
    Row("9110 §6.6.1: an error has a date", get(method=b"POST"), [405], first={"date": ""}),
    Row(
        "9110 §8.6: 204 has no length", get(method=b"DELETE"), [204], first={"content-length": None}
    ),
    Row(
        "9110 §9.3.2: HEAD has the length of GET and no body",
        get(method=b"HEAD") + get(),
        [200, 200],
        first={"content-length": "10"},
        body=b"",
    ),
    Row(
        "9110 §13.1.2: a condition that holds is 304 with the tag",
        get(b'If-None-Match: "a", *'),
        [304],
        first={"etag": "", "date": ""},
    ),
    Row(
        "9110 §13.1.3: a date counts only without a tag",
        get(b'If-None-Match: "other"', b"If-Modified-Since: Fri, 01 Jan 2100 00:00:00 GMT"),
        [200],
    ),
    Row("9110 §13.1.3: an invalid date is ignored", get(b"If-Modified-Since: soon"), [200]),
    Row("9110 §13.1.1: a condition that fails is 412", get(b'If-Match: "other"'), [412]),
    Row(
        "9110 §13.1.5: If-Range means nothing without Range",
        get(b'If-Range: "other"'),
        [200],
        body=BODY,
    ),
    Row(
        "9110 §13.1.5: a range of another version is the whole file",
        get(b"Range: bytes=0-1", b'If-Range: "other"'),
        [200],
        body=BODY,
    ),
    Row(
        "9110 §14.2: a range counts for GET alone",
        get(b"Range: bytes=0-1", method=b"HEAD"),
        [200],
        first={"content-length": "10"},
    ),
    Row("9110 §14.2: an unknown unit is ignored", get(b"Range: lines=0-1"), [200], body=BODY),
    Row(
        "9110 §15.3.7: a partial answer says which part it is",
        get(b"Range: bytes=2-4"),
        [206],
        first={"content-range": "bytes 2-4/10", "etag": "", "date": ""},
        body=b"234",
    ),
    Row(
        "9110 §15.5.6: 405 names what is allowed",
        get(method=b"POST"),
        [405],
        first={"allow": "DELETE, GET, HEAD, PUT"},
    ),
]


@pytest.mark.parametrize("whole", [True, False], ids=["at once", "byte by byte"])
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.rule)
def test_the_server_follows_the_rule(row: Row, whole: bool) -> None:
    cluster = RestCluster()
    client = cluster.connect()
    assert client.ask("PUT", K, BODY).status == 200
    earlier = len(client.responses())
    client.expects(row.sent)

    if whole:
        client.send(row.sent)
    else:
        for byte in row.sent:
            client.send(bytes([byte]))

    answers = client.responses()[earlier:]
    assert [answer.status for answer in answers] == row.statuses
    for name, value in row.first.items():
        if value is None:
            assert name not in answers[0].headers
        else:
            assert value in answers[0].headers[name]
    if row.body is not None:
        assert answers[0].body == row.body
    if row.closed:
        client.half_close()
    assert client.closed is row.closed


@pytest.mark.parametrize(("version", "told"), [(b"1.0", 0), (b"1.1", 1)])
def test_an_http_1_0_client_gets_no_100_continue(version: bytes, told: int) -> None:
    """RFC 9110 §10.1.1 forbids it."""
    cluster = RestCluster()
    client = cluster.connect()
    head = put(b"Expect: 100-continue", b"Content-Length: 3", version=version)
    client.send(head)
    assert client.wire.value().count(b"100 Continue") == told
    client.send(b"abc")
    assert [answer.status for answer in client.responses()] == [200]


def test_an_unwanted_body_is_not_mistaken_for_requests() -> None:
    """RFC 9112 §9.3: a server reads a body to its end, or closes the connection."""
    client = RestCluster().connect()
    smuggled = get() * 2000
    client.send(request_bytes("PUT", "/nowhere", smuggled))
    assert [answer.status for answer in client.responses()] == [404]


@given(st.integers(0, 4_000_000_000))
def test_dates_have_the_format_of_http(seconds: int) -> None:
    """RFC 9110 §5.6.7: "Sun, 06 Nov 1994 08:49:37 GMT"."""
    text = http_date(seconds)
    assert (len(text), text[-4:]) == (29, " GMT")
    assert parsedate_to_datetime(text).timestamp() == seconds
