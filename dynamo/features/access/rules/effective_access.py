"""Finds out what a client may do in a bucket, for all file names and requests at once.

`decide` answers each question twice: once with everything unknown in the client's favor, and once
against it. Another Allow never denies more, and another Deny never allows more, so the decision on
every real request lies between the two. The question is repeated for each prefix at which a grant
or a statement begins to apply. Of the ACLs of single files, only those that make a client the owner
of its uploads are considered.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import reduce
from heapq import heappop, heappush

import attrs
from msgspec.structs import replace

from dynamo.api.access import PrefixPermission
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.activities import ACTIVITIES, SETTINGS_ACTIVITIES
from dynamo.features.access.rules.decision import Decision, decide, owner_of_upload
from dynamo.features.access.rules.entries import Right
from dynamo.features.access.rules.extreme_cases import ExtremeCaseMatcher
from dynamo.features.access.rules.operation import AccessOperation, ObjectPermissions
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.kernel.model.bucket import Bucket

POLICY_PREFIXES_MAX = 100
"""The most prefixes from policies that are told apart, for one client and activity."""

UNNAMED_KEY = "(any key)"
"""Stands for the keys that no grant, policy or ACL names, including future ones."""

FILE_OWNER = "the file's owner"
SOME_ACTIONS = "the action"
SOME_SETTINGS = "the setting"
"""With `ExtremeCaseMatcher`'s unknowns, these are the values of `depends_on`."""

_OWN_FILE = ObjectPermissions(None, {}, is_own_upload=True)
_OBJECT_ACTIONS = frozenset(name for name, action in ACTIONS.items() if action.kind == "object")
UPLOAD_ACTIONS = frozenset(
    ("PutObjectAcl", "PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold")
)
"""An anonymous client owns a file only while it uploads it, which suffices for these."""


def evaluate_activity(
    table: AccessTable,
    bucket: Bucket,
    key_id: str | None,
    activity: str,
    policy_prefixes_max: int = POLICY_PREFIXES_MAX,
) -> Iterator[PrefixPermission]:
    """Yield a valid key's permission for each prefix. None stands for anonymous clients."""
    grants = () if key_id is None else table.list_grants(key_id, bucket)
    index = _GrantIndex(table, grants)
    known_prefixes = {""}
    if activity not in (*SETTINGS_ACTIVITIES, "see"):
        known_prefixes.update(grant.prefix for grant in grants)
    pending_prefixes = sorted(known_prefixes)
    prefixes_max = len(known_prefixes) + policy_prefixes_max
    while pending_prefixes:
        prefix = heappop(pending_prefixes)
        longer_prefixes = set[str]()
        query = _AccessQuery(index.select(prefix), bucket, key_id, prefix, longer_prefixes)
        permission = query.evaluate(activity)
        new_prefixes = longer_prefixes - known_prefixes
        if len(known_prefixes) + len(new_prefixes) > prefixes_max:
            yield attrs.evolve(query, longer_prefixes=None).evaluate(activity)
            continue
        for new_prefix in new_prefixes:
            heappush(pending_prefixes, new_prefix)
        known_prefixes |= new_prefixes
        yield permission


class _GrantIndex:
    """Spares each decision a search through all grants of a key."""

    def __init__(self, table: AccessTable, grants: Iterable[Right]) -> None:
        self._grants = defaultdict[str, list[Right]](list)
        samples = {}
        for grant in grants:
            self._grants[grant.prefix].append(grant)
            samples[grant.right] = grant
        self._lengths = {len(prefix) for prefix in self._grants}
        # Some decisions ask whether the key has a right for any prefix.
        self._base = reduce(
            AccessTable.with_grant, samples.values(), AccessTable(table.keys, table.first_key)
        )

    def select(self, prefix: str) -> AccessTable:
        """Return a table that decides on `prefix` as the whole one does."""
        heads = {prefix[:length] for length in self._lengths}
        grants = (grant for head in heads for grant in self._grants.get(head, ()))
        return reduce(AccessTable.with_grant, grants, self._base)


def find_allowing_statements(bucket: Bucket, key_id: str | None) -> dict[str, list[str]]:
    """Map the labels of a bucket policy's statements to the activities that each may allow."""
    query = _AccessQuery(AccessTable(), bucket, key_id, "", None)
    activities_by_label = defaultdict[str, list[str]](list)
    for name, activity in ACTIVITIES.items():
        labels = set[str]()
        for action in ACTIONS.keys() & activity.actions:
            operation, matcher = query.make_case(action, is_best=True)
            decision = decide(query.table, operation)
            # A public access block can disable the statements, and something else may then allow.
            if decision.is_by_bucket_policy:
                labels |= matcher.allowing_labels
        for label in labels:
            activities_by_label[label].append(name)
    return dict(activities_by_label)


