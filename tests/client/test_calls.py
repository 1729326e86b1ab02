"""How the call of a declared route becomes a request."""

import json
import math

import pytest

from dynamo import api
from dynamo.client import Client, Failure
from dynamo.client.calls import encode_body, url_of
from tests.support.scripted_node import scripted_node


@pytest.mark.parametrize(
    ("name", "segment"),
    [("s3.example.com-443", "s3.example.com-443"), ("..", "%2E%2E"), ("a/%2E", "a%2F%252E")],
)
def test_a_name_keeps_its_dots_unless_they_would_shorten_the_path(name, segment):
    assert url_of(api.mirrors.delete_remote(name)) == f"/v1/remotes/{segment}"


def test_the_dots_of_a_file_are_escaped():
    assert url_of(api.files.get_tags("a.b", "c/../d")) == "/v1/buckets/a%2Eb/tags/c%2F%2E%2E%2Fd"


def test_an_infinite_limit_is_not_sent_as_no_limit():
    assert json.loads(encode_body({"max_bytes": math.inf})) == {"max_bytes": math.inf}


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_bytes_are_not_stored_as_base64(kind):
    with pytest.raises(TypeError, match=kind.__name__):
        encode_body(api.files.FileTags({"a": kind(b"bytes")}))


def test_text_is_not_escaped_because_bodies_are_limited():
    assert encode_body({"prefix": "я"}) == '{"prefix": "я"}'.encode()


def test_a_subclass_of_str_is_text():
    class SafeText(str):
        __slots__ = ()

    body = api.files.FileTags({SafeText("a"): SafeText("b")})
    assert json.loads(encode_body(body)) == {"tags": {"a": "b"}}


def test_a_name_that_is_not_utf8_is_refused_before_the_body_is_encoded():
    with scripted_node() as node, pytest.raises(Failure, match="not valid UTF-8"):
        Client(node.url).move("photos", "a\udc80", "photos", "b\udc80")
