"""Asks before copies are lost to a bucket whose creation date has moved.

AWS moves that date when a bucket's policy or lifecycle rules are edited, so outside MinIO it does
not prove that the bucket is a new one.
"""

import sys

import click

from dynamo.cli.migrate.engine.bucket_sync import BucketSync
from dynamo.client.failure import Failure
from dynamo.features.migration.rules.state import ABANDON_ADVICE, is_likely_same_bucket
from dynamo.text.phrases import escape_control_chars


def confirm_moved_date(sync: BucketSync, *, yes: bool) -> None:
    """Raise `Failure` unless the planned bucket may follow its source."""
    planned = sync.planned
    if planned.outdated:
        message = (
            "Its creation date in the source has changed. Either a setting was edited there, or "
            "the bucket was deleted and created again. Following it removes or replaces "
            f"{planned.outdated:,} of the {planned.outdated + planned.kept:,} copies here."
        )
        if sync.context.is_dry_run:
            sync.report.warn(message)
        elif yes and is_likely_same_bucket(planned.kept, planned.outdated):
            sync.report.warn(f"{message} Confirmed by --yes.")
        elif yes or not _confirm(f"{sync.name}: {message} Continue?"):
            raise Failure(
                t"{message:lines} No file was changed. To confirm that, run the command on a "
                t"terminal without --yes. To keep the copies instead: {ABANDON_ADVICE}"
            )
    if not sync.context.is_dry_run:
        sync.record_creation_date()


def _confirm(prompt: str) -> bool:
    return sys.stdin.isatty() and click.confirm(escape_control_chars(prompt), err=True)
