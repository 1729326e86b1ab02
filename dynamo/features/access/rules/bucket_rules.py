"""The access settings of a bucket: ACL, policy, public access block and object ownership."""

from __future__ import annotations

from functools import lru_cache

import attrs
import msgspec

from dynamo.features.access.rules.acl import Acl, Ownership, decode_acl, private_acl
from dynamo.features.access.rules.bucket_policy import Policy, parse_policy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.text.cache import TextCache

ACL = "acl"
POLICY = "policy"
BLOCK = "public-access"
OWNERSHIP = "ownership"
"""Names of the bucket's documents that concern access."""


class PublicAccessBlock(msgspec.Struct, frozen=True):
    """Says which ways to make a bucket or its objects public are closed."""

    block_public_acls: bool = False
    """Refuse a new ACL that grants something to everybody."""

    ignore_public_acls: bool = False
    """Ignore what ACLs grant to everybody."""

    block_public_policy: bool = False
    """Refuse a new policy that gives something to everybody."""

    restrict_public_buckets: bool = False
    """Let a policy that gives something to everybody allow nothing."""


OPEN = PublicAccessBlock()
CLOSED = PublicAccessBlock(True, True, True, True)


@attrs.frozen
class BucketRules:
    """The rules for access that the documents of a bucket contain."""

    acl: Acl
    policy: Policy | None = None
    is_readable: bool = True
    """False if this release cannot read a document. Then only the bucket's owner has access."""

    block: PublicAccessBlock = OPEN
    ownership: Ownership = "ObjectWriter"

    @property
    def has_acls(self) -> bool:
        """Return True if ACLs count in this bucket."""
        return self.ownership != "BucketOwnerEnforced"

    @property
    def has_public_policy(self) -> bool:
        """Return True if the policy gives something to everybody."""
        return self.policy is not None and self.policy.is_public

    @property
    def is_public(self) -> bool:
        """Return True if the policy or the bucket's ACL gives something to everybody."""
        counts = self.has_acls and not self.block.ignore_public_acls
        return self.has_public_policy or (counts and self.acl.is_public)


def rules_of(bucket: Bucket) -> BucketRules:
    """Return what a bucket's documents say about access."""
    return rules_with(bucket.name, bucket.properties)


def rules_with(name: str, properties: BucketProperties) -> BucketRules:
    """Return what the documents of the bucket `name` say about access."""
    if not properties.documents:
        return _without_documents(properties.owner)
    texts = [properties.document(part) for part in (ACL, POLICY, BLOCK, OWNERSHIP)]
    return _read(name, properties.owner, *texts)


@lru_cache(maxsize=10_000)
def _without_documents(owner: str) -> BucketRules:
    return BucketRules(private_acl(owner))


@TextCache
def _read(name: str, owner: str, acl: str, policy: str, block: str, ownership: str) -> BucketRules:
    try:
        return BucketRules(
            acl=decode_acl(acl) if acl else private_acl(owner),
            policy=parse_policy(policy, name) if policy else None,
            block=msgspec.json.decode(block, type=PublicAccessBlock) if block else OPEN,
            ownership=msgspec.convert(ownership or "ObjectWriter", Ownership),
        )
    except (PolicyError, msgspec.MsgspecError):
        return BucketRules(private_acl(owner), is_readable=False, block=CLOSED)
