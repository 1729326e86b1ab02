"""Finds the lifecycle rules that delete old versions sooner than a retention period promises.

`old_versions` is one rule among others, and the earliest expiry wins.
"""

from typing import NamedTuple

from dynamo.api.settings import Settings


class EarlierExpiry(NamedTuple):
    rule_id: str
    is_bucket_wide: bool

    def describe(self) -> str:
        files = "" if self.is_bucket_wide else " of some files"
        return f"The lifecycle rule {self.rule_id!r} deletes old versions{files} sooner."


def list_earlier_expiries(settings: Settings, days: int | None) -> list[EarlierExpiry]:
    """Check the `other_rules` of a bucket's settings. Without `days`, versions are kept."""
    expiries = []
    for rule in (settings.lifecycle or {}).get("Rules", ()):
        action = rule.get("NoncurrentVersionExpiration")
        if (
            not action
            or rule["Status"] != "Enabled"
            or rule["ID"] not in (settings.other_rules or ())
        ):
            continue
        if days is None or action.get("NoncurrentDays", 1) < days:
            conditions = (rule.get("Prefix"), *rule.get("Filter", {}).values())
            expiries.append(EarlierExpiry(rule["ID"], not any(conditions)))
    return expiries
