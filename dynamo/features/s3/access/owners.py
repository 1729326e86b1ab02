"""The owners of buckets and objects, as listings show them and as clients expect them."""

from __future__ import annotations

from collections.abc import Callable

from dynamo.features.access.rules.acl import decode_acl
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.s3.access.users import NOBODY, user_parts
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import element
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import Documents, text_of

OwnerOf = Callable[[Documents], str]
"""Returns the element that names the owner of an object with these notes."""


def owners_in(store: S3Store, bucket: Bucket, name: str = "Owner") -> OwnerOf:
    """Return the function that names the owners of a bucket's objects in elements called `name`."""
    usual = element(name, None, user_parts(store.users, bucket.properties.owner))
    if not rules_of(bucket).has_acls:
        return lambda _: usual

    def owner_of(notes: Documents) -> str:
        acl = text_of(notes, ACL) if notes else ""
        if not acl:
            return usual
        return element(name, None, user_parts(store.users, decode_acl(acl).owner))

    return owner_of


def require_owner(call: S3Call, bucket: Bucket, header: str) -> None:
    """Raise `S3Error` if a header names another owner than the bucket has.

    Clients send it so that they never write into a bucket of the same name that somebody else made.
    """
    expected = call.header(header)
    if expected is not None and expected != (bucket.properties.owner or NOBODY):
        raise S3Error(403, "AccessDenied", "The bucket does not belong to the expected owner.")
