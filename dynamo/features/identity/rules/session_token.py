"""The format of temporary credentials.

A session token is compressed MessagePack, encrypted under a key that is derived from a sealing key
and the session's random ID. The session's secret also depends on its parent's secret, so neither
the sealing key nor the parent's secret is enough to forge a session.

`LoginFacts` follow the compressed stream, if the token has any.
"""

import base64
import hmac
import zlib

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec.structs import replace

from dynamo.features.access.rules.operation import StsSession
from dynamo.features.identity.rules.login_facts import LoginFacts, decode_facts, encode_facts
from dynamo.features.old_formats.subjects import strip_display_name

TOKEN_CHARS = 4096
"""Claims are shortened to fit this size. Some clients, such as HDF5, accept no more."""

TOKEN_CHARS_MAX = 4400
"""Only a session policy makes a token this long. A presigned URL then still fits the default limits
of common proxies."""

_USUAL_FACTS_BYTES = 512
"""Enough for the claims of a person with few groups."""

_TAG_BYTES = 16
_NONCE = bytes(12)
"""Each derived key encrypts only one token, so the nonce can be constant."""


class TokenContent(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Unknown fields make a token invalid, because they may be limits of a later release."""

    session: StsSession
    secret: str
    entries: dict[str, int]
    """The bucket table entries with which the session ends, and the generation of each."""


_decoder = msgspec.msgpack.Decoder(TokenContent)


def derive_secret(sealing_key: bytes, session_id: str, parent_secret: str) -> str:
    message = f"session secret\0{session_id}\0{parent_secret}"
    return hmac.digest(sealing_key, message.encode(), "sha256")[:20].hex()


def seal_token(
    sealing_key: bytes,
    content: TokenContent,
    facts: LoginFacts | None,
    *,
    needs_claims: bool = False,
) -> str:
    """Shorten the claims to fit `TOKEN_CHARS`, or `TOKEN_CHARS_MAX` if that is impossible.

    With `needs_claims`, the larger size also applies if a session policy would displace even small
    claims.
    """
    plaintext = zlib.compress(msgspec.msgpack.encode(content))
    if facts is not None:
        for chars_max in (TOKEN_CHARS, TOKEN_CHARS_MAX):
            free_bytes = chars_max * 3 // 4 - _TAG_BYTES - len(plaintext)
            data = encode_facts(facts, content.session.id, free_bytes)
            has_displaced_claims = (
                needs_claims
                and free_bytes < _USUAL_FACTS_BYTES
                and decode_facts(data).claims.keys() != facts.claims.keys()
            )
            if len(data) <= free_bytes and not has_displaced_claims:
                break
        plaintext += data
    cipher = make_cipher(sealing_key, content.session.id)
    return encode_token(cipher.encrypt(_NONCE, plaintext, None))


def open_token(
    sealing_key: bytes, session_id: str, token: str
) -> tuple[TokenContent, LoginFacts] | None:
    """Return None unless the token was sealed with this key, for this session."""
    try:
        ciphertext = base64.urlsafe_b64decode(token)
        if encode_token(ciphertext) != token:  # The decoder skips invalid characters.
            return None
        stream = zlib.decompressobj()
        plaintext = make_cipher(sealing_key, session_id).decrypt(_NONCE, ciphertext, None)
        content = _decoder.decode(stream.decompress(plaintext))
        if stream.unused_data:
            return content, decode_facts(stream.unused_data)
    except InvalidTag, ValueError, msgspec.MsgspecError:
        return None
    return _correct_subject(content), LoginFacts()


def _correct_subject(content: TokenContent) -> TokenContent:
    """Remove the display name from the subject of a console session without `LoginFacts`."""
    session = content.session
    if session.name != "console":
        return content
    return replace(content, session=replace(session, subject=strip_display_name(session.subject)))


def make_cipher(sealing_key: bytes, session_id: str) -> ChaCha20Poly1305:
    context = f"session token\0{session_id}"
    return ChaCha20Poly1305(hmac.digest(sealing_key, context.encode(), "sha256"))


def encode_token(ciphertext: bytes) -> str:
    return base64.urlsafe_b64encode(ciphertext, padded=False).decode()
