"""The mark of a bucket whose files must not be stored as they are (`dynamo.features.encryption`).

An encrypted file has `KEY_META` in its metadata.
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import BucketProperties

ENCRYPTION = "encryption"
"""Name of the bucket's document that asks for encryption by default. It has the algorithm."""


def encrypts_by_default(properties: BucketProperties) -> bool:
    """Return True if a bucket encrypts new files, although their clients do not ask for it."""
    return bool(properties.documents and properties.document(ENCRYPTION))
