"""Estimates the entropy of a secret.

Anyone who connects to a node sees a certificate derived from the cluster secret, so the secret must
withstand offline brute force.
"""

import math
import string

BITS_MIN = 128
"""A secret with less entropy than this is weak."""

DIFFERENT_CHARS_MIN = 8
"""A secret with fewer distinct characters than this is treated as non-random."""

BITS_PER_LETTER_OF_WORDS = 2.3
"""The entropy per letter of a Diceware passphrase (7776 words)."""

_ALPHABETS = (
    (frozenset(string.digits), 10),
    (frozenset(string.hexdigits), 16),
    (frozenset(string.ascii_letters + string.digits + "-_+/="), 64),
)


def entropy_bits(secret: str) -> float:
    """Return an upper bound on a secret's entropy, based on its length and alphabet."""
    characters = frozenset(secret)
    if len(characters) < DIFFERENT_CHARS_MIN:
        return float(len(characters))
    if all(char.isalpha() or char in " -_." for char in secret) and (
        secret.islower() or " " in secret
    ):
        return len(secret) * BITS_PER_LETTER_OF_WORDS
    radix = next((radix for alphabet, radix in _ALPHABETS if characters <= alphabet), 94)
    return len(secret) * math.log2(radix)


def is_weak(secret: str) -> bool:
    return entropy_bits(secret) < BITS_MIN