def merge_prefixes(permissions: Iterable[PrefixPermission]) -> list[PrefixPermission]:
    """Sort permissions by prefix, and omit those that repeat the one of the enclosing prefix."""
    distinct_permissions: list[PrefixPermission] = []
    ancestors: list[PrefixPermission] = []
    for permission in sorted(permissions, key=lambda permission: permission.prefix):
        while ancestors and not permission.prefix.startswith(ancestors[-1].prefix):
            ancestors.pop()
        if not ancestors or _outcome_of(permission) != _outcome_of(ancestors[-1]):
            distinct_permissions.append(permission)
            ancestors.append(permission)
    return distinct_permissions


def _outcome_of(permission: PrefixPermission) -> PrefixPermission:
    return replace(permission, prefix="", reason="")


@attrs.frozen
class _AccessQuery:
    """What may a client do with the names that begin with `prefix`?"""

    table: AccessTable
    bucket: Bucket
    key_id: str | None
    prefix: str

    longer_prefixes: set[str] | None
    """Collects the prefixes to which the answer may not apply. With None, it applies to all."""

    def evaluate(self, activity: str) -> PrefixPermission:
        actions = ACTIVITIES[activity].actions
        is_about_files = not (_OBJECT_ACTIONS | UPLOAD_ACTIONS).isdisjoint(actions)
        owner_actions = self._list_actions_on_own_uploads() if is_about_files else frozenset()
        permissions = {
            action: self._evaluate_action(action, can_own_file=action in owner_actions)
            for action in actions
        }
        possible_actions = [action for action in actions if permissions[action].allowed != "no"]
        if not possible_actions:
            # Name a Deny only if there is one for each action.
            return min(permissions.values(), key=lambda permission: bool(permission.reason))
        unknowns = {unknown for action in actions for unknown in permissions[action].depends_on}
        if len({permission.allowed for permission in permissions.values()}) > 1:
            unknowns.add(SOME_SETTINGS if activity in SETTINGS_ACTIVITIES else SOME_ACTIONS)
        return replace(
            permissions[possible_actions[0]],
            allowed="conditional" if unknowns else "yes",
            depends_on=tuple(sorted(unknowns)),
            only_actions=tuple(possible_actions) if len(possible_actions) < len(actions) else (),
        )

    def make_case(
        self, action: str, *, is_best: bool
    ) -> tuple[AccessOperation, ExtremeCaseMatcher]:
        matcher = ExtremeCaseMatcher(action, is_best, self.longer_prefixes)
        operation = AccessOperation(
            key_id=self.key_id,
            action=action,
            bucket=self.bucket,
            key=self.prefix,
            now=0,  # The time is among the unknown condition keys, so it has no effect.
            is_key_free=is_best,
            matcher=matcher,
        )
        return operation, matcher

    def _evaluate_action(self, action: str, *, can_own_file: bool) -> PrefixPermission:
        best_operation, best_matcher = self.make_case(action, is_best=True)
        best_case = self._decide(best_operation, stored=_OWN_FILE if can_own_file else None)
        if not best_case.is_allowed:
            reason = best_case.reason if best_case.is_explicit_deny else ""
            return PrefixPermission(self.prefix, "no", (), reason)
        worst_operation, worst_matcher = self.make_case(action, is_best=False)
        worst_case = self._decide(worst_operation)
        if worst_case.is_allowed:
            return PrefixPermission(self.prefix, "yes", (), worst_case.reason)
        unknowns = best_matcher.unknowns | worst_matcher.unknowns
        is_for_any_file = self._decide(replace(best_operation, is_key_free=False)).is_allowed
        if not is_for_any_file or (can_own_file and not worst_case.is_explicit_deny):
            unknowns.add(FILE_OWNER)
        reason = worst_case.reason if worst_case.is_explicit_deny else best_case.reason
        return PrefixPermission(self.prefix, "conditional", tuple(sorted(unknowns)), reason)

    def _decide(
        self, operation: AccessOperation, stored: ObjectPermissions | None = None
    ) -> Decision:
        return decide(self.table, replace(operation, stored=stored))

    def _list_actions_on_own_uploads(self) -> frozenset[str]:
        """Return what the client gains if it may upload by the bucket's policy or ACL alone."""
        best_upload, _ = self.make_case("PutObject", is_best=True)
        worst_upload, _ = self.make_case("PutObject", is_best=False)
        if not all(decide(table, best_upload).is_allowed for table in (AccessTable(), self.table)):
            return frozenset()
        owner = owner_of_upload(self.table, worst_upload)
        if owner is None:
            return frozenset()
        return _OBJECT_ACTIONS if owner else UPLOAD_ACTIONS
