"""S3 access control lists (ACLs) for buckets and objects.

An ACL names the owner and grants permissions; it never denies. See "Access control list (ACL)
overview" in the AWS documentation.
"""

from typing import Literal

import msgspec

from dynamo.features.access.rules.s3_actions import Permission

EVERYBODY = "AllUsers"
"""The ACL group of all clients, including anonymous ones."""

ALL_KEYS = "AuthenticatedUsers"
"""The group of all clients that have an access key."""

LOG_DELIVERY = "LogDelivery"
"""AWS's log delivery group, which has no members in this store."""

GROUPS = frozenset((EVERYBODY, ALL_KEYS, LOG_DELIVERY))
PUBLIC_GROUPS = frozenset((EVERYBODY, ALL_KEYS))

GRANTS_MAX = 100


class Grant(msgspec.Struct, frozen=True, array_like=True):
    grantee: str
    """Id of an access key, or one of `GROUPS`."""

    permission: Permission


class Acl(msgspec.Struct, frozen=True, array_like=True):
    owner: str
    """Id of the access key that owns the bucket or the object, "" for one without an owner."""

    grants: tuple[Grant, ...]

    def allows(self, key_id: str | None, permission: Permission, *, ignores_groups: bool) -> bool:
        """Return True if the ACL grants a permission. `ignores_groups` skips group grants."""
        grantees = {key_id} if key_id else set()
        if not ignores_groups:
            grantees |= PUBLIC_GROUPS if key_id else {EVERYBODY}
        return any(
            grant.grantee in grantees and grant.permission in (permission, "FULL_CONTROL")
            for grant in self.grants
        )

    @property
    def grantees(self) -> frozenset[str]:
        return frozenset(grant.grantee for grant in self.grants)

    @property
    def is_public(self) -> bool:
        """True if the ACL has a grant to AllUsers or AuthenticatedUsers."""
        return any(grant.grantee in PUBLIC_GROUPS for grant in self.grants)

    @property
    def is_private(self) -> bool:
        """True if the only grant is FULL_CONTROL for the owner."""
        return self.grants == (Grant(self.owner, "FULL_CONTROL"),)


_CANNED_GRANTS: dict[str, tuple[Grant, ...]] = {
    "private": (),
    "public-read": (Grant(EVERYBODY, "READ"),),
    "public-read-write": (Grant(EVERYBODY, "READ"), Grant(EVERYBODY, "WRITE")),
    "authenticated-read": (Grant(ALL_KEYS, "READ"),),
    "log-delivery-write": (Grant(LOG_DELIVERY, "WRITE"), Grant(LOG_DELIVERY, "READ_ACP")),
}
_BUCKET_OWNER_PERMISSIONS: dict[str, Permission] = {
    "bucket-owner-read": "READ",
    "bucket-owner-full-control": "FULL_CONTROL",
}


def private_acl(owner: str) -> Acl:
    return Acl(owner, (Grant(owner, "FULL_CONTROL"),))


def canned_acl(name: str, owner: str, bucket_owner: str) -> Acl | None:
    """Return the canned ACL with this name, or None if the name is unknown."""
    owner_grants = private_acl(owner).grants
    if name in _BUCKET_OWNER_PERMISSIONS:
        extra_grants = (
            (Grant(bucket_owner, _BUCKET_OWNER_PERMISSIONS[name]),) if bucket_owner != owner else ()
        )
        return Acl(owner, owner_grants + extra_grants)
    return Acl(owner, owner_grants + _CANNED_GRANTS[name]) if name in _CANNED_GRANTS else None


def public_canned_acl_name(acl: Acl) -> str | None:
    """Return the name of the widest public canned ACL that an ACL includes, or None."""
    if acl.allows(None, "WRITE", ignores_groups=False):
        return "public-read-write"
    if acl.allows(None, "READ", ignores_groups=False):
        return "public-read"
    return "authenticated-read" if acl.allows(ALL_KEYS, "READ", ignores_groups=False) else None


def encode_acl(acl: Acl) -> str:
    return msgspec.json.encode(acl).decode()


UNREADABLE_ACL = Acl("?", ())

_decoder = msgspec.json.Decoder(Acl)


def decode_acl(text: str) -> Acl:
    """Decode a stored ACL. An undecodable ACL has no owner and grants nothing."""
    try:
        return _decoder.decode(text)
    except msgspec.MsgspecError:
        return UNREADABLE_ACL


Ownership = Literal["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"]
"""S3 Object Ownership: whether ACLs are enabled, and who owns other users' uploads."""
