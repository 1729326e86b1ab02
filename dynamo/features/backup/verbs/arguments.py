"""The folder and the passphrase, which all subcommands of `dynamo backup` take."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from dynamo.client.failure import NOT_THERE, WRONG_USE, Failure
from dynamo.features.backup.verbs.folder import (
    BackupFolder,
)

PASSPHRASE_VARIABLE = "DYNAMO_BACKUP_PASSPHRASE"

with_folder = click.argument(
    "path", type=click.Path(file_okay=False, path_type=Path), metavar="DIR"
)


def ask_passphrase(is_new: bool) -> str:
    if passphrase := os.environ.get(PASSPHRASE_VARIABLE, "").rstrip("\r\n"):
        return passphrase
    if not sys.stdin.isatty():
        raise Failure(f"A backup needs a passphrase. Put it into {PASSPHRASE_VARIABLE}.", WRONG_USE)
    question = "Passphrase for the new backup" if is_new else "Passphrase"
    return str(click.prompt(question, hide_input=True, confirmation_prompt=is_new, err=True))


def require_snapshots(folder: BackupFolder) -> list[int]:
    if times := folder.list_states():
        return times
    raise Failure(
        f"{folder.path} has no state, because no `dynamo backup make` has come to its end.",
        NOT_THERE,
    )
