"""The subcommand `dynamo apply`."""

import errno
import json
import os
from collections.abc import Callable, Iterable
from math import inf
from pathlib import Path
from typing import BinaryIO

import attrs
import click

from dynamo.cli.apply.cluster import check_steps, read_state, read_whole_state, send_step
from dynamo.cli.apply.rules.declaration import Declaration, parse_declaration
from dynamo.cli.apply.rules.export import export_state
from dynamo.cli.apply.rules.leftovers import review_expiry, review_shared_access
from dynamo.cli.apply.rules.plan import make_plan
from dynamo.cli.apply.rules.steps import WHOLE_FILE, Note, Plan, Step
from dynamo.cli.apply.rules.yaml_tree import FileError
from dynamo.cli.locks.confirmation import confirm_default_retention
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.session import Session, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message, say
from dynamo.client.failure import EXIT_USAGE, EXIT_WARNING, Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.decoding import BadText, decode_text
from dynamo.text.phrases import escape_control_chars, format_count, render_names

FILE_BYTES_MAX = 16 * 1024 * 1024
RETRY_S = 1.0

PASSES_MAX = 5
"""How often a run compares the cluster with the file. Without other clients, twice is enough."""

_RACE_CODES = ("key_exists", "key_revoked", "no_such_key", "no_such_bucket", "result_replaced")
"""Errors which mean that another client has made a change since the plan."""


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), required=False)
@click.option("--dry-run", is_flag=True, help="Print the differences, and change nothing.")
@click.option(
    "--check",
    is_flag=True,
    help="Like --dry-run, but exit with status 10 if the cluster differs from the file. With "
    "--strict, a warning counts as a difference.",
)
@click.option("--strict", is_flag=True, help="Change nothing if there is a warning.")
@click.option("--export", is_flag=True, help="Print the present state as a file, without secrets.")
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
@with_yes_option
@with_cluster
def command(session: Session, file: str | None, export: bool, wait_s: float, **flags: bool) -> None:
    """Add and update the buckets and access keys of a YAML file.

    Only what FILE names is changed. No bucket is deleted, and no secret is replaced. FILE may be -
    for standard input. The format is described in docs/reference/apply.md.
    """
    flags["dry_run"] |= flags["check"]
    if export and (file is not None or session.as_json or flags["dry_run"]):
        raise click.UsageError("--export prints YAML. Use it as in `dynamo apply --export > FILE`.")
    if export:
        _export(session, wait_s, is_strict=flags["strict"])
    elif file is None:
        raise click.UsageError("Missing argument 'FILE'.")
    else:
        label = "standard input" if file == "-" else file
        _Run(session, label, _load(file, label), **flags).execute(wait_s)


def _export(session: Session, wait_s: float, *, is_strict: bool) -> None:
    export = export_state(_call_as_admin(session, wait_s, read_whole_state))
    for warning in export.warnings:
        warn(t"{warning}")
    if is_strict and export.warnings:
        raise Failure("--strict refuses an incomplete export.")
    click.echo(export.text.encode(), nl=False)


def _call_as_admin[T](session: Session, wait_s: float, action: Callable[[NodeClient], T]) -> T:
    """Call `action`. Start again while the cluster is unavailable, for up to `wait_s`."""
    session.wait_for_authority(wait_s)
    if session.login.admin_token:
        # A key of the login would own the new buckets, and might not see all settings.
        session.login = session.login._replace(key="")
    timing = session.timing
    client = session.client()
    deadline = inf
    is_waiting = False
    while True:
        attempted_at = timing.now()
        try:
            return action(client)
        except Failure as failure:
            if not is_waiting:
                deadline = attempted_at + wait_s
            if not failure.is_temporary or timing.now() >= deadline:
                raise
            if not is_waiting:
                print_message(t"Waiting for the cluster. {failure.message:lines}")
            is_waiting = True
        timing.sleep(RETRY_S)


