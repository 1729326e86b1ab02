"""Maps access keys to S3 users. A key's ID is its canonical user ID."""

from collections.abc import Callable, Mapping

from dynamo.api.model import Author
from dynamo.features.access.rules.acl import decode_acl
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.access.rules.entries import StoredKey
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import element, text_elements
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import Documents, text_of

Users = Mapping[str, StoredKey]

ANONYMOUS_OWNER = "dynamo"
"""The owner ID and name reported for buckets created without an access key."""


def user_elements(users: Users, key_id: str) -> str:
    """Return a user's ID and DisplayName elements."""
    user = users.get(key_id)
    name = user.name if user is not None and user.name else key_id or ANONYMOUS_OWNER
    return element("ID", key_id or ANONYMOUS_OWNER) + element("DisplayName", name)


def marker_owner_element(author: Author) -> str:
    """Return the Owner element of a delete marker, which identifies its author."""
    name = author.name or author.key or author.kind
    return element("Owner", None, text_elements(ID=author.key or ANONYMOUS_OWNER, DisplayName=name))


def find_user(users: Users, user_id: str) -> str:
    """Return the access key of a canonical user id. Raise `S3Error` if there is none."""
    if user_id == ANONYMOUS_OWNER and ANONYMOUS_OWNER not in users:
        return ""
    if user_id not in users:
        raise invalid_argument(f"There is no user with the id {user_id!r}.")
    return user_id


def find_by_email(users: Users, email: str) -> str:
    """Return the key ID with this email address. Raise `S3Error` unless exactly one matches."""
    key_ids = [key_id for key_id, user in users.items() if user.email.lower() == email.lower()]
    if not email or not key_ids:
        raise S3Error(
            400, "UnresolvableGrantByEmailAddress", f"There is no user with the address {email!r}."
        )
    if len(key_ids) > 1:
        raise S3Error(
            400,
            "AmbiguousGrantByEmailAddress",
            f"Several users have the address {email!r}. Name one by its id.",
        )
    return key_ids[0]


OwnerRenderer = Callable[[Documents], str]
"""Builds an object's Owner element from its mutable metadata."""


def make_owner_renderer(store: S3Store, bucket: Bucket, tag: str = "Owner") -> OwnerRenderer:
    """Return a function that renders each object's owner as the XML element `tag`."""
    default_owner = element(tag, None, user_elements(store.users, bucket.properties.owner))
    if not rules_of(bucket).has_acls:
        return lambda _: default_owner

    def render_owner(notes: Documents) -> str:
        acl = text_of(notes, ACL) if notes else ""
        if not acl:
            return default_owner
        return element(tag, None, user_elements(store.users, decode_acl(acl).owner))

    return render_owner


def check_expected_owner(call: S3Call, bucket: Bucket, header: str) -> None:
    """Raise `S3Error` if an expected-bucket-owner header does not match the bucket's owner."""
    expected = call.header(header)
    if expected is not None and expected != (bucket.properties.owner or ANONYMOUS_OWNER):
        raise S3Error(403, "AccessDenied", "The bucket does not belong to the expected owner.")
