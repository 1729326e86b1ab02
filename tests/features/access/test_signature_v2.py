"""AWS Signature Version 2, with the examples of the AWS documentation."""

from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from urllib.parse import quote

import pytest

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.signature_v2 import (
    read_signature_v2,
    require_signed_subresources,
    sign_v2,
)
from dynamo.features.access.rules.signature_v4 import SignedRequestParts

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
NOW = datetime(2007, 3, 27, 19, 36, 42, tzinfo=UTC).timestamp()
LINK = (
    b"AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D"
    b"&Expires=1175139620"
)


def line(
    method: bytes, path: bytes, value: bytes, query: bytes = b"", **fields: bytes
) -> SignedRequestParts:
    """Return a request to the bucket `johnsmith`, which the Host header names."""
    known = {name.replace("_", "-").encode(): text for name, text in fields.items()}
    known[b"authorization"] = b"AWS AKIAIOSFODNN7EXAMPLE:" + value
    return SignedRequestParts(method, path, query, known, b"/johnsmith")


def is_valid(request: SignedRequestParts, now: float = NOW, secret: str = SECRET) -> bool:
    signature = read_signature_v2(request, now)
    assert signature is not None
    return signature.is_signed_with(secret, request)


@pytest.mark.parametrize(
    "request_line",
    [
        line(
            b"GET",
            b"/photos/puppy.jpg",
            b"bWq2s1WEIj+Ydj0vQ697zp+IXMU=",
            date=b"Tue, 27 Mar 2007 19:36:42 +0000",
        ),
        line(
            b"PUT",
            b"/photos/puppy.jpg",
            b"MyyxeRY7whkBe+bq8fHCL/2kKUg=",
            content_type=b"image/jpeg",
            content_length=b"94328",
            date=b"Tue, 27 Mar 2007 21:15:45 +0000",
        ),
        line(
            b"GET",
            b"/",
            b"htDYFYduRNen8P9ZfE/s9SuKy0U=",
            b"prefix=photos&max-keys=50&marker=puppy",
            date=b"Tue, 27 Mar 2007 19:42:41 +0000",
        ),
        line(
            b"GET",
            b"/",
            b"c2WLPFtWHVgbEmeEG93a4cG37dM=",
            b"acl",
            date=b"Tue, 27 Mar 2007 19:44:46 +0000",
        ),
    ],
    ids=["get", "put", "list", "acl"],
)
def test_the_examples_of_the_documentation_are_valid(request_line: SignedRequestParts) -> None:
    now = parsedate_to_datetime(request_line.fields[b"date"].decode()).timestamp()
    assert is_valid(request_line, now)
    assert not is_valid(request_line, now, "another secret")


def test_the_presigned_url_of_the_documentation_is_valid_until_it_ends() -> None:
    request = SignedRequestParts(b"GET", b"/photos/puppy.jpg", LINK, {}, b"/johnsmith")
    assert is_valid(request, 1175139620)
    with pytest.raises(AccessDenied, match="has expired"):
        is_valid(request, 1175139621)
    assert is_valid(request, 1175139620 - 365 * 86400), "only version 4 has a limit of 7 days"


def test_a_client_cannot_add_headers_to_a_presigned_url() -> None:
    fields = {b"x-amz-acl": b"public-read"}
    request = SignedRequestParts(b"GET", b"/photos/puppy.jpg", LINK, fields, b"/johnsmith")
    assert not is_valid(request, 1175139620)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({}, "no_date"),
        ({"date": b"today"}, "no_date"),
        ({"date": b"Tue, 27 Mar 2007 19:56:42 +0000"}, "clock_differs"),
        ({"date": b"Tue, 27 Mar 1907 19:36:42 +0000"}, "no_date"),
        ({"date": b"Tue, 27 Mar 2007 19:36:42 +0000", "x-amz-date": b""}, "no_date"),
    ],
)
def test_rejected_signatures_say_why(fields: dict[str, bytes], code: str) -> None:
    with pytest.raises(AccessDenied) as caught:
        is_valid(line(b"GET", b"/", b"x", **fields))
    assert caught.value.code == code


