"""Evaluates the identity policy of an access key, which may have several documents."""

from typing import NamedTuple

import attrs

from dynamo.features.access.rules import minio_rules
from dynamo.features.access.rules.bucket_policy import parse_identity_policy
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.policy_review import list_warnings
from dynamo.features.access.rules.statements import Policy, PolicyRequest, Statement, Verdict
from dynamo.text.cache import ParseCache

KEY_POLICY_BYTES_MAX = 128 * 1024
"""Maximum total size of one key's policy documents."""


class PolicyResult(NamedTuple):
    verdict: Verdict
    reason: str = ""
    is_explicit_deny: bool = False
    """True if a Deny statement applies. A session policy also denies what it does not allow."""


SILENT = PolicyResult("silent")


def validate_policy(policy: KeyPolicy) -> list[Policy]:
    """Return the parsed documents. Raise `PolicyError` unless all of them can be evaluated."""
    texts = _list_documents(policy)
    if sum(len(text.encode()) for text in texts) > KEY_POLICY_BYTES_MAX:
        raise PolicyError(f"The policies of a key have at most {KEY_POLICY_BYTES_MAX} bytes.")
    return [_parse_document(policy, text) for text in texts]


def list_policy_warnings(policy: KeyPolicy) -> list[str]:
    """Return warnings about probable mistakes. Imported policies follow other rules."""
    if policy.minio_user:
        return []
    try:
        return [warning for text in _list_documents(policy) for warning in _review_native(text)]
    except PolicyError as error:
        return [f"This release cannot read the policy, so the key is denied everything. {error}"]


def denies_everything(policy: KeyPolicy) -> bool:
    """Return True if the policy denies every possible request."""
    try:
        for text in _list_documents(policy):
            if _parse_document(policy, text).denies_everything:
                return True
    except PolicyError:
        return True
    return False


def list_allow_statements(policy: KeyPolicy) -> list[Statement]:
    """Return the Allow statements of all documents. An unparsable policy has none."""
    try:
        documents = [_parse_document(policy, text) for text in _list_documents(policy)]
    except PolicyError:
        return []
    statements = (statement for document in documents for statement in document.statements)
    return [statement for statement in statements if statement.effect == "allow"]


def evaluate_key_policy(policy: KeyPolicy, request: PolicyRequest) -> PolicyResult:
    """Evaluate an identity policy for a request. An unparsable policy denies."""
    try:
        if not policy.minio_user:
            return _evaluate_documents(policy, request)
        minio_request = minio_rules.to_minio_request(request, policy.minio_user)
        result = _evaluate_documents(policy, minio_request)
        if minio_request.action == "ListBucketVersions" and result.verdict != "allow":
            fallback = _evaluate_documents(policy, attrs.evolve(minio_request, action="ListBucket"))
            return result if fallback is SILENT else fallback
        if request.action == "DeleteObjectVersion":
            version_result = _evaluate_documents(
                policy, attrs.evolve(minio_request, action=request.action)
            )
            return version_result if version_result.verdict == "deny" else result
        return result
    except PolicyError:
        return PolicyResult("deny", "the key's policy, which this release cannot read")


def _evaluate_documents(policy: KeyPolicy, request: PolicyRequest) -> PolicyResult:
    result = SILENT
    for name, text in policy.documents:
        if statement := _parse_document(policy, text).find(request):
            source = f"policy {name!r}" if name else "the key's policy"
            reason = f"{statement.label} of {source}"
            if statement.effect == "deny":
                return PolicyResult("deny", reason, is_explicit_deny=True)
            result = PolicyResult("allow", reason)
    if policy.session:
        return apply_session_policy(_parse_document(policy, policy.session), request, result)
    return result


def apply_session_policy(
    policy: Policy, request: PolicyRequest, result: PolicyResult
) -> PolicyResult:
    """Return `result` if a session policy allows the request, and a denial otherwise."""
    statement = policy.find(request)
    if statement is None:
        return PolicyResult("deny", "the session policy, in which no statement allows it")
    if statement.effect == "deny":
        reason = f"{statement.label} of the session policy"
        return PolicyResult("deny", reason, is_explicit_deny=True)
    return result


def _list_documents(policy: KeyPolicy) -> list[str]:
    return [text for _, text in policy.documents] + ([policy.session] if policy.session else [])


def _parse_document(policy: KeyPolicy, text: str) -> Policy:
    return _parse_imported(text) if policy.minio_user else _parse_native(text)


_parse_native = ParseCache(parse_identity_policy)
_review_native = ParseCache(lambda text: list_warnings(_parse_native(text)))
_parse_imported = ParseCache(minio_rules.parse_minio_policy)
