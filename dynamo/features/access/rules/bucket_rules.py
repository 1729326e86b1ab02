"""Decides if a client may do something with a bucket or an object.

Four things can allow it: a right of the access key, the bucket's property `public`, the bucket
policy, and an access control list (ACL). A bucket policy can also deny it, to everybody.

An access key with a right in the bucket acts for the owner of the bucket. What it uploads belongs
to that owner. Another client may upload because a policy or an ACL allows it. It then owns the
object, as on AWS, and the owner of the bucket can delete the object but not read it. If the bucket
has `BucketOwnerEnforced`, every object belongs to the owner of the bucket, and ACLs do not count.
"""

from __future__ import annotations

from functools import lru_cache

import attrs
import msgspec

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl, Ownership, decode_acl, private_acl
from dynamo.features.access.rules.bucket_policy import Policy, PolicyQuestion, Verdict, parse_policy
from dynamo.features.access.rules.patterns import Values
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.s3_actions import ACTIONS, S3Action
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.text.cache import TextCache

ACL = "acl"
POLICY = "policy"
BLOCK = "public-access"
OWNERSHIP = "ownership"
"""Names of the bucket's documents that concern access."""

_OF_POLICIES = frozenset(("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"))
"""Actions that no policy can deny to the owner, who could not correct a mistake otherwise."""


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


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """A request for something that not every client may do."""

    bucket: Bucket
    key_id: str | None
    """The access key of the client, None if it has none."""

    action: str
    """A name in `dynamo.features.access.rules.s3_actions`."""

    key: str
    """The key of the object, or what the keys of a listing begin with. "" stands for any."""

    values: Values
    """Returns the values that conditions of the policy ask for."""

    stored: Acl | None = None
    """The ACL of the stored object that the action is about, None if there is no object, or if it
    belongs to the bucket's owner alone."""

    is_own_upload: bool = False
    """True if the action is about an object that the client uploads now, and not for the owner of
    the bucket."""

    is_key_free: bool = False
    """True if a look has shown that the key has no object, or one that the client owns."""


def rules_of(bucket: Bucket) -> BucketRules:
    """Return what a bucket's documents say about access."""
    return rules_with(bucket.name, bucket.properties)


def rules_with(name: str, properties: BucketProperties) -> BucketRules:
    """Return what the documents of the bucket `name` say about access."""
    if not properties.documents:
        return _without_documents(properties.owner)
    texts = [properties.document(part) for part in (ACL, POLICY, BLOCK, OWNERSHIP)]
    return _read(name, properties.owner, *texts)


def is_allowed(table: AccessTable, access: Access) -> bool:
    """Return True if the client may do this."""
    action, bucket, key_id = ACTIONS[access.action], access.bucket, access.key_id
    rules = rules_of(bucket)
    acts_for_owner = table.has_right(key_id, bucket, action.need, access.key)
    if not rules.is_readable:
        return acts_for_owner and table.has_right(key_id, bucket, "configure")
    verdict = _ask_policy(rules, access)
    if verdict == "deny" and not (acts_for_owner and access.action in _OF_POLICIES):
        return False
    if access.is_own_upload:
        return True
    if action.kind == "object" and access.stored is not None and rules.has_acls:
        if access.stored.owner != bucket.properties.owner:
            return _is_allowed_by_acl(access.stored, rules, action, key_id)
        if _is_allowed_by_acl(access.stored, rules, action, key_id):
            return True
    if acts_for_owner:
        return True
    if not rules.block.restrict_public_buckets:
        if verdict == "allow" or table.is_public(bucket, action.need):
            return True
    elif verdict == "allow" and not rules.has_public_policy:
        return True
    if action.kind == "object" or not rules.has_acls:
        return False
    if action.replaces and not access.is_key_free:
        return False
    return _is_allowed_by_acl(rules.acl, rules, action, key_id)


def is_guest_writer(table: AccessTable, bucket: Bucket, key_id: str | None, key: str) -> bool:
    """Return True if the bucket's ACL lets a client write that has no right of its own to do so.

    For such a client, `Access.is_key_free` matters.
    """
    if not bucket.properties.document(ACL) or table.has_right(key_id, bucket, "write", key):
        return False
    rules = rules_of(bucket)
    return rules.has_acls and _is_allowed_by_acl(rules.acl, rules, ACTIONS["PutObject"], key_id)


def owner_of_upload(table: AccessTable, bucket: Bucket, key_id: str | None, key: str) -> str | None:
    """Return the access key that will own an object if a client uploads it.

    None stands for the owner of the bucket, for whom the client acts. "" stands for a client
    without an access key. The bucket's owner owns its uploads too, but the client may say who can
    read them.
    """
    if not rules_of(bucket).has_acls or table.has_right(key_id, bucket, "write", key):
        return None
    return key_id or ""


def _ask_policy(rules: BucketRules, access: Access) -> Verdict:
    if rules.policy is None:
        return "silent"
    action = ACTIONS[access.action]
    name, resource = action.alias or access.action, access.bucket.name
    if action.kind != "bucket":
        resource += "/" + access.key
    return rules.policy.verdict(PolicyQuestion(access.key_id, name, resource, access.values))


def _is_allowed_by_acl(acl: Acl, rules: BucketRules, action: S3Action, key_id: str | None) -> bool:
    if key_id is not None and key_id == acl.owner:
        return True
    if action.permission is None:
        return False
    ignores_groups = rules.block.ignore_public_acls
    return acl.allows(key_id, action.permission, ignores_groups=ignores_groups)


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
