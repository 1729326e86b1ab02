"""An estimate of how hard a secret is to guess.

Whoever connects to a node sees a certificate that was made with the cluster's secret. So a stranger
can try secrets on a machine of their own, as fast as that machine can.
"""

from __future__ import annotations

import math
import string

BITS_MIN = 128
"""A secret with less entropy than this is weak."""

DIFFERENT_CHARS_MIN = 8
"""A text with fewer different characters than this is a pattern and not random."""

BITS_PER_LETTER_OF_WORDS = 2.3
"""Entropy of a letter if the words are chosen at random from a list of 7776, as with dice."""

_ALPHABETS = (
    (frozenset(string.digits), 10),
    (frozenset(string.hexdigits), 16),
    (frozenset(string.ascii_letters + string.digits + "-_+/="), 64),
)


def entropy_bits(secret: str) -> float:
    """Return the most entropy that a secret of this form can have, in bits."""
    used = frozenset(secret)
    if len(used) < DIFFERENT_CHARS_MIN:
        return float(len(used))
    if all(char.isalpha() or char in " -_." for char in secret) and (
        secret.islower() or " " in secret
    ):
        return len(secret) * BITS_PER_LETTER_OF_WORDS
    size = next((size for alphabet, size in _ALPHABETS if used <= alphabet), 94)
    return len(secret) * math.log2(size)


def is_weak(secret: str) -> bool:
    """Return True if a stranger could find out the secret by trying."""
    return entropy_bits(secret) < BITS_MIN
