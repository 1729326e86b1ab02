"""AWS Signature Version 4, with the examples of the AWS documentation."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.signature_v4 import (
    EMPTY_SHA256,
    SignedRequestParts,
    presign_query,
    read_http_date,
    read_query_headers,
    read_scope,
    read_session_token,
    read_signature,
)
from tests.support.signing import Signer

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
NOW = datetime(2013, 5, 24, tzinfo=UTC).timestamp()
SCOPE = b"AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request"


def signed(
    method: bytes, path: bytes, query: bytes, value: bytes, **more: bytes
) -> SignedRequestParts:
    fields = {
        b"host": b"examplebucket.s3.amazonaws.com",
        b"x-amz-content-sha256": EMPTY_SHA256,
        b"x-amz-date": b"20130524T000000Z",
        **{name.replace("_", "-").encode(): text for name, text in more.items()},
    }
    names = b";".join(sorted(fields))
    fields[b"authorization"] = b"AWS4-HMAC-SHA256 Credential=%s,SignedHeaders=%s,Signature=%s" % (
        SCOPE,
        names,
        value,
    )
    return SignedRequestParts(method, path, query, fields)


def is_valid(line: SignedRequestParts, secret: str = SECRET, now: float = NOW) -> bool:
    signature = read_signature(line, now)
    assert signature is not None
    return signature.is_signed_with(secret, line)


@pytest.mark.parametrize(
    "line",
    [
        signed(
            b"GET",
            b"/test.txt",
            b"",
            b"f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
            range=b"bytes=0-9",
        ),
        signed(
            b"GET",
            b"/",
            b"lifecycle",
            b"fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543",
        ),
        signed(
            b"GET",
            b"/",
            b"max-keys=2&prefix=J",
            b"34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
        ),
    ],
    ids=["object", "lifecycle", "listing"],
)
def test_the_examples_of_the_documentation_are_valid(line: SignedRequestParts) -> None:
    assert is_valid(line)
    assert not is_valid(line, "another secret")
    assert not is_valid(SignedRequestParts(b"PUT", line.path, line.query, line.fields))


def test_the_presigned_url_of_the_documentation_is_valid_for_a_day() -> None:
    query = (
        b"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential="
        + SCOPE.replace(b"/", b"%2F")
        + b"&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host"
        b"&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
    )
    line = SignedRequestParts(
        b"GET", b"/test.txt", query, {b"host": b"examplebucket.s3.amazonaws.com"}
    )
    assert is_valid(line, now=NOW + 86400)
    with pytest.raises(AccessDenied, match="has expired"):
        is_valid(line, now=NOW + 86401)


@given(key=st.text(min_size=1).map(lambda t: t.encode()), seconds=st.integers(1, 604800))
def test_a_presigned_url_is_good_for_its_own_file_only(key: bytes, seconds: int) -> None:
    path = b"/b/" + b"".join(b"%%%02X" % byte for byte in key)
    link = presign_query(b"GET", path, b"n1:80", "DK1", SECRET, NOW, seconds)
    assert is_valid(SignedRequestParts(b"GET", path, link, {b"host": b"n1:80"}))
    assert not is_valid(SignedRequestParts(b"GET", path + b"x", link, {b"host": b"n1:80"}))
    assert not is_valid(SignedRequestParts(b"GET", path, link, {b"host": b"n2:80"}))
    assert not is_valid(SignedRequestParts(b"PUT", path, link, {b"host": b"n1:80"}))


def test_a_plus_in_a_presigned_url_is_a_space_as_for_the_handlers() -> None:
    """Otherwise a link for one name could be changed into one for another."""
    host = {b"host": b"n1:80"}
    link = presign_query(b"GET", b"/b", b"n1:80", "DK1", SECRET, NOW, 60, [(b"prefix", b"a+b")])
    assert is_valid(SignedRequestParts(b"GET", b"/b", link, host))
    assert not is_valid(SignedRequestParts(b"GET", b"/b", link.replace(b"a%2Bb", b"a+b"), host))


def test_unsigned_request_yields_no_signature() -> None:
    assert (
        read_signature(SignedRequestParts(b"GET", b"/", b"prefix=a", {b"host": b"n1"}), NOW) is None
    )


def test_rejected_signatures_say_why() -> None:
    good = signed(b"GET", b"/", b"", b"0" * 64)
    for change, code in (
        ({b"x-amz-date": b"20130524T001501Z"}, "clock_differs"),
        ({b"x-amz-date": b"20130523T235959Z"}, "bad_signature"),
        ({b"x-amz-date": b"yesterday"}, "no_date"),
        ({b"x-amz-acl": b"public-read"}, "unsigned_header"),
        ({b"authorization": b"AWS4-HMAC-SHA256 Credential=x"}, "bad_signature"),
    ):
        line = SignedRequestParts(b"GET", b"/", b"", {**good.fields, **change})
        with pytest.raises(AccessDenied) as caught:
            read_signature(line, NOW)
        assert caught.value.code == code


def test_a_signature_names_each_header_once() -> None:
    """Otherwise a small request could contain gigabytes to check."""
    line = signed(b"GET", b"/", b"", b"0" * 64)
    many = line.fields[b"authorization"].replace(b"=host", b"=host;host")
    with pytest.raises(AccessDenied, match="names a header twice"):
        read_signature(
            SignedRequestParts(b"GET", b"/", b"", {**line.fields, b"authorization": many}), NOW
        )
    query = (
        b"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=%s&X-Amz-Date=20130524T000000Z"
        b"&X-Amz-SignedHeaders=host;host&X-Amz-Signature=%s" % (SCOPE, b"0" * 64)
    )
    with pytest.raises(AccessDenied, match="names a header twice"):
        read_signature(SignedRequestParts(b"GET", b"/", query, {b"host": b"n1"}), NOW)


@pytest.mark.parametrize(
    ("removed", "added", "is_accepted"),
    [
        ({"expect": "100-continue"}, {}, True),
        ({"expect": ""}, {}, True),
        ({"transfer-encoding": "chunked", "expect": "100-continue"}, {"content-length": "5"}, True),
        ({"content-length": "0"}, {}, True),
        ({"content-length": "0"}, {"content-length": "5"}, False),
        ({"content-length": "0"}, {"transfer-encoding": "chunked"}, False),
        ({"content-length": "5"}, {}, False),
        ({"if-none-match": "*"}, {}, False),
    ],
)
def test_a_proxy_may_remove_only_signed_framing_headers(removed, added, is_accepted) -> None:
    sent = Signer("key", SECRET, "store").headers("PUT", "/b/k", headers=removed, now=NOW)
    kept = {name: value for name, value in sent.items() if name not in removed}
    received = {"host": "store", **kept, **added}
    fields = {name.encode(): value.encode() for name, value in received.items()}
    assert is_valid(SignedRequestParts(b"PUT", b"/b/k", b"", fields)) == is_accepted


@pytest.mark.parametrize("host", ["store", "store:443"])
@pytest.mark.parametrize(
    "received", [{"accept-encoding": "gzip, br"}, {"accept-encoding": "gzip"}, {}]
)
@pytest.mark.parametrize("signed", ["identity", "gzip", "zstd"])
def test_a_proxy_may_replace_the_accept_encoding_of_go_programs(signed, received, host) -> None:
    def is_valid_with(secret: str, **changes: str) -> bool:
        headers = {"accept-encoding": signed, "range": "bytes=0-1"}
        sent = Signer("key", secret, host).headers("GET", "/b/k", headers=headers, now=NOW)
        del sent["accept-encoding"]
        arrived = {"host": "store", **sent, **received, **changes}
        fields = {name.encode(): value.encode() for name, value in arrived.items()}
        return is_valid(SignedRequestParts(b"GET", b"/b/k", b"", fields))

    assert is_valid_with(SECRET) == (signed != "zstd")
    assert not is_valid_with(SECRET, range="bytes=0-9")
    assert not is_valid_with("another secret")


@pytest.mark.parametrize(
    ("signed", "received", "is_accepted"),
    [
        (b"store:443", b"store", True),
        (b"store:80", b"store", True),
        (b"[2001:db8::1]:443", b"[2001:db8::1]", True),
        (b"store:9443", b"store", False),
        (b"store:443", b"store:9443", False),
        (b"store:9443:443", b"store:9443", False),
        (b"store:443", b"bucket.store", False),
    ],
)
def test_a_proxy_may_remove_only_a_default_port(signed, received, is_accepted) -> None:
    query = presign_query(b"GET", b"/b/k", signed, "key", SECRET, NOW, 60)
    assert is_valid(SignedRequestParts(b"GET", b"/b/k", query, {b"host": received})) == is_accepted


HOST = {b"host": b"store"}
LINK = presign_query(b"GET", b"/b/k", b"store", "key", "never checked", NOW, 60)


def link_line(query: bytes = LINK, fields: dict[bytes, bytes] = HOST) -> SignedRequestParts:
    return SignedRequestParts(b"GET", b"/b/k", query, fields)


def header_line(changes: dict[bytes, bytes | None], query: bytes = b"") -> SignedRequestParts:
    """Return a request with a wrong signature. None removes a header."""
    fields = {**signed(b"GET", b"/", b"", b"0" * 64).fields, **changes}
    return SignedRequestParts(b"GET", b"/", query, {n: v for n, v in fields.items() if v})


NO_HASH = {b"x-amz-content-sha256": None}


@pytest.mark.parametrize(
    ("line", "now", "code"),
    [
        (header_line({}, b"X-Amz-Signature=0"), NOW, "bad_signature"),
        (header_line({b"x-amz-date": None}), NOW, "no_date"),
        (header_line({b"x-amz-date": b"20131324T000000Z"}), NOW, "no_date"),
        (header_line(NO_HASH | {b"content-length": b"1"}), NOW, "no_hash"),
        (header_line(NO_HASH | {b"transfer-encoding": b"chunked"}), NOW, "no_hash"),
        (link_line(b"X-Amz-Signature=0"), NOW, "bad_link"),
        (link_line(b"X-Amz-Algorithm=AWS4-HMAC-SHA256"), NOW, "bad_link"),
        (link_line(LINK.replace(b"SHA256", b"SHA1")), NOW, "bad_link"),
        (link_line(LINK.replace(b"Expires=60", b"Expires=604801")), NOW, "bad_link"),
        (link_line(LINK.replace(b"aws4_request", b"other")), NOW, "bad_signature"),
        (link_line(), NOW - 901, "link_expired"),
    ],
)
def test_an_incomplete_or_outdated_signature_is_rejected(line, now, code) -> None:
    with pytest.raises(AccessDenied) as caught:
        read_signature(line, now)
    assert caught.value.code == code


def test_the_host_and_each_amz_header_must_be_signed() -> None:
    line = link_line(LINK.replace(b"Headers=host", b"Headers=range"), {b"x-amz-acl": b"private"})
    with pytest.raises(AccessDenied, match=r"must be signed: host, x-amz-acl\."):
        read_signature(line, NOW)


@pytest.mark.parametrize(
    "line",
    [
        header_line({}),
        header_line(NO_HASH),
        header_line(NO_HASH | {b"content-length": b"0"}),
        header_line({b"x-amz-date": None, b"date": b"Fri, 24 May 2013 02:00:00 +0200"}),
        header_line({b"x-amz-date": None, b"date": b"20130524T000000Z"}),
    ],
)
@pytest.mark.usefixtures("_other_time_zone")
def test_a_header_signature_is_read_at_the_largest_clock_skew(line) -> None:
    found = read_signature(line, NOW + 900)
    assert (found.key_id, found.signed_at) == ("AKIAIOSFODNN7EXAMPLE", NOW)
    assert found.payload == EMPTY_SHA256


@pytest.mark.usefixtures("_other_time_zone")
def test_times_do_not_depend_on_the_zone_of_the_node() -> None:
    query = presign_query(b"GET", b"/b/k", b"store", "key", SECRET, NOW + 7, 60)
    found = read_signature(link_line(query), NOW + 7 - 900)
    assert (found.key_id, found.signed_at) == ("key", NOW + 7)
    for time, seconds in (("00:01:00", 60), ("01:01:00 +0100", 60), ("00:59:00 +0100", None)):
        assert read_http_date(f"Thu, 01 Jan 1970 {time}".encode()) == seconds


def test_only_the_holder_of_a_link_without_a_hash_could_choose_the_body() -> None:
    with pytest.raises(AccessDenied, match="does not cover it"):
        read_signature(link_line(), NOW).require_body_of_signer()
    for line in (
        link_line(fields=HOST | {b"x-amz-content-sha256": EMPTY_SHA256}),
        header_line({b"x-amz-content-sha256": b"UNSIGNED-PAYLOAD"}),
    ):
        read_signature(line, NOW).require_body_of_signer()


@pytest.mark.parametrize("name", ["X-Amz-Acl", "Range"])
def test_only_a_link_may_have_a_signed_amz_header_in_its_query(name) -> None:
    signer, header = Signer("key", SECRET, "store"), {name.lower(): "a b"}
    query = signer.link("GET", "/b/k", NOW, header, {name: "a b"}).partition("?")[2].encode()
    assert is_valid(link_line(query)) == (name != "Range")
    assert is_valid(link_line(query, HOST | {name.lower().encode(): b" a  b"}))
    sent = signer.headers("GET", f"/b/k?{name}=a%20b", headers=header, now=NOW)
    fields = {n.encode(): v.encode() for n, v in sent.items() if n not in header}
    assert not is_valid(link_line(f"{name}=a%20b".encode(), HOST | fields))


def test_a_link_may_carry_parameters_headers_and_a_session_token() -> None:
    parameters = [(b"X-Amz-Acl", b"a"), (b"X-Amz-Security-Token", b"t"), (b"prefix", b"p")]
    query = presign_query(b"GET", b"/b/k", b"store", "key", SECRET, NOW, 60, parameters)
    assert read_query_headers(query) == {b"x-amz-acl": b"a"}
    assert read_query_headers(b"X-Amz-Acl=a") == {}
    assert read_session_token({}, query) == b"t"
    assert read_session_token({b"x-amz-security-token": b"h"}, query) == b"h"
    assert read_session_token({}, LINK) == b""


def test_the_id_of_a_key_may_have_slashes() -> None:
    assert read_scope(b"a/b/day/region/s3/aws4_request") == ("a/b", b"day/region/s3/aws4_request")


def test_an_escaped_slash_differs_from_a_plain_one() -> None:
    query = Signer("key", SECRET, "store").link("GET", "/b/%2A%2Fk", NOW).partition("?")[2].encode()
    assert is_valid(SignedRequestParts(b"GET", b"/b/*%2fk", query, HOST))
    assert not is_valid(SignedRequestParts(b"GET", b"/b/*/k", query, HOST))


def test_a_new_link_expires_after_its_lifetime() -> None:
    line = link_line(presign_query(b"GET", b"/b/k", b"store", "key", SECRET, NOW, 60))
    assert is_valid(line, now=NOW + 60)
    with pytest.raises(AccessDenied, match="has expired"):
        is_valid(line, now=NOW + 61)


@pytest.mark.parametrize("host", ["", ":80", "store"])
def test_a_missing_host_counts_as_empty(host) -> None:
    header = {"x-amz-acl": "private"}
    query = Signer("key", SECRET, host).link("GET", "/b/k", NOW, header, header).partition("?")[2]
    assert is_valid(link_line(query.encode(), {})) == (host != "store")
