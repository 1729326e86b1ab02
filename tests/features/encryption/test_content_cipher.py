"""Encryption of the contents of files."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.encryption.rules.content import (
    NO_NONCE,
    NONCE_BYTES,
    PartsDecryptor,
    make_stream_cipher,
    unwrap_key,
    wrap_key,
)

KEY, OTHER = b"k" * 32, b"o" * 32


def test_the_cipher_is_the_one_of_the_standard() -> None:
    """The example is F.5.5 of NIST SP 800-38A, whose counter begins with these eight bytes."""
    key = bytes.fromhex("603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4")
    counter = bytes.fromhex("f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff")
    plain = bytes.fromhex("6bc1bee22e409f96e93d7e117393172a")
    offset = int.from_bytes(counter[NONCE_BYTES:], "big") * 16
    encrypted = make_stream_cipher(key, counter[:NONCE_BYTES], offset)(plain)
    assert encrypted.hex() == "601ec313775789a5b7a7f504bbf3d228"


@given(st.binary(max_size=100), st.integers(0, 100), st.integers(0, 40))
def test_any_range_can_be_decrypted_alone(data: bytes, start: int, size: int) -> None:
    encrypted = make_stream_cipher(KEY, NO_NONCE)(data)
    assert len(encrypted) == len(data)
    part = encrypted[start : start + size]
    assert make_stream_cipher(KEY, NO_NONCE, start)(part) == data[start : start + size]


@given(st.lists(st.binary(max_size=40), min_size=1), st.data())
@pytest.mark.long
def test_parts_are_decrypted_from_any_byte_on(parts: list[bytes], data: st.DataObject) -> None:
    nonces = [number.to_bytes(NONCE_BYTES, "big") for number in range(len(parts))]
    encrypted = b"".join(
        make_stream_cipher(KEY, n)(part) for n, part in zip(nonces, parts, strict=True)
    )
    start = data.draw(st.integers(0, len(encrypted)))
    cut = data.draw(st.integers(start, len(encrypted)))
    sizes = [(len(part), nonce) for part, nonce in zip(parts, nonces, strict=True)]
    decrypt = PartsDecryptor(KEY, sizes, start)
    assert decrypt(encrypted[start:cut]) + decrypt(encrypted[cut:]) == b"".join(parts)[start:]


@pytest.mark.parametrize("key", [KEY, OTHER])
def test_only_the_right_key_unwraps_a_content_key(key: bytes) -> None:
    wrapped = wrap_key(b"c" * 32, KEY)
    assert unwrap_key(wrapped, key) == (b"c" * 32 if key == KEY else None)
