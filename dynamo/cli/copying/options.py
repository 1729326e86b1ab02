"""The options that `cp`, `mv` and `rm` share."""

from collections.abc import Callable
from typing import Any, NamedTuple

import click

from dynamo.cli.copying.concurrency import JOBS, JOBS_MAX, LARGE_FILES_MAX


class JobOptions(NamedTuple):
    """The options of `cp`, of which `mv` and `rm` have some."""

    recursive: bool
    patterns: tuple[str, ...]
    dry_run: bool
    jobs: int
    yes: bool
    no_clobber: bool = False
    skip_unchanged: bool = False
    version: str | None = None
    part_size: int | None = None
    content_type: str | None = None
    cache_control: str | None = None

    @property
    def may_skip(self) -> bool:
        return self.skip_unchanged or self.no_clobber

    @property
    def headers(self) -> dict[str, str]:
        headers = {"content-type": self.content_type, "cache-control": self.cache_control}
        return {name: value for name, value in headers.items() if value}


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
