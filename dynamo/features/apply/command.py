"""The subcommand `dynamo apply`."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Iterable
from math import inf
from pathlib import Path
from typing import BinaryIO

import attrs
import click

from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.option_types import SECONDS
from dynamo.client.session import Session, warn, with_cluster
from dynamo.features.apply.cluster import read_state, send_step
from dynamo.features.apply.rules.declaration import Declaration, parse_declaration
from dynamo.features.apply.rules.plan import make_plan
from dynamo.features.apply.rules.steps import Note, Plan, Step
from dynamo.features.apply.rules.yaml_tree import FileError
from dynamo.text.decoding import BadText, decode_text
from dynamo.text.phrases import escape_control_chars, format_count

FILE_BYTES_MAX = 16 * 1024 * 1024
RETRY_S = 1.0

PASSES_MAX = 5
"""How often a run compares the cluster with the file. Without other clients, twice is enough."""

_RACE_CODES = ("key_exists", "key_revoked", "no_such_key", "no_such_bucket", "result_replaced")
"""Errors which mean that another client has made a change since the plan."""


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--dry-run", is_flag=True, help="Print the differences, and change nothing.")
@click.option(
    "--force",
    is_flag=True,
    help="Accept a conversion that drops siblings, a new bucket in place of a deleted one, and a "
    "risky erasure coding scheme.",
)
@click.option(
    "--wait",
    "wait_s",
    type=SECONDS,
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to keep trying while the cluster is starting or unavailable.",
)
@with_cluster
def command(session: Session, file: str, dry_run: bool, force: bool, wait_s: float) -> None:
    """Make the buckets and access keys match a YAML file.

    Only what FILE names is changed. No bucket or key is deleted, and no secret is replaced. FILE
    may be - for standard input. The format is described in docs/reference/apply.md.
    """
    run = _Run(session, "standard input" if file == "-" else file, _load(file), dry_run, force)
    session.wait_for_authority(wait_s)
    if session.login.admin_token:
        # A key of the login would own the new buckets, and might not see all settings.
        session.login = session.login._replace(key="")
    try:
        plan = run.converge(wait_s)
    except Failure as failure:
        if run.has_sent_step:
            failure.add_advice("The file is partly applied. It is safe to run the command again.")
        raise
    finally:
        if session.as_json:
            click.echo(json.dumps({"dry_run": dry_run, "changes": run.changes}))
    for warning in run.format_notes(plan.warnings):
        warn(warning)
    if plan.blockers:
        outcome = "The file is partly applied." if run.has_sent_step else "Nothing was changed."
        raise Failure("\n".join([*run.format_notes(plan.blockers + plan.skipped_keys), outcome]))
    count = format_count(len(run.changes), "change")
    summary = f"{count} would be made." if dry_run else f"{count} made."
    if plan.skipped_keys:
        raise Failure("\n".join([*run.format_notes(plan.skipped_keys), summary]))
    click.echo(summary if run.changes else "The cluster matches the file.", err=True)


def _load(file: str) -> Declaration:
    def read_file(path: str) -> bytes:
        with (Path(file).parent / path).open("rb") as stream:
            return _read_limited(stream)

    label = "standard input" if file == "-" else file
    try:
        with click.open_file(file, "rb") as stream:
            text = decode_text(_read_limited(stream))  # type: ignore[arg-type]
        return parse_declaration(text, os.environ, read_file)
    except OSError as error:
        message = f"{label} cannot be read: {error.strerror}."
    except BadText as error:
        message = f"{label}:{error.line}: The file {error}."
    except FileError as error:
        message = f"{label}:{error.line}: {error}"
    raise Failure(escape_control_chars(message), EXIT_USAGE)


def _read_limited(stream: BinaryIO) -> bytes:
    if len(content := stream.read(FILE_BYTES_MAX + 1)) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"it has more than {FILE_BYTES_MAX} bytes")
    return content


@attrs.define
class _Run:
    """One invocation, and the changes that it has made."""

    session: Session
    label: str
    declaration: Declaration
    is_dry_run: bool
    force: bool
    changes: list[dict[str, str]] = attrs.field(factory=list)
    has_sent_step: bool = False

    def converge(self, wait_s: float) -> Plan:
        """Apply the file. Start again while the cluster is unavailable, for up to `wait_s`."""
        timing = self.session.timing
        client = self.session.client()
        deadline = inf
        is_waiting = False
        while True:
            attempted_at = timing.now()
            try:
                return self._apply(client)
            except Failure as failure:
                if not is_waiting:
                    deadline = attempted_at + wait_s
                if not failure.is_temporary or timing.now() >= deadline:
                    raise
                if not is_waiting:
                    click.echo(f"Waiting for the cluster. {failure.message}", err=True)
                is_waiting = True
            timing.sleep(RETRY_S)

    def _apply(self, client: NodeClient) -> Plan:
        """Plan and send steps until none is left. Return the last plan."""
        for _ in range(PASSES_MAX):
            plan = make_plan(
                self.declaration, read_state(client, self.declaration), force=self.force
            )
            if self.is_dry_run:
                for step in plan.steps:
                    self._report(step)
            if self.is_dry_run or plan.blockers or not plan.steps:
                self._warn_if_open(client)
                return plan
            try:
                for step in plan.steps:
                    self.has_sent_step = True
                    send_step(client, step)
                    self._report(step)
            except Failure as failure:
                if failure.code not in _RACE_CODES:
                    raise
        raise Failure("Another client keeps changing these buckets or keys.")

    def _report(self, step: Step) -> None:
        for change in step.changes:
            self.changes.append({"subject": step.subject, "change": change})
            lines = f"{step.subject}: {change}".split("\n")
            if not self.session.as_json:
                # The user has just written the rules, and needs them only for a comparison.
                for line in lines if self.is_dry_run else lines[:1]:
                    click.echo(escape_control_chars(line))

    def _warn_if_open(self, client: NodeClient) -> None:
        if self.declaration.keys and client.request("GET", "/v1/access").json()["access"] == "open":
            warn("Keys and policies restrict nobody until you set `access: keys` on all nodes.")

    def format_notes(self, notes: Iterable[Note]) -> list[str]:
        return [escape_control_chars(f"{self.label}:{line}: {text}") for line, text in notes]
