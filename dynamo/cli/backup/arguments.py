"""The directory and passphrase arguments common to all `dynamo backup` subcommands."""

import os
import re
import sys
from pathlib import Path

import click

from dynamo.cli.backup.engine.progress import warn
from dynamo.cli.backup.engine.prune import describe_missing_snapshots
from dynamo.cli.backup.engine.repository import NOT_UTF8_MESSAGE, BackupRepository
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure

PASSPHRASE_CHARS_MIN = 10
DISTINCT_CHARS_MIN = 5
_PASSPHRASE_ADVICE = (
    f"Use at least {PASSPHRASE_CHARS_MIN} varied characters, such as the output of "
    "`openssl rand -base64 24`."
)
PASSPHRASE_VARIABLE = "DYNAMO_BACKUP_PASSPHRASE"


def _read_folder(context: click.Context, parameter: click.Parameter, text: str) -> Path:
    """Refuse a URL. As a path, it would name a folder such as `s3:`."""
    if url := re.match("([A-Za-z][A-Za-z0-9+.-]*)://", text):
        raise Failure(
            t"A backup needs a directory, and {url[1]}:// addresses are not supported. To copy a "
            t"bucket to S3, use `dynamo mirror`. To keep a backup there, copy its directory with a "
            t"tool such as rclone.",
            EXIT_USAGE,
        )
    return Path(text)


with_folder = click.argument(
    "path", type=click.Path(file_okay=False), callback=_read_folder, metavar="DIR"
)


def read_passphrase(is_new: bool) -> str:
    """Read the passphrase, and warn if it is weak.

    Only the prompt for a new backup rejects a weak one. A scheduled job must still get its backup.
    """
    passphrase = os.environ.get(PASSPHRASE_VARIABLE, "").rstrip("\r\n") or _prompt_passphrase(
        is_new
    )
    if _is_weak(passphrase):
        warn(
            t"This passphrase is weak. {_PASSPHRASE_ADVICE} To change it, start a backup in a new "
            t"directory."
        )
    return passphrase


def _prompt_passphrase(is_new: bool) -> str:
    if not sys.stdin.isatty():
        raise Failure(t"A backup needs a passphrase. Set {PASSPHRASE_VARIABLE}.", EXIT_USAGE)
    prompt = "Passphrase for the new backup" if is_new else "Passphrase"
    try:
        passphrase: str = click.prompt(
            prompt, hide_input=True, confirmation_prompt=is_new, err=True
        )
    except UnicodeDecodeError:
        raise Failure(NOT_UTF8_MESSAGE, EXIT_USAGE) from None
    if is_new and _is_weak(passphrase):
        raise Failure(
            t"This passphrase is too weak. It protects all files and access keys, and cannot be "
            t"changed. {_PASSPHRASE_ADVICE}",
            EXIT_USAGE,
        )
    return passphrase


def _is_weak(passphrase: str) -> bool:
    return len(passphrase) < PASSPHRASE_CHARS_MIN or len(set(passphrase)) < DISTINCT_CHARS_MIN


def require_snapshots(repo: BackupRepository) -> list[int]:
    """Return the times of all snapshots, and warn of missing ones. Fail if there is none."""
    snapshot_times = repo.list_snapshots()
    if missing_times := repo.list_missing_snapshots():
        if not snapshot_times:
            raise Failure(
                t"{describe_missing_snapshots(repo, missing_times)} None is left.", EXIT_NOT_FOUND
            )
        warn(describe_missing_snapshots(repo, missing_times))
    if snapshot_times:
        return snapshot_times
    raise Failure(
        t"{repo.path} has no snapshot, because no `dynamo backup make` has finished.",
        EXIT_NOT_FOUND,
    )
