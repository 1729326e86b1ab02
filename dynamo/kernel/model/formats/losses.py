"""The system entries that record a loss of all replicas, until an operator accepts it."""

import msgspec

from dynamo.kernel.model.formats.entries import ADMIN

LOSS_PREFIX = ADMIN + "/loss/"
"""Followed by a unique suffix. This prefix excludes the entries from backups."""


class StoredLoss(msgspec.Struct, frozen=True):
    """The payload of an entry, as JSON."""

    node: str
    """The host that found no intact source."""

    bucket_ids: tuple[bytes, ...]
