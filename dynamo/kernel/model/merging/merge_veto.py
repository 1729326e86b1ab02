"""Finds the harm that a merge would do to the store that yields.

To an emptied node, the other half of its cluster and a forgotten machine of a trial look alike, so
the grounds for a merge cannot protect its files. `list_harms` therefore plans the merge, and
compares the yielding store's table with the result. It cannot read policies or lifecycle rules, and
does not know the names of the files. So any rule that is new to a bucket counts, whatever its
prefix.
"""

from collections import defaultdict
from collections.abc import Iterator, Set
from typing import NamedTuple

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    ADMIN,
    ISSUER_PREFIX,
    TRUST_PREFIX,
    bucket_id_of_permission,
    holder_of_permission,
    permissions_prefix,
)
from dynamo.kernel.model.formats.settings import SETTINGS, label_of
from dynamo.kernel.model.merging.merged_settings import has_new_allow, read_settings
from dynamo.kernel.model.merging.store_contents import (
    States,
    has_policy,
    is_named_by,
    list_stored_buckets,
    read_entry,
    read_first_key,
)
from dynamo.kernel.model.merging.table_merge import Merge, preview_table

_SHARING = ("public", "website", "acl")
"""The settings that let clients without a grant read or delete files, apart from the policy."""

_ACTING = ("lifecycle", "replication")
"""The settings that delete files, or copy them to another store."""


class NodeAccess(msgspec.Struct, frozen=True):
    """What a node's configuration allows, beyond the table of its store."""

    requires_keys: bool = False

    admin_digest: bytes | None = None
    """The digest of its `cluster.admin_token`, b"" if it has none, or None if that is unknown."""


class _Permission(NamedTuple):
    """What a key, or the users of a trust rule, may do in a bucket."""

    holder: str
    """The name of its entry."""

    right: str
    """That of a grant, or "policy" for whatever a policy, an ACL or a trust rule allows."""

    prefix: str = ""

    def includes(self, other: _Permission) -> bool:
        has_right = self.right in (other.right, "owner")
        return self.holder == other.holder and has_right and other.prefix.startswith(self.prefix)


class _Permissions:
    """The permissions in a table."""

    def __init__(self, states: States) -> None:
        self._first_key = read_first_key(states)
        live = [state for state in states.values() if state.exists]
        self._keys = {state.name for state in live if state.name.startswith(ACCESS_KEY_PREFIX)}
        self._by_policy = {_Permission(state.name, "policy") for state in live if has_policy(state)}
        self._grants: dict[bytes, set[_Permission]] = defaultdict(set)
        for name in (state.name for state in live):
            if (bucket_id := bucket_id_of_permission(name)) is not None:
                scope = name.removeprefix(permissions_prefix(bucket_id)).split("/", 2)[1:]
                self._grants[bucket_id].add(_Permission(holder_of_permission(name), *scope or [""]))

    def in_bucket(self, bucket: Bucket) -> set[_Permission]:
        owner = ACCESS_KEY_PREFIX + (bucket.properties.owner or self._first_key)
        grants = {_Permission(owner, "owner"), *self._grants[b""], *self._grants[bucket.bucket_id]}
        if rules := bucket.properties.document("policy") + bucket.properties.document("acl"):
            keys = (k for k in self._keys if is_named_by(k.removeprefix(ACCESS_KEY_PREFIX), rules))
            grants |= {_Permission(key, "policy") for key in keys}
        return {grant for grant in grants if grant.holder in self._keys} | self._by_policy


def list_harms(
    merge: Merge, own: NodeAccess, other: NodeAccess, different_keys: Set[str] = frozenset()
) -> list[str]:
    """Return how a merge would expose or expire the interim files, or take a grant from that store.

    `own` is the configuration of the interim side. `different_keys` has the entry names of the keys
    that both stores have with different secrets or limits. Each result completes "A merge would".
    """
    before = merge.interim.states
    used_ids = merge.interim.used_ids
    buckets = list_stored_buckets(before)
    used = {b.bucket_id for b in buckets if used_ids is None or b.bucket_id in used_ids}
    if not used:
        return []
    after = preview_table(merge)
    pairs = [(old, _find_successor(old, before[old.name], after[old.name])) for old in buckets]
    harms: set[str] = set()
    for old, new in pairs:
        if old.bucket_id in used:
            harms.update(_compare_settings(old, new, requires_keys=own.requires_keys))
    if own.requires_keys:  # Otherwise anybody may do anything already.
        harms.update(_compare_nodes(before, after, own, other))
        harms.update(_compare_permissions(before, after, pairs, used, different_keys))
    return sorted(harms)


def _find_successor(bucket: Bucket, state: Bucket, merged: Bucket) -> Bucket:
    """Return the merged bucket that has the files of `bucket`, which is a generation of `state`."""
    return merged if bucket is state else merged.stored_buckets().get(bucket.bucket_id, bucket)


def _compare_settings(old: Bucket, new: Bucket, *, requires_keys: bool) -> Iterator[str]:
    old_settings = read_settings(old.properties)
    for name, value in read_settings(new.properties).items() - old_settings.items():
        is_sharing = name in _SHARING or (
            name == "policy" and has_new_allow(old.properties.document(name), str(value))
        )
        if name in _ACTING or name not in SETTINGS or (is_sharing and requires_keys):
            yield f"give {old.name!r} the other's {label_of(name)} setting"


def _compare_nodes(
    before: States, after: States, own: NodeAccess, other: NodeAccess
) -> Iterator[str]:
    if not other.requires_keys:
        yield "serve its files through a node with open access"
    old_tokens = {read_entry(before, ADMIN), own.admin_digest}
    new_tokens = {read_entry(after, ADMIN), own.admin_digest}
    if own.admin_digest is not None:
        new_tokens.add(other.admin_digest)
    if any(old_tokens ^ new_tokens):
        yield "change which admin tokens are valid"


def _compare_permissions(
    before: States,
    after: States,
    pairs: list[tuple[Bucket, Bucket]],
    used: Set[bytes],
    different_keys: Set[str],
) -> Iterator[str]:
    for name, state in before.items():
        is_replaced = name in different_keys or (
            name.startswith((TRUST_PREFIX, ISSUER_PREFIX))
            and read_entry(before, name) != read_entry(after, name)
        )
        if state.exists and is_replaced:
            yield f"replace {_describe_holder(name)}"
    old_table = _Permissions(before)
    new_table = _Permissions(after)
    for old, new in pairs:
        old_permissions = old_table.in_bucket(old)
        new_permissions = new_table.in_bucket(new)
        for holder in _list_gaining(new_permissions, old_permissions):
            yield f"take {old.name!r} from {_describe_holder(holder)}"
        for holder in _list_gaining(old_permissions, new_permissions):
            if old.bucket_id in used:
                yield f"open {old.name!r} to {_describe_holder(holder)}"


def _list_gaining(old: Set[_Permission], new: Set[_Permission]) -> set[str]:
    return {added.holder for added in new - old if not any(had.includes(added) for had in old)}


def _describe_holder(name: str) -> str:
    if name.startswith(ACCESS_KEY_PREFIX):
        return f"the access key {name.removeprefix(ACCESS_KEY_PREFIX)!r}"
    return "a rule of single sign-on"
