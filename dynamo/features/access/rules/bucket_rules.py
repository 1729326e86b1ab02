"""The access settings of a bucket: ACL, policy, public access block and object ownership."""

from functools import lru_cache

import attrs
import msgspec

from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.acl import Acl, Ownership, decode_acl, private_acl
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX, parse_policy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import Policy
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.text.cache import ParseCache

ACL = "acl"
POLICY = "policy"
BLOCK = "public-access"
OWNERSHIP = "ownership"
"""Name of the bucket configuration entry for S3 Object Ownership."""


OPEN = PublicAccessBlock()
CLOSED = PublicAccessBlock(True, True, True, True)


@attrs.frozen
class BucketRules:
    acl: Acl
    policy: Policy | None = None
    is_readable: bool = True
    """False if this release cannot parse the settings. Keys can then only correct the policy."""

    block: PublicAccessBlock = OPEN
    ownership: Ownership = "ObjectWriter"

    @property
    def has_acls(self) -> bool:
        return self.ownership != "BucketOwnerEnforced"

    @property
    def has_public_policy(self) -> bool:
        return self.policy is not None and self.policy.is_public

    @property
    def policy_for_guests(self) -> Policy | None:
        """The bucket policy, unless the public access block keeps it from allowing anything."""
        is_blocked = self.block.restrict_public_buckets and self.has_public_policy
        return None if is_blocked else self.policy

    @property
    def is_public(self) -> bool:
        """True if the bucket policy or an effective bucket ACL grants public access."""
        acl_applies = self.has_acls and not self.block.ignore_public_acls
        return self.has_public_policy or (acl_applies and self.acl.is_public)


def parse_new_policy(text: str, bucket: str) -> Policy:
    """Parse a bucket policy by the rules for new ones. Raises `PolicyError`."""
    if (size := len(text.encode())) > POLICY_BYTES_MAX:
        raise PolicyError(f"A policy has at most {POLICY_BYTES_MAX} bytes, not {size}.")
    policy = parse_policy(text, bucket)
    if any(
        statement.effect == "allow" and statement.principals.is_negated
        for statement in policy.statements
    ):
        raise PolicyError(
            "NotPrincipal requires the Effect Deny. With Allow it would grant access to everyone "
            "else, including anonymous clients."
        )
    return policy


def rules_of(bucket: Bucket) -> BucketRules:
    return rules_from_properties(bucket.name, bucket.properties)


def rules_from_properties(name: str, properties: BucketProperties) -> BucketRules:
    if not properties.documents:
        return _default_rules(properties.owner)
    texts = [properties.document(part) for part in (ACL, POLICY, BLOCK, OWNERSHIP)]
    return parse_rules(name, properties.owner, *texts)


@lru_cache(maxsize=10_000)
def _default_rules(owner: str) -> BucketRules:
    return BucketRules(private_acl(owner))


@ParseCache
def parse_rules(
    name: str, owner: str, acl: str, policy: str, block: str, ownership: str
) -> BucketRules:
    try:
        return BucketRules(
            acl=decode_acl(acl) if acl else private_acl(owner),
            policy=parse_policy(policy, name) if policy else None,
            block=msgspec.json.decode(block, type=PublicAccessBlock) if block else OPEN,
            ownership=msgspec.convert(ownership or "ObjectWriter", Ownership),
        )
    except PolicyError, msgspec.MsgspecError:
        return BucketRules(private_acl(owner), is_readable=False, block=CLOSED)
