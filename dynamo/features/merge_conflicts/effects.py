"""Describes what an operator's consent to a merge replaces, before anything is stored."""

from collections.abc import Iterator

from dynamo.features.access.rules.entries import key_id_of, parse_grant_entry_name
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import FIRST_KEY_ENTRY, FORMER_ADMIN, TRUST_PREFIX
from dynamo.kernel.model.formats.settings import SETTINGS, label_of
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merging.merged_settings import (
    list_differing,
    list_lasting_settings,
    read_settings,
)
from dynamo.kernel.model.merging.store_contents import list_collisions
from dynamo.kernel.model.merging.table_merge import Merge, TableMergePlan
from dynamo.text.phrases import format_names


def list_effects(merge: Merge, plan: TableMergePlan, kept: str, other: str) -> Iterator[str]:
    """Yield a sentence for each change. `kept` and `other` name the two stores."""
    for kind, name in list_collisions(merge.established.states, merge.interim.states):
        if kind == "bucket":
            buckets = (merge.established.states[name], merge.interim.states[name])
            yield f"Bucket {name!r}: {' '.join(_describe_bucket(*buckets, kept, other))}"
        elif kind != "credential":
            yield f"The {kind} {name!r} of {other} is replaced by that of {kept}, even if revoked."
    yield (
        "Tokens and `access` in a node's configuration stay in force on that node. Give the nodes "
        f"of {other} the cluster.admin_token and the other shared settings of {kept}."
    )
    bucket_names = {
        bucket_id: state.name
        for state in merge.interim.states.values()
        if not state.is_system_entry
        for bucket_id in state.stored_buckets()
    }
    for entry in plan.entries:
        grant = parse_grant_entry_name(entry.name)
        if entry.name.startswith(FORMER_ADMIN):
            yield f"The admin token of {other} stops working."
        elif entry.name == FIRST_KEY_ENTRY:
            yield f"The first key of {other} no longer owns the buckets that have no owner."
        elif entry.name.startswith(TRUST_PREFIX):
            yield f"The trust rule {entry.name.removeprefix(TRUST_PREFIX)!r} of {other} is removed."
        elif key_id := key_id_of(entry.name):
            yield f"The access key {key_id!r} of {other} is revoked, because it has a policy."
        elif grant is not None and entry.deleted:
            scope = repr(bucket_names.get(grant.bucket_id)) if grant.bucket_id else "all buckets"
            yield f"The key {grant.key_id!r} of {other} loses its {grant.right} grant for {scope}."


def _describe_bucket(bucket: Bucket, replaced: Bucket, kept: str, other: str) -> Iterator[str]:
    if bucket.deleted:
        yield (
            f"{kept} has deleted it. It exists again, with the files and settings of {other}."
            if replaced.exists
            else "both have deleted it."
        )
        return
    if replaced.deleted:
        yield (
            f"{other} has deleted it, but those files may reappear, and replace the files of "
            f"{kept} that have the same names."
        )
        return
    yield "the files of both mix. Of two with the same name, the later write may replace the other."
    yield (
        f"A file that was deleted on {other} may likewise erase that of {kept}, although no "
        "listing shows it. Back up the bucket first."
    )
    settings = read_settings(bucket.properties)
    old_settings = read_settings(replaced.properties)
    if names := list_differing(settings, old_settings):
        labels = ", ".join(map(label_of, names))
        yield f"These settings differ, and those of {kept} stay: {labels}."
    kept_settings = [SETTINGS[name] for name in names if name in SETTINGS and name in settings]
    if risks := [setting.risk for setting in kept_settings if setting.risk]:
        yield f"The files of {other} can then {format_names(risks)}."
    lasting_settings = list_lasting_settings(settings, old_settings)
    if LOCK in lasting_settings:
        yield "Its locks hold, so object lock and versioning stay on, without a default retention."
    elif VERSIONING in lasting_settings:
        yield "Its old versions stay, and versioning is suspended."
