"""Refuses invalid settings, whichever API they come from."""

from collections.abc import Mapping

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.bucket_policy import check_new_dates
from dynamo.features.access.rules.bucket_rules import (
    POLICY,
    parse_new_policy,
    rules_from_properties,
)
from dynamo.features.object_lock.periods import DAYS_MAX, YEARS_MAX
from dynamo.features.object_lock.rules import (
    default_retention,
)
from dynamo.features.s3.errors import InvalidSetting
from dynamo.features.website.rules import (
    WEBSITE,
    check_site,
    decode_site,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.settings import SETTINGS
from dynamo.kernel.model.formats.versions import (
    LOCK,
    VERSIONING,
    supports_object_lock,
)
from dynamo.rest.bucket_properties import overlay_documents
from dynamo.text.bucket_kinds import advise_conversion, advise_versioning


def check_documents(name: str, old: BucketProperties, documents: Mapping[str, str]) -> None:
    """Raise `CallersFault` if a request may not write these configuration entries.

    Other entries are not checked, so that one of them cannot block every change.
    """
    if undeclared_names := sorted(documents.keys() - SETTINGS.keys()):
        raise LookupError(f"Declare {undeclared_names} in dynamo.kernel.model.formats.settings.")
    new = overlay_documents(old, documents)
    if VERSIONING in documents:
        _check_versioning(name, new)
    if LOCK in documents:
        _check_lock(name, old, new)
    if POLICY in documents and (text := new.document(POLICY)):
        policy = parse_new_policy(text, name)
        if text != old.document(POLICY):
            check_new_dates(policy)
        if policy.is_public and rules_from_properties(name, new).block.block_public_policy:
            raise AccessDenied(
                "access_denied", "The bucket's public access block forbids public policies."
            )
    if WEBSITE in documents and (site := decode_site(new.document(WEBSITE))):
        check_site(site)


def _check_versioning(name: str, new: BucketProperties) -> None:
    if new.document(VERSIONING) != "Enabled":  # In `versioning_of`, a lock hides a suspension.
        if supports_object_lock(new):
            raise _state_error(
                "Versioning cannot be suspended, because the bucket has object lock."
            )
    elif new.conflicts != "latest":
        reason = "Versioning requires last-write-wins, but this bucket keeps siblings."
        raise _state_error(f"{reason} {advise_conversion(name)}")


def _check_lock(name: str, old: BucketProperties, new: BucketProperties) -> None:
    if not supports_object_lock(new):
        raise _state_error(
            "Object lock cannot be disabled. Only its default retention can be removed."
        )
    if (retention := default_retention(new)) is not None:
        count_max = DAYS_MAX if retention.unit == "Days" else YEARS_MAX
        if not 0 < retention.count <= count_max:
            raise InvalidSetting(
                f"The default retention lasts 1 to {DAYS_MAX} days or 1 to {YEARS_MAX} years.",
                "InvalidRetentionPeriod",
            )
    if new.document(VERSIONING) != "Enabled" and not supports_object_lock(old):
        raise _state_error(
            f"Object lock needs versioning. {advise_versioning(name, new.conflicts)}"
        )


def _state_error(detail: str) -> InvalidSetting:
    return InvalidSetting(detail, "InvalidBucketState", 409)
