"""Reports stored policies and grants that an operator should review, for `dynamo doctor`."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice
from shlex import quote
from typing import Protocol

import attrs

from dynamo.api.problems import Remedy
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.access.rules.acl import UNREADABLE_ACL
from dynamo.features.access.rules.bucket_policy import parse_identity_policy, parse_policy
from dynamo.features.access.rules.bucket_rules import POLICY, parse_rules, rules_of
from dynamo.features.access.rules.claim_review import ClaimQualifierLookup, PolicyClaimReviewer
from dynamo.features.access.rules.entries import ALL_BUCKETS, KeyPolicy
from dynamo.features.access.rules.grant_review import is_raw_prefix
from dynamo.features.access.rules.identity_policy import validate_policy
from dynamo.features.access.rules.named_uploaders import list_named_uploaders
from dynamo.features.access.rules.old_formats import CORRECTED_SUMMARY, list_changed_semantics
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.policy_review import list_warnings
from dynamo.features.access.rules.statements import Policy
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_count, render_names

PROBLEMS_MAX = 100
FINDINGS_MAX = 5
"""Maximum number of sentences per problem."""

_REVIEW_REMEDY = Remedy(
    "Check that the policy admits the clients that you intend. To clear this note, select them by "
    "a condition on aws:PrincipalType (User or Anonymous) or aws:username instead. In a bucket "
    'policy, combine it with the Principal "*".'
)
_CORRECT_REMEDY = Remedy("Correct or remove these statements, and set the policy again.")
_REPLACE_POLICY = (
    "This prints the policy. Save it, and add the file's name to the command to learn what is "
    "wrong. Correct that, and set the policy again."
)

_StoredPolicy = tuple[str, str, str]
"""The kind of a policy's holder ("bucket" or "key"), its name, and the policy's text."""


class QualifierIndexSource(Protocol):
    """Implemented by `dynamo.features.identity.registry.IssuerRegistry`."""

    def index_qualifiers(self) -> ClaimQualifierLookup:
        """Return the same index until an issuer, a trust rule or an access key changes."""

    def review_rules(self) -> Iterator[Problem]:
        """Report the stored trust rules that would be refused as new ones."""


@attrs.define(eq=False, repr=False)
class PolicyProblemSource:
    """Implements `ProblemSource`. All problems but `policy_unreadable` are notes."""

    keys: AccessKeyManager
    issuers: QualifierIndexSource | None = None
    _claims: PolicyClaimReviewer | None = None
    _problem_cache: dict[_StoredPolicy, list[Problem]] = attrs.field(factory=dict)
    _is_readable: dict[KeyPolicy, bool] = attrs.field(factory=dict)

    def problems(self) -> Iterator[Problem]:
        claims = self._update_claims()
        cache = self._problem_cache
        self._problem_cache = {
            policy: cache[policy] if policy in cache else list(_review_policy(*policy, claims))
            for policy in list_stored_policies(self.keys)
        }
        problems = chain(
            _review_grants(self.keys), _review_uploaders(self.keys), *self._problem_cache.values()
        )
        if self.issuers is not None:
            problems = chain(self.issuers.review_rules(), problems)
        return islice(chain(self._report_unreadable(), problems), PROBLEMS_MAX)

    def _report_unreadable(self) -> list[Problem]:
        """Omit the parser's errors. They quote condition values, which observers must not see."""
        policies = {
            key_id: key.policy for key_id, key in self.keys.table.keys.items() if key.policy
        }
        cache = self._is_readable
        self._is_readable = {
            policy: cache[policy] if policy in cache else _can_read(policy)
            for policy in policies.values()
        }
        key_ids = (key_id for key_id, policy in policies.items() if not self._is_readable[policy])
        buckets = self.keys.buckets.table.live.values()
        return [*filter(None, map(_check_bucket, buckets)), *map(_report_unreadable_key, key_ids)]

    def has_address_test(self) -> bool:
        """Return True if the policy of any bucket or key mentions the client's address."""
        policies = filter(None, (key.policy for key in self.keys.table.keys.values()))
        texts = chain(
            (
                bucket.properties.document(POLICY)
                for bucket in self.keys.buckets.table.live.values()
            ),
            (text for each in policies for text in (each.session, *dict(each.documents).values())),
        )
        return any("aws:sourceip" in text.lower() for text in texts)

    def review_claims(self, key_id: str, policy: KeyPolicy) -> list[str]:
        """Return the warnings about a key's policy that depend on issuers and other keys."""
        documents = _parse_with_claims(policy)
        if not documents or (claims := self._update_claims()) is None:
            return []
        return [
            warning for document in documents for warning in claims.list_warnings(document, key_id)
        ]

    def _update_claims(self) -> PolicyClaimReviewer | None:
        if self.issuers is None:
            return None
        qualifiers = self.issuers.index_qualifiers()
        if self._claims is None or self._claims.qualifiers is not qualifiers:
            policies = (
                (key_id, document)
                for key_id, key in self.keys.table.keys.items()
                if key.policy is not None
                for document in _parse_with_claims(key.policy)
            )
            self._claims = PolicyClaimReviewer(qualifiers, policies)
            self._problem_cache = {}
        return self._claims


def list_stored_policies(keys: AccessKeyManager) -> Iterator[_StoredPolicy]:
    """Yield the policies of all buckets and keys, except imported ones."""
    for bucket in keys.buckets.table.live.values():
        if bucket.properties.documents and (text := bucket.properties.document(POLICY)):
            yield "bucket", bucket.name, text
    for key_id, key in keys.table.keys.items():
        if key.policy is not None and not key.policy.minio_user:
            yield from (("key", key_id, text) for _, text in key.policy.documents)


