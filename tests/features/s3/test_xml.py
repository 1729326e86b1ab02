"""XML in requests to S3."""

import pytest

from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.multipart.completion import parse_part_list
from dynamo.features.s3.xml import parse_xml


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-be"])
def test_entities_are_rejected_in_every_encoding(encoding: str) -> None:
    """A few of them could expand to any size."""
    text = (
        '<?xml version="1.0" encoding="%s"?><!DOCTYPE a [<!ENTITY a "aaa">]><Tagging>&a;</Tagging>'
    )
    with pytest.raises(S3Error):
        parse_xml((text % encoding).encode(encoding), "Tagging")


@pytest.mark.parametrize("content", [b"<a/>" * 60_000, b"<a " + b"a='' " * 60_000 + b"/>"])
def test_a_body_with_too_many_elements_is_rejected(content: bytes) -> None:
    with pytest.raises(S3Error, match="too many elements"):
        parse_xml(b"<Tagging>%b</Tagging>" % content, "Tagging")


def test_names_may_have_many_equals_signs() -> None:
    """The name of a mail's attachment can have three for each letter."""
    named = f"<Object><Key>{'=E4=B8=AD' * 100}</Key></Object>"
    assert len(parse_xml(f"<Delete>{named * 1000}</Delete>".encode(), "Delete")) == 1000


@pytest.mark.parametrize("address", [b"", b' xmlns:s="http://example.com"'])
def test_namespace_uri_is_ignored(address: bytes) -> None:
    """A parser that reads it copies it into each name, so a long one would take minutes."""
    root = parse_xml(b"<s:Tagging%b><s:TagSet/></s:Tagging>" % address, "Tagging")
    assert [each.tag for each in root] == ["TagSet"]


def test_byte_order_mark_is_accepted() -> None:
    assert parse_xml("\ufeff<Delete><Quiet>ü</Quiet></Delete>".encode(), "Delete")[0].text == "ü"


@pytest.mark.long
def test_the_longest_list_of_parts_is_read() -> None:
    part = f"<ChecksumSHA1>{'A' * 27}=</ChecksumSHA1><ETag>x</ETag>"
    parts = [f"<Part>{part}<PartNumber>{n}</PartNumber></Part>" for n in range(1, 10_001)]
    body = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
    assert len(parse_part_list(body.encode())) == 10_000
