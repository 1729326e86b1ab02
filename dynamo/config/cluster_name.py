"""The name that `dynamo init` gives a cluster, if the user gives none.

A configuration without a name means the cluster `demo`, and always will. So `dynamo init` writes
any other name into the file.

The name of a new cluster is derived from its secret. So a node that joins with the secret alone can
guess the name, and check it against a member's certificate. Members never tell it to strangers.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from dynamo.config.schema import Address
from dynamo.config.seed_inquiry import is_certified_by, open_cluster_name
from dynamo.wire.member_certificates import authority

_COLOURS = (
    "amber azure birch bronze cedar chalk cobalt copper coral crimson ebony fern flint golden "
    "granite hazel indigo ivory jade lilac maple misty olive pearl pine russet sandy silver slate "
    "sunny teal willow"
)
_PLACES = (
    "bay beacon bridge brook canyon cape cliff cove creek delta dune field fjord forest garden "
    "glade grove harbour heath hill island lagoon lake meadow orchard peak reef ridge river shore "
    "tower valley"
)


def derive_name(text: str) -> str:
    """Return a name such as "amber-harbour". It tells ten bits of a hash of `text`, and no more."""
    digest = hashlib.blake2b(text.encode(errors="replace"), person=b"cluster name").digest()
    lists = (_COLOURS.split(), _PLACES.split())
    return "-".join(words[byte % len(words)] for words, byte in zip(lists, digest, strict=False))


def ask_name(seeds: Sequence[Address], secret: str) -> str | None:
    """Return the name of the seeds' cluster, or None if they neither tell nor confirm one.

    `secret` is "" if the cluster may have none. This blocks for a few seconds at most.
    """
    if not secret:
        return open_cluster_name(seeds)
    guess = derive_name(secret)
    return guess if is_certified_by(seeds, authority(secret, guess)) else None
