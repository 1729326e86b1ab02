"""The checks of a bucket policy before it is stored, through S3 or REST."""

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.entries import key_entry_name, key_id_of
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import Policy
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.text.keys import is_key_id, is_session_arn


def require_storable(policy: Policy, buckets: BucketCoordinator) -> None:
    """Raise `PolicyError` for an unknown principal."""
    unknown_principals = [
        key_id
        for key_id in sorted(policy.key_ids)
        if not (is_key_id(key_id) and buckets.table.get(key_entry_name(key_id)).exists)
    ]
    if arns := [arn for statement in policy.statements for arn in sorted(statement.session_arns)]:
        table = AccessTable()
        for name in filter(key_id_of, buckets.table.states):
            table.update(buckets.table.get(name))
        unknown_principals += [
            arn
            for arn in arns
            if not any(is_session_arn(arn, key_id, key.name) for key_id, key in table.keys.items())
        ]
    if unknown_principals:
        raise PolicyError(
            f"Invalid principal in policy: there is no user {unknown_principals[0]!r}."
        )
