"""Deletes one version, delete marker or sibling for good."""

import json
import shlex
from functools import partial

import click

from dynamo.cli.copying.options import JobOptions
from dynamo.cli.path_lookup import inspect_file
from dynamo.cli.support.path_arguments import Probe
from dynamo.cli.support.session import Session, confirm, warn
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.versions import (
    delete_version,
    is_sibling_id,
    list_file_versions,
    list_sibling_ids,
)
from dynamo.text.phrases import escape_control_chars


def remove_version(
    session: Session, file: StoredPath, options: JobOptions, bypass_governance: bool
) -> None:
    version = options.version or ""
    client = session.client()
    noun = "sibling" if is_sibling_id(version) else "version"
    label = f"{noun} {escape_control_chars(version)} of {file}"
    lookup = Probe(partial(_has_version, version), client, file)
    if lookup.refusal and options.dry_run:
        raise lookup.refusal
    if lookup.refusal:
        warn(t"Your key may not list {noun}s, so it is unknown whether {label} exists.")
    elif not lookup.result:
        raise Failure(
            t"There is no {label}. `dynamo versions {shlex.quote(str(file))}` lists the ids.",
            EXIT_NOT_FOUND,
        )
    if version == "null" and _has_siblings(client, file, options.yes):
        warn(
            t"This deletes all siblings of {file}. To delete one, use its id from the column "
            t"SIBLING of `dynamo versions`."
        )
        label += " with all its siblings"
    if options.dry_run:
        print_message(t"Would delete {label}. Nothing was changed.")
    else:
        confirm(t"Delete {label} for good?", options.yes)
        if is_sibling_id(version):
            _remove_sibling(client, file, version)
        else:
            delete_version(client, file, version, bypass_governance=bypass_governance)
    if session.as_json:
        click.echo(json.dumps({**file._asdict(), "version": version, "outcome": "deleted"}))


def _remove_sibling(client: NodeClient, file: StoredPath, sibling_id: str) -> None:
    old_ids = Probe(list_sibling_ids, client, file).result or []
    name = shlex.quote(str(file))
    try:
        delete_version(client, file, sibling_id, bypass_governance=False)
    except Failure as failure:
        if failure.code != "bad_parameter":
            raise
        raise Failure(
            t"Nothing was deleted. A sibling's id needs a bucket without versioning. "
            t"`dynamo cp --version ID {name} {name}` keeps just one sibling.",
            code=failure.code,
            document=failure.document,
        ) from None
    if len(old_ids) > 2 and set(list_sibling_ids(client, file)) - set(old_ids):
        print_message(t"Other siblings have new ids. `dynamo versions {name}` lists them.")


def _has_siblings(client: NodeClient, file: StoredPath, yes: bool) -> bool:
    """With `yes`, only warn if that cannot be found out."""
    try:
        state = Probe(inspect_file, client, file).result
    except Failure as failure:
        if failure.code != "quorum_not_met" or not yes:
            raise
        warn(t"{file} cannot be checked for siblings. {failure.message:lines}")
        return False
    return state is not None and state.has_siblings


def _has_version(version: str, client: NodeClient, file: StoredPath) -> bool:
    if is_sibling_id(version):
        return version in list_sibling_ids(client, file)
    return any(entry.id == version for entry in list_file_versions(client, file))
