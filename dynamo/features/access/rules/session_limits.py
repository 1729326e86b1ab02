"""The limits of temporary credentials, which apply on top of their parent key's permissions."""

from dynamo.features.access.rules.bucket_policy import parse_identity_policy
from dynamo.features.access.rules.identity_policy import SILENT, PolicyResult, apply_session_policy
from dynamo.features.access.rules.operation import AccessOperation, VerifiedSession
from dynamo.features.access.rules.statements import PolicyRequest
from dynamo.text.cache import ParseCache

_SHARING_ACTIONS = ("ShareBucket", "PutReplicationConfiguration", "PutBucketNotification")
SHARING_S3_REQUESTS = (
    *("PutBucketPolicy", "DeleteBucketPolicy"),
    *("PutBucketPublicAccessBlock", "PutBucketOwnershipControls"),  # These can reactivate ACLs.
)
"""Other requests need these actions too, such as a change of a bucket's quota."""

parse_session_policy = ParseCache(parse_identity_policy)
"""A separate cache, so that many sessions cannot evict the policies of permanent keys."""


def outlasts_session(operation: AccessOperation) -> bool:
    """Return True if temporary credentials would give out access that does not end with them."""
    if operation.action in _SHARING_ACTIONS or operation.s3_action in SHARING_S3_REQUESTS:
        return True
    return not operation.arguments.grantees <= {operation.key_id, operation.bucket.properties.owner}


def evaluate_session(session: VerifiedSession, request: PolicyRequest) -> PolicyResult:
    """Return a denial, or `SILENT`. A session policy never allows anything by itself."""
    if not session.policy:
        return SILENT
    return apply_session_policy(parse_session_policy(session.policy), request, SILENT)


def is_denied_everything(session: VerifiedSession) -> bool:
    return bool(session.policy) and parse_session_policy(session.policy).denies_everything
