"""Finds the key that an entry means if no key has its ID, but `dynamo key make` gave that name."""

import attrs

from dynamo.cli.apply.rules.declaration import Entry
from dynamo.cli.apply.rules.state import State
from dynamo.cli.apply.rules.steps import Note, Plan
from dynamo.text.phrases import render_names


def resolve_key(plan: Plan, key: Entry, state: State) -> Entry | None:
    """Return the entry under the ID of its key, or None if it is ambiguous."""
    key_ids = state.named_keys.get(key.name, [])
    if not key_ids:
        return key
    if len(key_ids) > 1:
        message = f"Several keys have the name {key.name}: {render_names(key_ids)}. Write one ID."
        plan.blockers.append(Note(key.source.line, message))
        return None
    if key.is_revoked:
        message = (
            f"The key named {key.name} has the ID {key_ids[0]}, which its clients use. Write that "
            "ID here, or a later run will revoke the next key of that name too."
        )
        plan.warnings.append(Note(key.source.line, message))
    return attrs.evolve(key, name=key_ids[0])
