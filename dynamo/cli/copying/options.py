"""The options that `cp`, `mv` and `rm` share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from dynamo.cli.copying.concurrency import JOBS, JOBS_MAX, LARGE_FILES_MAX

_with_exclude = click.option(
    "--exclude",
    "patterns",
    multiple=True,
    metavar="PATTERN",
    help="Leave out matching files and folders, such as '*.tmp'. Can be repeated.",
)
_with_dry_run = click.option("--dry-run", is_flag=True, help="List the files, and change nothing.")
_with_jobs = click.option(
    "--jobs",
    type=click.IntRange(1, JOBS_MAX),
    default=JOBS,
    metavar="N",
    help=f"The most files in flight, by default {JOBS}. At most {LARGE_FILES_MAX} are large.",
)

with_no_clobber = click.option(
    "--no-clobber", is_flag=True, help="Skip the files whose target exists."
)


def with_folder_options(subcommand: Callable[..., Any]) -> Callable[..., Any]:
    """Add --exclude, --dry-run and --jobs to a subcommand."""
    return _with_exclude(_with_dry_run(_with_jobs(subcommand)))
