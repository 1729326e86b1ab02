"""What a store's bucket table reveals: whether anybody has configured it, and what collides."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.deliveries import CHECKPOINT_PREFIX
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    ADMIN,
    BOOTSTRAP_PREFIX,
    FIRST_KEY_ENTRY,
    ISSUER_PREFIX,
    PERMISSION_PREFIX,
    REMOTE_PREFIX,
    RESTRICTED_KEY,
    SEALING,
    TRUST_PREFIX,
    WEBHOOK_PREFIX,
    holder_of_permission,
    permissions_prefix,
)
from dynamo.kernel.model.merging.merged_settings import is_configured, read_settings
from dynamo.text.phrases import format_names

States = Mapping[str, Bucket]
"""A bucket table by name, without the states of generation 0."""

CollisionKind = Literal["bucket", "access key", "remote", "webhook", "issuer", "credential"]

ALL_BUCKETS_PREFIX = permissions_prefix(b"")

_KINDS: Mapping[str, CollisionKind] = {
    ACCESS_KEY_PREFIX: "access key",
    REMOTE_PREFIX: "remote",
    WEBHOOK_PREFIX: "webhook",
    ISSUER_PREFIX: "issuer",
}

_AUTOMATIC_PREFIXES = (ADMIN, BOOTSTRAP_PREFIX, CHECKPOINT_PREFIX, FIRST_KEY_ENTRY, SEALING)
"""The entries that nodes write by themselves. Any entry of an unknown kind is configuration."""


class Collision(NamedTuple):
    """A name that both stores have used, or a credential that would reach the files of both."""

    kind: CollisionKind
    name: str


def has_configuration(states: States, other_states: States) -> bool:
    """Return True if a store has more than plain buckets, and the credentials of a first start."""
    automatic_names = _list_automatic_credentials(states)
    for name, state in states.items():
        if not state.is_system_entry:
            is_automatic = state.exists and state.generation == 1 and not is_configured(state)
        elif name.startswith(ACCESS_KEY_PREFIX) and state.deleted:
            # Nodes that race for the first key leave these.
            is_automatic = name not in other_states
        else:
            is_automatic = name.startswith(_AUTOMATIC_PREFIXES) or (
                state.exists and name in automatic_names
            )
        if not is_automatic:
            return True
    return False


def list_collisions(first: States, second: States) -> list[Collision]:
    """Return what a merge would mix up. Deleted buckets and revoked keys count."""
    collisions = set()
    for name in first.keys() & second.keys():
        if not first[name].is_system_entry:
            collisions.add(Collision("bucket", name))
        for prefix, kind in _KINDS.items():
            if name.startswith(prefix):
                collisions.add(Collision(kind, name.removeprefix(prefix)))
    for states, other_states in ((first, second), (second, first)):
        credentials = _list_gaining_credentials(states, other_states)
        collisions.update(Collision("credential", credential) for credential in credentials)
    return sorted(collisions)


def describe_collisions(collisions: Sequence[Collision]) -> str:
    """Return a few sentences that name the collisions."""
    names: dict[str, list[str]] = {}
    for kind, name in collisions:
        names.setdefault(kind, []).append(name if kind == "credential" else repr(name))
    credentials = names.pop("credential", [])
    groups = [
        f"the {kind}{'s' if len(names[kind]) > 1 else ''} {format_names(names[kind])}"
        for kind in names
    ]
    sentences = [f"Both have used {', and '.join(groups)}."] if groups else []
    if credentials:
        sentences.append(f"A merge would let {format_names(credentials)} reach the other's files.")
    return " ".join(sentences) or "They share no name, but both may have files or settings."


def list_stored_buckets(states: States) -> list[Bucket]:
    """Return the existing buckets, and the deleted ones that are retained."""
    buckets = (state for state in states.values() if not state.is_system_entry)
    return [stored for bucket in buckets for stored in bucket.stored_buckets().values()]


def has_policy(state: Bucket) -> bool:
    """Return True for a valid key or trust rule that may reach any bucket without a grant."""
    is_key = state.name.startswith(ACCESS_KEY_PREFIX)
    has_key_policy = is_key and state.properties.entry.startswith(RESTRICTED_KEY)
    return state.exists and (has_key_policy or state.name.startswith(TRUST_PREFIX))


def list_dropped(state: Bucket, merged: Bucket) -> Iterator[str]:
    """Name what an operator had set in an existing state, and a merge has not kept."""
    if not state.is_system_entry:
        lost = read_settings(state.properties).items() - read_settings(merged.properties).items()
        yield from (f"{setting} of the bucket {state.name!r}" for setting, _ in lost)
    elif merged.deleted or merged.properties.entry != state.properties.entry:
        for prefix, kind in (*_KINDS.items(), (TRUST_PREFIX, "trust rule")):
            if state.name.startswith(prefix):
                yield f"the {kind} {state.name.removeprefix(prefix)!r}"
        if state.name.startswith(PERMISSION_PREFIX):
            yield f"the grant {state.name.removeprefix(PERMISSION_PREFIX).partition('/')[2]!r}"


def _list_automatic_credentials(states: States) -> set[str]:
    names = {ACCESS_KEY_PREFIX + read_first_key(states)}
    for name in states:
        if name.startswith(BOOTSTRAP_PREFIX):
            key_id = name.removeprefix(BOOTSTRAP_PREFIX)
            names.add(ACCESS_KEY_PREFIX + key_id)
            names.add(f"{ALL_BUCKETS_PREFIX}{key_id.replace('/', ',')}/owner/")
    return names


def _list_gaining_credentials(states: States, other_states: States) -> Iterator[str]:
    """Describe the credentials in `states` that would reach the other store's files."""
    buckets = list_stored_buckets(other_states)
    token = read_entry(states, ADMIN)
    other_token = read_entry(other_states, ADMIN)
    if token and token != other_token and (buckets or other_token):
        yield "the admin token"
    if not buckets:
        return
    key_names = {
        holder_of_permission(name)
        for name, state in states.items()
        if state.exists and name.startswith(ALL_BUCKETS_PREFIX)
    }
    if not all(bucket.properties.owner for bucket in buckets):
        key_names.add(ACCESS_KEY_PREFIX + read_first_key(states))
    rules = "".join(b.properties.document(name) for b in buckets for name in ("policy", "acl"))
    for name, state in states.items():
        if name.startswith(TRUST_PREFIX) and state.exists:
            yield "the users of single sign-on"
        elif name.startswith(ACCESS_KEY_PREFIX) and state.exists and name not in other_states:
            key_id = name.removeprefix(ACCESS_KEY_PREFIX)
            if name in key_names or has_policy(state) or is_named_by(key_id, rules):
                yield f"the access key {key_id!r}"


def is_named_by(key_id: str, rules: str) -> bool:
    """Return True if policies or ACLs may apply to a key. In their JSON, its id ends a string."""
    return f'"{key_id}"' in rules or f'/{key_id}"' in rules or "AuthenticatedUsers" in rules


def read_first_key(states: States) -> str:
    return read_entry(states, FIRST_KEY_ENTRY).decode("ascii", "replace")


def read_entry(states: States, name: str) -> bytes:
    state = states.get(name)
    return state.properties.entry if state is not None and state.exists else b""
