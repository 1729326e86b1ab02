"""A byte that cannot be decoded is reported with its line."""

import pytest

from dynamo.text.decoding import BadText, decode_text


@pytest.mark.parametrize(
    ("encoding", "bad_bytes"),
    [("utf-8", b"\xe9"), ("utf-8-sig", b"\xe9"), ("utf-16", b"\x00\xd8")],
)
def test_a_byte_order_mark_does_not_shift_the_line(encoding, bad_bytes):
    with pytest.raises(BadText) as error:
        decode_text("a\nb\n".encode(encoding) + bad_bytes)
    assert error.value.line == 3
