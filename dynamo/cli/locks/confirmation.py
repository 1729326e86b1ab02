"""Asks before a command selects COMPLIANCE mode, and names the period."""

from collections.abc import Mapping
from typing import Any

import click

from dynamo.cli.support.session import confirm
from dynamo.client.paths import StoredPath
from dynamo.features.object_lock.periods import format_default_retention, format_end, format_period
from dynamo.text.phrases import escape_control_chars

Json = Mapping[str, Any]

with_mode_option = click.option(
    "--mode",
    type=click.Choice(["GOVERNANCE", "COMPLIANCE"], case_sensitive=False),
    help="Bucket owners can bypass governance mode. Nobody can undo compliance mode.",
)


def confirm_default_retention(
    bucket: str, old: Json | None, new: Json | None, *, yes: bool
) -> None:
    """Raise unless the user agrees, if a bucket gets a new default in COMPLIANCE mode."""
    is_changed = format_default_retention(old) != format_default_retention(new)
    if is_changed and new is not None and new["mode"] == "COMPLIANCE":
        confirm(t"{describe_compliance_default(bucket, new)} Continue?", yes)


def confirm_retention(file: StoredPath, retention: Json, now: float, *, yes: bool) -> None:
    """Raise unless the user agrees, if a version gets a retention in COMPLIANCE mode."""
    if retention["mode"] == "COMPLIANCE":
        period = f"until {format_end(retention['until'], now)}"
        confirm(t"{describe_compliance(f'this version of {file}', period)} Continue?", yes)


def describe_compliance_default(bucket: str, default: Json) -> str:
    subject = f"a new version in bucket {escape_control_chars(bucket)}"
    return describe_compliance(subject, f"for {format_period(default)}")


def describe_compliance(subject: str, period: str) -> str:
    return (
        f"COMPLIANCE mode cannot be undone. Nobody, not even the admin, can delete {subject} "
        f"{period}, or shorten that period."
    )
