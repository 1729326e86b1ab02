"""Reports stored policies that an operator should review, for `dynamo doctor`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Protocol

import attrs

from dynamo.features.access.keys import AccessKeys
from dynamo.features.access.rules.bucket_policy import parse_identity_policy, parse_policy
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.people import ANY_ISSUER, qualifier_of
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.policy_review import list_corrections, list_warnings
from dynamo.features.access.rules.statements import Policy
from dynamo.ops.problems.rules.snapshot import Problem, Remedy

PROBLEMS_MAX = 100
FINDINGS_MAX = 5
"""Maximum number of sentences per problem."""

_REVIEW = Remedy(
    "Check that the policy admits the clients that you intend. To clear this note, select them by "
    "a condition on aws:PrincipalType (User or Anonymous) or aws:username instead. In a bucket "
    'policy, combine it with the Principal "*".'
)
_CORRECT = Remedy("Correct or remove these statements, and set the policy again.")

_StoredPolicy = tuple[str, str, str]
"""The kind of a policy's holder ("bucket" or "key"), its name, and the policy's text."""


class ClaimQualifiers(Protocol):
    """Implemented by `dynamo.features.identity.rules.qualifiers.QualifierIndex`."""

    def is_known(self, qualifier: str) -> bool:
        """Return True if the qualifier of a claim key stands for an issuer."""

    def list_shared(self, key_id: str | None) -> frozenset[str]:
        """Return the qualifiers of several issuers that one key trusts, or any keys for None."""


class IssuerNames(Protocol):
    """Implemented by `dynamo.features.identity.registry.IssuerRegistry`."""

    def index_qualifiers(self) -> ClaimQualifiers:
        """Return the same index until an issuer, a trust rule or an access key changes."""


@attrs.define(eq=False)
class PolicyProblems:
    """Implements `ProblemSource`. Its problems are notes, which change no exit status."""

    keys: AccessKeys
    issuers: IssuerNames | None = None
    _qualifiers: ClaimQualifiers | None = None
    _reviewed: dict[_StoredPolicy, list[Problem]] = attrs.field(factory=dict)

    def problems(self) -> Iterator[Problem]:
        qualifiers = None if self.issuers is None else self.issuers.index_qualifiers()
        known = self._reviewed if qualifiers is self._qualifiers else {}
        self._qualifiers = qualifiers
        self._reviewed = {
            each: known[each] if each in known else list(_review(*each, self._qualifiers))
            for each in self._list_policies()
        }
        return islice(chain.from_iterable(self._reviewed.values()), PROBLEMS_MAX)

    def _list_policies(self) -> Iterator[_StoredPolicy]:
        for bucket in self.keys.buckets.table.live.values():
            if bucket.properties.documents and (text := bucket.properties.document(POLICY)):
                yield "bucket", bucket.name, text
        for key_id, key in self.keys.table.keys.items():
            if key.policy is not None and not key.policy.minio_user:
                yield from (("key", key_id, text) for _, text in key.policy.documents)


def _review(
    kind: str, name: str, text: str, qualifiers: ClaimQualifiers | None
) -> Iterator[Problem]:
    def report(code: str, summary: str, findings: list[str], remedy: Remedy) -> Problem:
        says = f"The policy of the {kind} {name!r} {summary}."
        return Problem(code, "note", name, says, " ".join(findings[:FINDINGS_MAX]), (remedy,))

    is_of_bucket = kind == "bucket"
    with suppress(PolicyError):  # A later release may have stored it.
        policy = parse_policy(text, name) if is_of_bucket else parse_identity_policy(text)
        if found := list_corrections(policy, is_of_bucket=is_of_bucket):
            summary = "matches other clients than before release 0.6.0"
            yield report("policy_corrected", summary, found, _REVIEW)
        # S3 cannot return warnings. Those of a key's policy are shown with that policy.
        warnings = list_warnings(policy) if is_of_bucket else []
        if qualifiers is not None:
            warnings += _review_claims(policy, None if is_of_bucket else name, qualifiers)
        if warnings:
            yield report("policy_ineffective", "may not work as intended", warnings, _CORRECT)


def _review_claims(policy: Policy, key_id: str | None, known: ClaimQualifiers) -> Iterator[str]:
    for statement in policy.statements:
        shared = known.list_shared(key_id or statement.only_key)
        for key in sorted(statement.claim_keys):
            qualifier = qualifier_of(key)
            if not known.is_known(qualifier):
                yield f"In {statement.label}, {key!r} names no issuer."
            elif qualifier in shared and f"{ANY_ISSUER}:iss" not in statement.claim_keys:
                yield (
                    f"In {statement.label}, {key!r} may stand for people of several issuers, so it "
                    f"allows nothing. Replace {qualifier!r} with the name of an issuer."
                )
