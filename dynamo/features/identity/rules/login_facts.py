"""The part of a session token that describes a login, and how it is made to fit."""

import re
import zlib
from collections.abc import Iterable, Iterator
from itertools import pairwise, takewhile
from operator import eq

import msgspec
from msgspec.structs import replace

from dynamo.features.access.rules.people import DIGEST_BYTES, TOKEN_GROUPS, digest_value

_SMALL_CLAIM_CHARS = 256
"""Smaller claims keep their text, which variables need."""

_PACKED_EXCESS_BYTES = 240
"""Claims that exceed a token's room by more become digests, and are not packed. Another limit would
change which conditions match, and so who has access."""

_COUNT_MAX = 0x1F
_PACKED_VALUE = re.compile(r"([\x00-\x1f]+)([^\x00-\x1f]*)")


class LoginFacts(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """How a person has logged in. Empty if a token has none, as those of `AssumeRole`."""

    client: str = ""
    """One of `Issuer.clients`."""

    admission: str = ""
    logout: int = 0
    """The timestamp of the person's latest logout before the login."""

    display_name: str = ""
    claims: dict[str, tuple[str, ...]] = {}
    digests: dict[str, bytes] = {}
    """See `Person.digests`."""

    packed_claims: dict[str, str] = {}
    """See `_pack_values`."""


_decoder = msgspec.msgpack.Decoder(LoginFacts)


def encode_facts(facts: LoginFacts, salt: str, bytes_max: int) -> bytes:
    """Keep as much of the claims as fits. The result is longer only if it has no claim."""
    # The groups that UserInfo adds must not displace those of the token.
    excess_bytes = bytes_max if TOKEN_GROUPS in facts.claims else _PACKED_EXCESS_BYTES
    packable_bytes = bytes_max + excess_bytes
    for kept_facts in _shorten_claims(facts, salt):
        data = _compress_facts(kept_facts, bytes_max, packable_bytes)
        if len(data) <= bytes_max:
            break
    # The last step may have made room for the text that an earlier one gave up.
    for name in _sort_by_size(facts):
        if name not in kept_facts.claims:
            longer_facts = replace(
                kept_facts,
                claims={**kept_facts.claims, name: facts.claims[name]},
                digests={key: value for key, value in kept_facts.digests.items() if key != name},
            )
            longer_data = _compress_facts(longer_facts, bytes_max, packable_bytes)
            if len(longer_data) <= bytes_max:
                kept_facts = longer_facts
                data = longer_data
    return data


def decode_facts(data: bytes) -> LoginFacts:
    facts = _decoder.decode(zlib.decompress(data))
    claims = {name: tuple(_unpack_values(text)) for name, text in facts.packed_claims.items()}
    return replace(facts, claims=facts.claims | claims, packed_claims={})


def _shorten_claims(facts: LoginFacts, salt: str) -> Iterator[LoginFacts]:
    """Yield ever smaller facts: large claims become digests, and then the largest are omitted."""
    yield facts
    claims = dict(facts.claims)
    if len(claims.get(TOKEN_GROUPS, ())) > 1:  # The complete list decides more.
        del claims[TOKEN_GROUPS]
        yield replace(facts, claims=dict(claims))
    digests = dict[str, bytes]()
    sizes = {name: sum(map(len, values)) for name, values in claims.items()}
    for name in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if sizes[name] > max(_SMALL_CLAIM_CHARS, DIGEST_BYTES * len(claims[name])):
            digests[name] = b"".join(digest_value(salt, value) for value in claims.pop(name))
            sizes[name] = len(digests[name])
            yield replace(facts, claims=dict(claims), digests=dict(digests))
    for name in sorted(sizes, key=sizes.__getitem__, reverse=True):
        claims.pop(name, None)
        digests.pop(name, None)
        yield replace(facts, claims=dict(claims), digests=dict(digests))


def _sort_by_size(facts: LoginFacts) -> list[str]:
    """Return the names of the claims, the smallest first."""
    return sorted(facts.claims, key=lambda name: sum(map(len, facts.claims[name])))


def _compress_facts(facts: LoginFacts, bytes_max: int, packable_bytes: int) -> bytes:
    """Compress without loss. Use the cheapest method whose result fits."""
    data = zlib.compress(msgspec.msgpack.encode(facts))
    if not (facts.claims and bytes_max < len(data) < 2 * bytes_max):
        return data
    may_pack = len(data) <= packable_bytes
    name = _sort_by_size(facts)[-1]
    claims = dict(facts.claims)
    values = tuple(sorted(claims.pop(name)))
    data = _compress_tightly(replace(facts, claims={**claims, name: values}), values)
    if len(data) <= bytes_max or not may_pack:
        return data
    text = "".join(_pack_values(values))
    if tuple(_unpack_values(text)) != values:  # A value has control characters.
        return data
    return _compress_tightly(replace(facts, claims=claims, packed_claims={name: text}), text)


def _compress_tightly(facts: LoginFacts, largest_claim: object) -> bytes:
    """Give the largest claim a Huffman code of its own.

    In random IDs, short matches cost more than they save. `Z_FILTERED` skips them.
    """
    data = msgspec.msgpack.encode(facts)
    start = data.rindex(msgspec.msgpack.encode(largest_claim))

    def compress(strategy: int) -> bytes:
        stream = zlib.compressobj(zlib.Z_BEST_COMPRESSION, strategy=strategy)
        head = stream.compress(data[:start]) + stream.flush(zlib.Z_BLOCK)
        return head + stream.compress(data[start:]) + stream.flush()

    return min(map(compress, (zlib.Z_DEFAULT_STRATEGY, zlib.Z_FILTERED)), key=len)


def _pack_values(values: Iterable[str]) -> Iterator[str]:
    """Apply front coding: replace the prefix that a value shares with the previous one by control
    characters whose codes add up to its length."""
    for previous_value, value in pairwise(("", *values)):
        length = sum(takewhile(bool, map(eq, previous_value, value[:-1], strict=False)))
        repeats, remainder = divmod(length, _COUNT_MAX)
        yield chr(_COUNT_MAX) * repeats + chr(remainder) + value[length:]


def _unpack_values(text: str) -> Iterator[str]:
    value = ""
    for counts, suffix in _PACKED_VALUE.findall(text):
        value = value[: sum(map(ord, counts))] + suffix
        yield value