@pytest.mark.parametrize("more", [b"&acl", b"&%61cl", b"&%61cl=", b"&version%49d=1"])
def test_a_presigned_url_is_for_one_operation_only(more: bytes) -> None:
    """A parameter chooses the operation, also if its name is escaped."""
    request = SignedRequestParts(b"GET", b"/photos/puppy.jpg", LINK + more, {}, b"/johnsmith")
    assert not is_valid(request, 1175139620)


def test_a_presigned_url_must_not_choose_an_operation_that_the_signature_does_not_cover() -> None:
    with pytest.raises(AccessDenied, match=r"\?retention needs signature version 4"):
        require_signed_subresources(LINK + b"&%72etention", ["retention", "versionId"])
    require_signed_subresources(LINK + b"&acl", ["acl"])
    require_signed_subresources(b"retention", ["retention"])


def test_the_date_may_have_the_form_of_version_4() -> None:
    value = sign_v2(SECRET, b"PUT\n\n\n\nx-amz-date:20070327T193642Z\n/johnsmith/a")
    request = line(b"PUT", b"/a", value, x_amz_date=b"20070327T193642Z")
    assert is_valid(request)
    with pytest.raises(AccessDenied):
        is_valid(request, NOW + 3600)


def link(query: bytes) -> SignedRequestParts:
    return SignedRequestParts(b"GET", b"/b/k", query, {})


def header(authorization: bytes, query: bytes = b"") -> SignedRequestParts:
    fields = {b"authorization": authorization, b"date": b"20070327T193642Z"}
    return SignedRequestParts(b"GET", b"/b/k", query, fields)


@pytest.mark.parametrize(
    ("request_line", "code"),
    [
        (header(b"AWS id:x", b"Signature=x"), "bad_signature"),
        (header(b"AWS id"), "bad_credentials"),
        (header(b"AWS id:"), "bad_credentials"),
        (header(b"AWS :x"), "bad_credentials"),
        (link(b"AWSAccessKeyId=id&Signature=x"), "bad_expiry"),
        (link(b"AWSAccessKeyId=id&Signature=x&Expires=" + b"9" * 19), "bad_expiry"),
    ],
)
def test_an_incomplete_signature_is_rejected(request_line, code) -> None:
    with pytest.raises(AccessDenied) as caught:
        read_signature_v2(request_line, NOW)
    assert caught.value.code == code


@pytest.mark.parametrize(
    ("request_line", "expected"),
    [
        (header(b"AWS a b:c:x"), ("a b:c", b"x", False, NOW)),
        (link(b"AWSAccessKeyId=id&Signature=x&Expires=" + b"9" * 18), ("id", b"x", True, None)),
        (link(b"NoAWSAccessKeyId=id&NoSignature=x&Expires=9999999999"), ("", b"", True, None)),
        (link(b"AWSAccessKeyId=id"), None),
        (link(b"Signature=x"), None),
    ],
)
def test_the_parts_of_a_signature_are_read(request_line, expected) -> None:
    found = read_signature_v2(request_line, NOW)
    assert (found and (found.key_id, found.value, found.is_link, found.signed_at)) == expected


@pytest.mark.parametrize(
    ("path", "query", "signed", "is_accepted"),
    [
        (b"/b", b"", b"/b", True),
        (b"/b", b"", b"/b/", True),
        (b"/b/k", b"", b"/b/k/", False),
        (b"/b/k", b"&versionId=%31&acl", b"/b/k?acl&versionId=1", True),
        (b"/b/k", b"&x-amz-b=1%20%202&x-amz-a=3", b"x-amz-a:3\nx-amz-b:1 2\n/b/k", True),
        (b"/b/k", b"&x-amz-security-token=t", b"x-amz-security-token:t\n/b/k", True),
        (b"/b/k", b"&x-amz-acl=public-read", b"/b/k", False),
    ],
)
def test_what_the_signature_of_a_link_covers(path, query, signed, is_accepted) -> None:
    value = quote(sign_v2(SECRET, b"GET\nmd5\n\n9999999999\n" + signed), safe="").encode()
    query = b"AWSAccessKeyId=id&Expires=9999999999&Signature=" + value + query
    request = SignedRequestParts(b"GET", path, query, {b"content-md5": b"md5"})
    assert is_valid(request) == is_accepted
