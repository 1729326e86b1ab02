"""A bucket's default encryption setting (`dynamo.features.encryption`)."""

from dynamo.kernel.model.bucket import BucketProperties

ENCRYPTION = "encryption"
"""The bucket configuration entry that holds the default encryption algorithm."""


def encrypts_by_default(properties: BucketProperties) -> bool:
    return bool(properties.documents and properties.document(ENCRYPTION))
