"""Groups the keys that have the same permissions in a bucket, so that one can stand for all.

A class has all that `decide` reads of a key. In doubt it has the ID, which no other key shares.
"""

import re
from collections.abc import Hashable
from functools import partial

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.condition_keys import KEYS_OF_CLIENTS
from dynamo.features.access.rules.condition_values import find_values
from dynamo.features.access.rules.decision import policy_of
from dynamo.features.access.rules.identity_policy import validate_policy
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.patterns import has_variables, list_variables
from dynamo.features.access.rules.policy_conditions import Condition, PolicyError
from dynamo.features.access.rules.statements import Statement
from dynamo.kernel.model.bucket import Bucket


class KeyClassifier:
    def __init__(self, table: AccessTable, bucket: Bucket) -> None:
        rules = rules_of(bucket)
        self._table = table
        self._bucket = bucket
        self._acl_ids = rules.acl.grantees | {rules.acl.owner}
        self._statements = [
            (statement, _has_client_variable(statement), _list_client_conditions(statement))
            for statement in (rules.policy.statements if rules.policy else ())
        ]

    def classify(self, key_id: str) -> Hashable:
        """Return a value that is equal for two keys only if their permissions and reasons are."""
        if key_id in self._acl_ids or key_id == self._table.owner_of(self._bucket):
            return key_id
        grants = self._table.list_grants(key_id, self._bucket)
        return (
            frozenset((grant.right, grant.prefix) for grant in grants),
            self._classify_by_bucket_policy(key_id),
            self._classify_by_key_policy(key_id),
        )

    def _classify_by_bucket_policy(self, key_id: str) -> Hashable:
        operation = AccessOperation(key_id=key_id, action="GetObject", bucket=self._bucket, now=0)
        values = partial(find_values, operation)
        results = []
        for statement, has_client_variable, conditions in self._statements:
            if has_client_variable and statement.has_principal(key_id):
                return key_id
            results.append(key_id in statement.principals.items)
            if not has_client_variable:
                results += [condition.holds(values) for condition in conditions]
        return tuple(results)

    def _classify_by_key_policy(self, key_id: str) -> Hashable:
        if (policy := policy_of(self._table, key_id)) is None:
            return None
        try:
            documents = validate_policy(policy)
        except PolicyError:
            return key_id
        names = [*(name for name, _ in policy.documents), None]  # The last is the session policy.
        statements = tuple(
            (name, position, statement)
            for position, (name, document) in enumerate(zip(names, documents, strict=False))
            for statement in document.statements
            if _may_concern(statement, self._bucket.name)
        )
        if any(_has_client_variable(s) or _list_client_conditions(s) for *_, s in statements):
            return key_id
        return bool(policy.minio_user), bool(policy.session), statements


def _list_client_conditions(statement: Statement) -> list[Condition]:
    return [condition for condition in statement.conditions if condition.key in KEYS_OF_CLIENTS]


def _has_client_variable(statement: Statement) -> bool:
    """Return True if a variable has the key's ID, or is compared with it."""
    variables = {name for text in statement.texts() for name in list_variables(text)}
    conditions = _list_client_conditions(statement)
    return not variables.isdisjoint(KEYS_OF_CLIENTS) or any(
        has_variables(text) for condition in conditions for text in condition.policy_values
    )


def _may_concern(statement: Statement, bucket: str) -> bool:
    """Return False if a statement certainly names only other buckets."""
    folder = f"{bucket}/"
    heads = (re.split("[*?$]", pattern, maxsplit=1)[0] for pattern in statement.resources.items)
    return statement.resources.is_negated or any(
        head.startswith(folder) or folder.startswith(head) for head in heads
    )