def _load(file: str, label: str) -> Declaration:
    def read_file(path: str) -> bytes:
        with (Path(file).parent / path).open("rb") as stream:
            return _read_limited(stream)

    try:
        with click.open_file(file, "rb") as stream:
            text = decode_text(_read_limited(stream))  # type: ignore[arg-type]
        declaration = parse_declaration(text, os.environ, read_file)
        for line, warning in declaration.list_ambiguous_points():
            warn(t"{label}:{line}: {warning:lines}")
        return declaration
    except OSError as error:
        message = f"{label} cannot be read: {error.strerror}."
    except BadText as error:
        message = f"{label}:{error.line}: The file {error}."
    except FileError as error:
        message = f"{label}:{error.line}: {error}"
    raise Failure(t"{message}", EXIT_USAGE)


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
    dry_run: bool
    check: bool
    strict: bool
    force: bool
    yes: bool
    changes: list[dict[str, str]] = attrs.field(factory=list, init=False)
    warnings: dict[Note, bool] = attrs.field(factory=dict, init=False)
    """The warnings of all passes, and whether each was printed."""

    confirmed_buckets: set[str] = attrs.field(factory=set, init=False)
    has_sent_step: bool = attrs.field(default=False, init=False)

    def execute(self, wait_s: float) -> None:
        try:
            plan = _call_as_admin(self.session, wait_s, self._converge)
        except Failure as failure:
            if self.has_sent_step:
                failure.add_advice(
                    "The file is partly applied, so keys may lack permissions. Remove the cause, "
                    "and run the command again."
                )
            raise
        finally:
            self._print_warnings()
            if self.session.as_json:
                report = {"dry_run": self.dry_run, "changes": self.changes}
                click.echo(json.dumps(report | {"warnings": self._format(self.warnings)}))
        if self.check:
            self._conclude_check(plan)
            return
        if plan.blockers:
            outcome = (
                "The file is partly applied." if self.has_sent_step else "Nothing was changed."
            )
            message = "\n".join([*self._format(plan.blockers + plan.unmet), outcome])
            raise Failure(
                message, subject="force" if any(n.needs_force for n in plan.blockers) else ""
            )
        count = format_count(len(self.changes), "change")
        summary = f"{count} would be made." if self.dry_run else f"{count} made."
        if plan.unmet:
            outcome = f"{summary} The cluster still differs from the file."
            raise Failure("\n".join([*self._format(plan.unmet), outcome]))
        click.echo(summary if self.changes else "The cluster matches the file.", err=True)

    def _conclude_check(self, plan: Plan) -> None:
        """Raise `Failure` if the cluster differs. Otherwise say what was left out."""
        if plan.steps or plan.blockers or plan.unmet:
            outcome = "The cluster differs from the file. Nothing was changed."
            notes = self._format(plan.blockers + plan.unmet)
            raise Failure("\n".join([*notes, outcome]), EXIT_WARNING)
        sentences = ["The cluster matches the file."]
        keys = self.declaration.keys.values()
        if names := [key.name for key in keys if key.secret is None and not key.is_revoked]:
            sentences.append(f"No secret was given to compare for {render_names(names)}.")
        if not self.strict and any(warning.fails_strict for warning in plan.warnings):
            sentences.append("To fail on the warnings above, add --strict.")
        click.echo(" ".join(sentences), err=True)

    def _converge(self, client: NodeClient) -> Plan:
        """Plan and send steps until none is left. Return the last plan."""
        for _ in range(PASSES_MAX):
            plan = self._make_plan(client)
            if self.dry_run:
                self._preview(plan)
            if self.dry_run or plan.blockers or not plan.steps:
                return plan
            self._confirm(plan)
            try:
                for step in plan.steps:
                    self.has_sent_step = True
                    send_step(client, step)
                    self._report(step)
            except Failure as failure:
                if failure.code not in _RACE_CODES:
                    raise
        raise Failure("Another client keeps changing these buckets or keys.")

    def _make_plan(self, client: NodeClient) -> Plan:
        state = read_state(client, self.declaration, self.session.timing.wall())
        plan = make_plan(self.declaration, state, force=self.force)
        if self.check:
            plan.warnings += review_shared_access(self.declaration, state)
        if self.check or self.strict:
            plan.warnings += review_expiry(self.declaration, state)
        if not plan.blockers:
            check_steps(client, plan)
        for warning in plan.warnings:
            self.warnings.setdefault(warning, False)
        # To stop halfway would leave keys without their permissions.
        has_warning = any(warning.fails_strict for warning in plan.warnings)
        if self.strict and not self.has_sent_step and (has_warning or plan.unmet):
            message = "--strict refuses a run with warnings. Correct the file, or omit --strict."
            if self.check:
                message = "With --strict, each warning counts as a difference."
            plan.blockers.append(Note(WHOLE_FILE, message))
        return plan

    def _preview(self, plan: Plan) -> None:
        for step in plan.steps:
            self._report(step)
        if not self.yes and any(new and new["mode"] == "COMPLIANCE" for *_, new in plan.retentions):
            click.echo("The run will ask before COMPLIANCE mode. A script needs --yes.", err=True)

    def _confirm(self, plan: Plan) -> None:
        """Ask about each retention once. Its text is among the warnings, also with --yes."""
        for bucket, old, new in () if self.yes else plan.retentions:
            if bucket not in self.confirmed_buckets:
                self._print_warnings()
                confirm_default_retention(bucket, old, new, yes=False)
                self.confirmed_buckets.add(bucket)

    def _report(self, step: Step) -> None:
        subject = step.entry.subject
        for change in step.changes:
            record = {"subject": subject, "change": "\n".join([change.title, *change.rules])}
            details = change.rules
            if change.summary is not None:
                details = tuple(map(escape_control_chars, change.summary))
                record["summary"] = "\n".join([change.title, *details])
            self.changes.append(record)
            if not self.dry_run and all(line.startswith("  + ") for line in details):
                details = ()  # The user has just written these rules, and they replace none.
            if not self.session.as_json:
                for line in (f"{subject}: {change.title}", *details):
                    say(line)

    def _print_warnings(self) -> None:
        for text in self._format(note for note, is_done in self.warnings.items() if not is_done):
            warn(text)
        self.warnings = dict.fromkeys(self.warnings, True)

    def _format(self, notes: Iterable[Note]) -> list[str]:
        return [
            escape_control_chars(text if line == WHOLE_FILE else f"{self.label}:{line}: {text}")
            for line, text, *_ in dict.fromkeys(notes)
        ]
