"""What observers and the owners of buckets may see of an entry.

The node that has received a search applies these rules, so they hold whatever its members return.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.rules import files_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.text.redaction import HIDDEN, redact_link
from dynamo.text.setting_changes import SettingChange

_PURGE = "POST /v1/deleted-buckets/<bucket>/purge"


def first_number_of(bucket: Bucket) -> int:
    """Return the sequence number of a bucket's creation. `created_ms` may be backdated."""
    return wall_ms_of(bucket.made) * 1000


def show_to_owner(entry: AuditEntry, name: str, owned: Mapping[str, Bucket]) -> AuditEntry | None:
    """Return an entry as the owner of the bucket `name` sees it, or None if it is about another.

    `owned` has the client's buckets. Of a move, an end in any other bucket is hidden.
    """

    def is_owned(file: str) -> bool:
        bucket = owned.get(bucket_of(file))
        return bucket is not None and _is_in_lifetime(entry, bucket)

    if not any(bucket_of(file) == name and is_owned(file) for file in files_of(entry)):
        return None
    if not is_owned(entry.file):
        return replace(entry, file=HIDDEN)
    return entry if all(map(is_owned, files_of(entry))) else replace(entry, target=HIDDEN)


def bucket_of(file: str) -> str:
    return file.partition("/")[0]


def _is_in_lifetime(entry: AuditEntry, bucket: Bucket) -> bool:
    """Return False if an entry may be about an earlier bucket of the same name."""
    start_ms = entry.number / 1000 - (entry.seconds or 0) * 1000
    is_earlier = entry.number < first_number_of(bucket) or start_ms < wall_ms_of(bucket.since)
    return not is_earlier and entry.action != _PURGE


def show_to_observer(entry: AuditEntry) -> AuditEntry:
    """Hide the signatures of links, and the conditions of policies.

    A condition on `aws:Referer`, for example, acts as a password.
    """
    file, target, version = map(redact_link, (entry.file, entry.target, entry.version))
    entry = replace(entry, file=file, target=target, version=version)
    changes = tuple(
        SettingChange(change.setting, _hide_conditions(change.old), _hide_conditions(change.new))
        for change in entry.changes
    )
    return entry if changes == entry.changes else replace(entry, changes=changes, warnings=())


def _hide_conditions(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            name: HIDDEN if name.lower() == "condition" else _hide_conditions(item)
            for name, item in value.items()
        }
    if isinstance(value, list):
        return list(map(_hide_conditions, value))
    # A large or malformed policy is recorded as text.
    return HIDDEN if isinstance(value, str) and '"condition' in value.lower() else value
