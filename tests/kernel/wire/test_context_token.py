"""Context tokens: a client's token gives back its context, and forged or damaged ones are
refused."""

import base64
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import BadRequest
from dynamo.kernel.wire.context_token import (
    COUNTER_LIMIT,
    TOKEN_CHARS_MAX,
    ContextTokenCodec,
    signing_key,
)

PLACE = b"12345678"
KEY = signing_key(b"secret")
TOKENS = ContextTokenCodec(["secret"], Mock())
encode_context, decode_context = TOKENS.encode, TOKENS.decode
CONTEXTS = st.dictionaries(
    st.text(st.characters(codec="utf-8"), min_size=1, max_size=20),
    st.integers(1, COUNTER_LIMIT - 1),
    max_size=8,
)


def refused(token: str, bucket_id: bytes = PLACE, key: str = "k") -> None:
    with pytest.raises(BadRequest) as raised:
        decode_context(token, bucket_id, key)
    assert raised.value.code == "bad_context"


@given(CONTEXTS, st.binary(min_size=8, max_size=8), st.text(st.characters(codec="utf-8")))
def test_a_token_decodes_to_its_context(
    context: dict[str, int], bucket_id: bytes, key: str
) -> None:
    token = encode_context(context, bucket_id, key)
    assert decode_context(token, bucket_id, key) == context
    assert all(c.isascii() and (c.isalnum() or c in "-_") for c in token)


def test_equal_contexts_have_equal_tokens() -> None:
    one = encode_context({"a": 1, "b": 2}, PLACE, "k")
    assert one == encode_context({"b": 2, "a": 1}, PLACE, "k")


def test_a_token_is_valid_only_for_its_own_file() -> None:
    token = encode_context({"n1": 3}, PLACE, "k")
    refused(token, PLACE, "other")
    refused(token, b"87654321", "k")


@pytest.mark.parametrize(
    "token", ["", "a", "AQ", "!!!!", "é", "\0", "=", "AAAA" * 100, "A" * (TOKEN_CHARS_MAX + 1)]
)
def test_garbage_is_rejected(token: str) -> None:
    refused(token)


@given(CONTEXTS, st.data())
def test_a_changed_token_is_rejected(context: dict[str, int], data: st.DataObject) -> None:
    token = encode_context(context, PLACE, "k")
    raw = bytearray(base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)))
    at = data.draw(st.integers(0, len(raw) - 1))
    raw[at] ^= data.draw(st.integers(1, 255))
    refused(base64.urlsafe_b64encode(bytes(raw)).rstrip(b"=").decode())


@given(st.text(max_size=60))
def test_random_text_is_rejected(token: str) -> None:
    refused(token)


@pytest.mark.parametrize(
    "context",
    [{"n1": 0}, {"n1": -1}, {"n1": COUNTER_LIMIT}, {"": 1}, {"x" * 300: 1}],
)
def test_an_impossible_context_is_rejected(context: dict[str, int]) -> None:
    """Not even a valid signature helps."""
    refused(encode_context(context, PLACE, "k"))


def test_a_token_that_a_client_forged_is_rejected() -> None:
    """A client may know the format, but not the key that the members share."""
    forger = ContextTokenCodec([""], Mock())
    refused(forger.encode({"n1": 2**53 - 1}, PLACE, "k"))


def test_a_secret_can_be_changed_one_node_at_a_time() -> None:
    after = ContextTokenCodec(["new", "secret"], Mock())
    assert after.decode(encode_context({"n1": 3}, PLACE, "k"), PLACE, "k") == {"n1": 3}
    refused(after.encode({"n1": 3}, PLACE, "k"))


def test_a_token_of_another_format_is_rejected() -> None:
    token = encode_context({"n1": 3}, PLACE, "k")
    raw = bytearray(base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)))
    raw[0] = 1
    refused(base64.urlsafe_b64encode(bytes(raw)).rstrip(b"=").decode())
