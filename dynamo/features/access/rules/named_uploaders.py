"""Finds the keys whose uploads belong to a bucket's owner only because its policy names them."""

import re

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.condition_keys import KEYS_OF_CLIENTS
from dynamo.features.access.rules.decision import decide, has_minio_policy
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.statements import Statement
from dynamo.kernel.model.bucket import Bucket


def list_named_uploaders(table: AccessTable, bucket: Bucket) -> list[str]:
    """Return the keys that the bucket policy allows by name to upload, and nothing else does."""
    rules = rules_of(bucket)
    if not rules.has_acls or (policy := rules.policy_for_guests) is None:
        return []
    key_ids = {
        name
        for statement in policy.statements
        if statement.effect == "allow" and statement.has_action("PutObject")
        for name in _list_names(statement)
        if name in table.keys and statement.has_principal(name) and statement.names_key(name)
    }
    return sorted(key_id for key_id in key_ids if not _has_own_permission(table, bucket, key_id))


def _list_names(statement: Statement) -> list[str]:
    """Return the principals, and the parts of the IDs and ARNs that conditions compare with."""
    conditions = (each for each in statement.conditions if each.key in KEYS_OF_CLIENTS)
    texts = [text for condition in conditions for text in condition.policy_values]
    parts = (part for text in texts for part in re.split("[:/]", text))
    return [*statement.principals.items, *texts, *parts]


def _has_own_permission(table: AccessTable, bucket: Bucket, key_id: str) -> bool:
    upload = AccessOperation(key_id=key_id, action="StageUpload", bucket=bucket, now=0)
    return has_minio_policy(table, key_id) or decide(table, upload).is_allowed