def _can_read(policy: KeyPolicy) -> bool:
    try:
        validate_policy(policy)
    except PolicyError:
        return False
    return True


def _report_unreadable_key(key_id: str) -> Problem:
    return Problem(
        "policy_unreadable",
        "warn",
        key_id,
        f"This release cannot read the policy of the key {key_id!r}.",
        "The key is denied everything.",
        (Remedy(_REPLACE_POLICY, f"dynamo key policy {quote(key_id)}"),),
    )


def _check_bucket(bucket: Bucket) -> Problem | None:
    """Report an access setting of a bucket that cannot be read."""
    name = bucket.name
    rules = rules_of(bucket)
    impact = "No client can use its files, not even its owner."
    if rules.acl == UNREADABLE_ACL:
        setting, impact = "ACL", "The ACL grants nothing."
        command = f"aws s3api put-bucket-acl --bucket={quote(name)} --acl=private"
        remedy = Remedy("Set the ACL again. This makes it private.", command)
    elif rules.is_readable:
        return None
    elif parse_rules(name, "", "", bucket.properties.document(POLICY), "", "").is_readable:
        setting = "public access block or object ownership"
        remedy = Remedy("Set both again with the admin token.")
    else:
        setting = "policy"
        remedy = Remedy(_REPLACE_POLICY, f"dynamo bucket policy {quote(name)}")
    message = f"This release cannot read the {setting} of the bucket {name!r}."
    return Problem("policy_unreadable", "warn", name, message, impact, (remedy,))


def _review_grants(keys: AccessKeyManager) -> Iterator[Problem]:
    buckets = keys.buckets.table.live
    grants = [
        grant
        for grant in keys.table.rights()
        if is_raw_prefix(grant.prefix) and grant.key_id in keys.table.keys
        if grant.bucket_id == ALL_BUCKETS or grant.bucket_id in buckets
    ]
    if not grants:
        return
    first = grants[0]
    bucket = "*" if first.bucket_id == ALL_BUCKETS else buckets[first.bucket_id].name
    yield Problem(
        "raw_prefix_grants",
        "note",
        "",
        f"The cluster has {format_count(len(grants), 'grant')} without a final slash, such as that "
        f"of the key {first.key_id!r} on {f'{bucket}/{first.prefix}'!r}.",
        "Such a grant covers every name that begins with its prefix. It stays valid, but a script "
        "that makes a new one is refused unless it asks for a raw prefix.",
        (
            Remedy(
                "Where a folder is meant, allow it with a final slash, and disallow the old "
                "prefix. Otherwise add --raw-prefix to your scripts. This lists the grants.",
                "dynamo key ls",
            ),
        ),
    )


def _review_uploaders(keys: AccessKeyManager) -> Iterator[Problem]:
    """Yield one note for all buckets, so that it cannot crowd out the others."""
    buckets = (bucket for bucket in keys.buckets.table.live.values() if bucket.properties.documents)
    uploaders = {b.name: ids for b in buckets if (ids := list_named_uploaders(keys.table, b))}
    if not uploaders:
        return
    bucket = min(uploaders)
    key_id = uploaders[bucket][0]
    yield Problem(
        "named_uploaders",
        "note",
        "",
        f"The policy of {render_names(sorted(uploaders))} names an uploader without a grant, such "
        f"as the key {key_id!r} in {bucket!r}.",
        "Its new uploads belong to the bucket's owner. The owner, keys with a read grant, and all "
        "whom the policy or `public` lets read can read them, even with a private ACL. The "
        "uploader can read them only as one of those.",
        (
            Remedy(
                "If that is intended, nothing needs to change. A write grant ends this note, but "
                "also lets the key replace and delete files.",
                f"dynamo key allow {quote(key_id)} --write {quote(bucket)}",
            ),
            Remedy(
                "So does the object ownership BucketOwnerEnforced. It turns ACLs off, and opens "
                "earlier uploads to the same readers.",
                f"aws s3api put-bucket-ownership-controls --bucket={quote(bucket)} "
                "--ownership-controls='Rules=[{ObjectOwnership=BucketOwnerEnforced}]'",
            ),
        ),
    )


def _parse_with_claims(policy: KeyPolicy) -> list[Policy]:
    """Return the documents that have claim keys. Imported policies have none."""
    with suppress(PolicyError):
        if not policy.minio_user:
            return [document for document in validate_policy(policy) if document.has_claims]
    return []


def _review_policy(
    holder_type: str, name: str, text: str, claims: PolicyClaimReviewer | None
) -> Iterator[Problem]:
    def report(code: str, summary: str, findings: list[str], remedy: Remedy) -> Problem:
        message = f"The policy of the {holder_type} {name!r} {summary}."
        return Problem(code, "note", name, message, " ".join(findings[:FINDINGS_MAX]), (remedy,))

    is_bucket_policy = holder_type == "bucket"
    with suppress(PolicyError):  # That is the problem `policy_unreadable`.
        policy = parse_policy(text, name) if is_bucket_policy else parse_identity_policy(text)
        if corrections := list_changed_semantics(policy, is_bucket_policy=is_bucket_policy):
            yield report("policy_corrected", CORRECTED_SUMMARY, corrections, _REVIEW_REMEDY)
        # S3 cannot return warnings. Those of a key's policy are shown with that policy.
        warnings = list_warnings(policy) if is_bucket_policy else []
        if claims is not None:
            warnings += claims.list_warnings(policy, None if is_bucket_policy else name)
        if warnings:
            yield report(
                "policy_ineffective", "may not work as intended", warnings, _CORRECT_REMEDY
            )
