"""`dynamo mirror add`, `ls`, `rm`, `resume`, `verify` and `wait`."""

import json
import re
import shlex
from collections.abc import Iterable
from typing import Any, Literal

import click
import msgspec
from msgspec import UNSET

from dynamo import api
from dynamo.api.deliveries import DeliveryStatus
from dynamo.api.mirrors import (
    Decision,
    Depth,
    DifferenceJson,
    Mirror,
    NewMirror,
    NewRemote,
    Resumption,
)
from dynamo.cli.commands.remote import (
    KEY_VARIABLE,
    format_bandwidth,
    make_remote_body,
    with_remote_options,
)
from dynamo.cli.deliveries.status_table import (
    format_refused,
    format_waiting_deletes,
    has_only_gap,
    has_only_refused,
    print_deliveries,
)
from dynamo.cli.mirrors.listing import read_mirrors, read_states
from dynamo.cli.mirrors.verify_report import (
    VerificationTotals,
    explain_difference,
    repair_prompt,
    resolution_prompt,
    run_verification,
)
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.path_arguments import BUCKET_NAME, STORED_PATH, parse_path
from dynamo.cli.support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import ProgressBar, print_table, print_text, say
from dynamo.client.failure import EXIT_DENIED, EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.deliveries.rules.names import make_target_name
from dynamo.text.phrases import escape_control_chars, format_count, render_duration, render_names

ADD_TIMEOUT_S = 300.0
"""Request timeout for adding a mirror, which probes the target."""

PAGE_TIMEOUT_S = 86400.0
"""Request timeout for verifying one page. A repair may upload large files."""

RECHECK_TIMEOUT_S = 30.0
"""How long a verification waits for a mirror to notice that its conflicts are resolved."""

POLL_INTERVAL_S = 0.5
QUIET_PERIOD_S = 2.0
"""How long a mirror must be idle to count as caught up, since the change feed lags slightly."""

_DELETES: dict[str, bool | Literal["markers"]] = {"all": True, "markers": "markers", "none": False}
_DELETE_MESSAGES = {
    "copied": "Deletes are copied too.",
    "only markers": "Delete markers are copied too, but the target keeps deleted versions.",
    "not copied": "Deletes are not copied.",
}
_PARTIAL_NOTE = (
    "This list is partial: it has only the mirrors that your key may see. The admin token and an "
    "observer's key see all."
)

_Sample = tuple[Mirror, list[DifferenceJson] | None]
"""A mirror and its sampled differences, or None if the client may not compare its files."""


@click.group(cls=AliasGroup)
def command() -> None:
    """Replicate buckets to other S3 stores."""


@command.command("add")
@click.argument("place", type=STORED_PATH, metavar="BUCKET[/PREFIX]")
@click.argument("target", metavar="URL|REMOTE[/BUCKET]")
@click.option("--no-deletes", is_flag=True, help="Do not replicate deletes to the target.")
@click.option(
    "--deletes",
    type=click.Choice(list(_DELETES)),
    help="Which deletes to replicate. With `markers`, the target keeps deleted versions.  "
    "[default: all]",
)
@with_remote_options
@with_cluster
def add(
    session: Session, place: str, target: str, no_deletes: bool, deletes: str | None, **options: Any
) -> None:
    """Replicate a bucket's existing files and future changes to another store.

    URL is the target's S3 endpoint, such as https://backup.example.com:9001. Using a URL requires
    the admin token, and the target's access key in DYNAMO_REMOTE_KEY (ID.SECRET). A bucket owner
    can use a named remote instead. The target bucket defaults to the source bucket's name.

    Run the command again to change the key or an option. Omitted options are unchanged.
    """
    if no_deletes and deletes not in (None, "none"):
        raise click.UsageError("Give either --no-deletes or --deletes.")
    deletes = "none" if no_deletes else deletes
    client = session.client(ADD_TIMEOUT_S)
    source = parse_path(place)
    match = re.fullmatch(r"((\w+://)?[^/]+)(?:/([^/]*)/?)?", target)
    if match is None:
        raise click.UsageError(
            "The target must be a URL or remote, optionally with /BUCKET. A target prefix is not "
            "supported."
        )
    remote = match[1]
    target_bucket = match[3] or source.bucket
    if match[2]:
        client.call(api.buckets.get_bucket(source.bucket))
        remote_body = make_remote_body(remote, **options)
        remote_body.prefix = source.key
        remote = _add_remote(client, remote_body, f"{source.bucket}/{target_bucket}")
    elif any(value is not None for value in options.values()):
        raise click.UsageError(
            "--limit, --ca and --region require a URL. For a named remote, use `dynamo remote add`."
        )
    body = NewMirror(remote, target_bucket, source.key, _DELETES[deletes] if deletes else UNSET)
    old_mirrors = {mirror.id: mirror for mirror in read_mirrors(client, source.bucket).mirrors}
    response = client.call(api.mirrors.add_mirror(source.bucket, body))
    new_mirror = response.value
    message = f"{escape_control_chars(place)} is now copied to {new_mirror.url}."
    message += f" {_DELETE_MESSAGES[_format_delete_policy(new_mirror)]}"
    if new_mirror.deletes and not old_mirrors.get(new_mirror.id, new_mirror).deletes:
        message += (
            " Files deleted earlier remain on the target until you run `dynamo mirror verify "
            "--repair`."
        )
    if new_mirror.limits:
        message += f" {escape_control_chars(' '.join(new_mirror.limits))}"
    elif new_mirror.loses_versions:
        message += " The target bucket is unversioned, so only current versions are copied."
    if new_mirror.id not in old_mirrors:
        message += _describe_target_only(new_mirror, _sample_differences(client, new_mirror) or [])
    session.report_result(response, t"{message:lines} `dynamo mirror ls` shows the progress.")


def _format_delete_policy(mirror: Mirror) -> str:
    return "copied" if mirror.deletes else "only markers" if mirror.markers else "not copied"


def _add_remote(client: NodeClient, remote: NewRemote, only_for: str) -> str:
    """Test and store a remote restricted to one mirror. Return its name."""
    name = make_target_name(remote.url, only_for)
    try:
        client.call(
            api.mirrors.put_remote(name, msgspec.structs.replace(remote, only_for=only_for))
        )
    except Failure as failure:
        if failure.subject == "key_id" and not remote.key_id:
            advice = f"Set {KEY_VARIABLE} to an access key for the target, as ID.SECRET."
            raise Failure(t"{failure.message:lines} {advice}") from None
        raise
    return name


@command.command("ls")
@click.argument("bucket", type=BUCKET_NAME, default="")
@with_cluster
def list_mirrors(session: Session, bucket: str) -> None:
    """List mirrors and their replication lag."""
    client = session.client()
    original = Originals(client, is_needed=session.as_json)
    mirrors, is_partial = read_mirrors(client, bucket)
    states = read_states(client, mirrors)
    if session.as_json:
        output = [{**original(m), "delivery": states.get(_delivery_key(m))} for m in mirrors]
        click.echo(
            json.dumps(
                {"mirrors": output, "partial": is_partial}, ensure_ascii=False, default=original
            )
        )
    elif mirrors:
        _print_mirrors(mirrors, list(states.values()), session.timing.wall())
    elif not is_partial:
        click.echo(
            "There are no mirrors. Create one with `dynamo mirror add BUCKET URL`.", err=True
        )
    if is_partial:
        click.echo(_PARTIAL_NOTE, err=True)


def _print_mirrors(mirrors: list[Mirror], states: list[DeliveryStatus], now: float) -> None:
    rows = [
        (
            *(mirror.id, f"{mirror.bucket}/{mirror.prefix}"),
            (mirror.url or f"no remote {mirror.remote}") + (" (off)" if not mirror.enabled else ""),
            *(_format_delete_policy(mirror), format_bandwidth(mirror.bytes_per_second)),
        )
        for mirror in mirrors
    ]
    print_table(("ID", "FILES", "COPIED TO", "DELETES", "LIMIT"), rows)
    click.echo()
    print_deliveries(states, now, everything=True)
    for state in states:
        if state.refused and state.state != "failing":
            noun = "error" if state.was_down else "rejection"
            print_text(f"Last {noun} in {state.bucket}: {state.last_error}")
        if state.target_has_mirrors:
            print_text(
                f"{state.address} has mirrors of its own, so it may also copy its writes and "
                f"deletes to {state.bucket}."
            )


@command.command("rm")
@click.argument("bucket", type=BUCKET_NAME)
@click.argument("mirror_id", metavar="[ID]", default="")
@with_cluster
def remove(session: Session, bucket: str, mirror_id: str) -> None:
    """Remove a mirror, keeping the target's files. ID is required if the bucket has several."""
    client = session.client()
    mirror = _select_mirror(client, bucket, mirror_id)
    # A 409 means that an earlier attempt of this request already removed the mirror.
    response = client.call(api.mirrors.remove_mirror(mirror.bucket, mirror.id), accept=(409,))
    message = "The mirror was removed. Files on the target are kept."
    has_mirrors = response.headers.get("X-Dynamo-Target-Has-Mirrors")
    if has_mirrors != "false":
        message += f" {_describe_other_direction(mirror, is_known=has_mirrors == 'true')}"
    session.report_result(response, t"{message}")


def _describe_other_direction(mirror: Mirror, *, is_known: bool) -> str:
    """Say what goes on if the target of a removed mirror copies back, and how to end that."""
    target = mirror.url or "the target"
    effect = f"still copies its writes and deletes to {mirror.bucket}"
    if not is_known:
        return (
            f"It is unknown whether {target} replicates in the other direction. If so, it {effect} "
            "until you end that there."
        )
    name = shlex.quote(target.rpartition("/")[2])
    return (
        f"But {target} has mirrors of its own. If one is the other direction of this pair, it "
        f"{effect}. At that site, check `dynamo mirror ls {name}`, and run `dynamo mirror rm "
        f"{name}`."
    )


@command.command("resume")
@click.argument("bucket", type=BUCKET_NAME)
@click.argument("mirror_id", metavar="[ID]", default="")
@click.option("--fetch", is_flag=True, help="Import the data that exists only on the target.")
@click.option("--overwrite", is_flag=True, help="Discard the conflicting copies on the target.")
@with_yes_option
@with_cluster
def resume(
    session: Session, bucket: str, mirror_id: str, fetch: bool, overwrite: bool, yes: bool
) -> None:
    """Resume a mirror whose target has data that the source lacks.

    --fetch and --overwrite show the number of affected files and ask for confirmation. With
    neither, the mirror rescans all files and retries rejected ones. That also ends the warning
    that the target may have sent deleted files back.
    """
    if fetch and overwrite:
        raise click.UsageError("Give either --fetch or --overwrite.")
    client = session.client(PAGE_TIMEOUT_S)
    mirror = _select_mirror(client, bucket, mirror_id)
    if not mirror.enabled:
        raise Failure("The mirror is disabled. Enable it with `dynamo mirror add`.")
    decision: Decision | None = "fetch" if fetch else "overwrite" if overwrite else None
    if decision and (prompt := resolution_prompt(session, client, mirror, decision)):
        confirm(prompt, yes)
    elif decision:
        decision = None
        click.echo("No files on the target need a decision.", err=True)
    state = None if fetch or overwrite else read_states(client, [mirror]).get(_delivery_key(mirror))
    body = Resumption(decision, verified=state is not None and _has_unverifiable_gap(state))
    response = client.call(api.mirrors.resume_mirror(mirror.bucket, mirror.id, body))
    activities = {"fetch": "fetching these files", "overwrite": "discarding the conflicting copies"}
    message = f"The mirror is now {activities.get(decision or '', 'rescanning all files')}."
    message += " Run `dynamo mirror wait` to wait for completion."
    if body.verified:
        message += " It no longer warns that the target may have sent deleted files back."
    if decision == "fetch":
        message += " Then run `dynamo mirror verify`, because the target may still differ."
    session.report_result(response, message)


@command.command("verify")
@click.argument("bucket", type=BUCKET_NAME)
@click.argument("mirror_id", metavar="[ID]", default="")
@click.option("--content", is_flag=True, help="Download all copies, and compare each byte.")
@click.option("--repair", is_flag=True, help="Update the target to match the source.")
@with_yes_option
@with_cluster
def verify(
    session: Session, bucket: str, mirror_id: str, content: bool, repair: bool, yes: bool
) -> None:
    """Compare a bucket with its mirror targets, and list the differences.

    Exits with status 1 if differences remain. Files still being replicated may be listed. --repair
    shows how many files it would overwrite or delete, and asks for confirmation.
    """
    client = session.client(PAGE_TIMEOUT_S)
    original = Originals(client, is_needed=session.as_json)
    totals = VerificationTotals()
    mirrors = _select_mirrors(client, bucket, mirror_id)
    depth: Depth = "content" if content else "headers"
    for mirror in mirrors:
        if len(mirrors) > 1 and not session.as_json:
            say(f"Mirror {mirror.id}, {mirror.url}:")
        if repair and (prompt := repair_prompt(session, client, mirror)):
            confirm(prompt, yes)
        for page in run_verification(session, client, mirror, depth, repair=repair):
            totals.add_page(page)
            for difference in page.differences:
                if session.as_json:
                    click.echo(json.dumps({"mirror": mirror.id, **original(difference)}))
                else:
                    click.echo(explain_difference(difference))
    message = totals.format_summary(has_read=content, has_repaired=repair)
    if repair or not totals.unresolved:
        _recheck_warnings(session, client, mirrors, are_equal=not totals.unresolved)
    if totals.unresolved:
        raise Failure(message)
    click.echo(message, err=True)


def _has_unverifiable_gap(state: DeliveryStatus) -> bool:
    """Return True if a mirror warns of missed deletes, but has found no surplus copy."""
    return has_only_gap(state) and not state.gap_keys


def _recheck_warnings(
    session: Session, client: NodeClient, mirrors: list[Mirror], *, are_equal: bool
) -> None:
    """Request a rescan of the mirrors whose warnings a verification may have outdated."""
    states = read_states(client, mirrors)
    for mirror in mirrors:
        if (state := states.get(_delivery_key(mirror))) is None:
            continue
        # A deleted file that is back on both sides is no difference, so that warning stays.
        is_verified = are_equal and not state.gap_ms
        if state.gap_keys or state.held or (are_equal and state.omissions):
            client.call(
                api.mirrors.resume_mirror(
                    mirror.bucket, mirror.id, api.mirrors.Resumption(verified=is_verified)
                )
            )
        elif _has_unverifiable_gap(state):
            warn(t"{_describe_gap(mirror, state)}")
    deadline = session.timing.now() + RECHECK_TIMEOUT_S
    while are_equal and any(s.held for s in map(states.get, map(_delivery_key, mirrors)) if s):
        if session.timing.now() >= deadline:
            warn("The mirror reports the resolved conflicts until it has rescanned their files.")
            return
        session.timing.sleep(POLL_INTERVAL_S)
        states = read_states(client, mirrors)


def _describe_gap(mirror: Mirror, state: DeliveryStatus) -> str:
    return f"{_format_subject(mirror)} may have missed deletes. {state.last_error}"


@command.command("wait")
@click.argument("bucket", type=BUCKET_NAME, default="")
@click.option(
    "--timeout", type=SECONDS, metavar="SECONDS", default=86400.0, help="Maximum time to wait."
)
@with_cluster
def wait(session: Session, bucket: str, timeout: float) -> None:
    """Wait until all mirrors, or those of BUCKET, have caught up."""
    timing = session.timing
    client = session.client()
    started_at = busy_at = timing.now()
    samples: list[_Sample] = []
    with ProgressBar(timing) as bar:
        while True:
            all_mirrors = _select_mirrors(client, bucket, "")
            mirrors = [mirror for mirror in all_mirrors if mirror.enabled]
            states = read_states(client, mirrors)
            reasons = [
                _wait_reason(mirror, states.get(_delivery_key(mirror))) for mirror in mirrors
            ]
            reason = escape_control_chars(next(filter(None, reasons), ""))
            now = timing.now()
            busy_at = now if reason else busy_at
            if now - busy_at >= QUIET_PERIOD_S:
                if samples:
                    break
                samples = [(mirror, _sample_differences(client, mirror)) for mirror in mirrors]
                due_mirrors = [
                    mirror
                    for mirror, differences in samples
                    if any(each.due or each.held for each in differences or ())
                ]
                if not due_mirrors:
                    break
                for mirror in due_mirrors:
                    client.call(
                        api.mirrors.resume_mirror(
                            mirror.bucket, mirror.id, api.mirrors.Resumption()
                        )
                    )
                busy_at = timing.now()
            if reason and now - started_at >= timeout:
                raise Failure(
                    t"Replication is still incomplete after "
                    t"{render_duration(now - started_at)}. {reason}"
                )
            bar.show(reason)
            timing.sleep(POLL_INTERVAL_S)
    _report_completion(all_mirrors, states, samples)


def _report_completion(
    mirrors: list[Mirror], states: dict[tuple[str, str], DeliveryStatus], samples: list[_Sample]
) -> None:
    """Print the result of a wait. Raise `Failure` if a mirror may have missed deletes."""
    message = _describe_completion(states.values(), samples)
    for mirror in mirrors:
        if not mirror.enabled:
            message += f" {_format_subject(mirror)} is disabled, and was not waited for."
        elif has_only_gap(state := states[_delivery_key(mirror)]):
            raise Failure(t"{_describe_gap(mirror, state)}")
    is_enabled = any(mirror.enabled for mirror in mirrors)
    click.echo(
        escape_control_chars(message) if is_enabled else "All mirrors are disabled.", err=True
    )


def _describe_completion(states: Iterable[DeliveryStatus], samples: list[_Sample]) -> str:
    """Summarize mirrors that have caught up, given their states and sampled differences."""
    omissions = sorted({omission for state in states for omission in state.omissions})
    is_compared = all(differences is not None for _, differences in samples)
    message = "All files are copied" if is_compared else "No changes are waiting"
    message += f", but some copies lack {render_names(omissions)}." if omissions else "."
    for mirror, differences in samples:
        if differences is None:
            message += f" Your key may not check whether {mirror.url} has lost files."
            continue
        at_risk = [difference for difference in differences if difference.risk]
        message += _describe_target_only(mirror, at_risk) or _describe_lasting(mirror, differences)
    return message


def _describe_lasting(mirror: Mirror, differences: list[DifferenceJson]) -> str:
    """Return a sentence, with a leading space, about differences that the mirror will not end."""
    for difference in differences:
        if not (difference.due or difference.held or difference.difference == "kept"):
            return (
                f" {mirror.url} still differs from the source, for example in "
                f"{difference.key}. Run `{_format_command('verify', mirror)}`."
            )
    return ""


def _format_command(name: str, mirror: Mirror, *options: str) -> str:
    return shlex.join(["dynamo", "mirror", name, mirror.bucket, mirror.id, *options])


def _sample_differences(client: NodeClient, mirror: Mirror) -> list[DifferenceJson] | None:
    """Compare the first page of both listings. Return the differences, or None if refused."""
    response = client.call(
        api.mirrors.verify_mirror(
            mirror.bucket, mirror.id, api.mirrors.Verification(depth="listing")
        ),
        accept=(403,),
    )
    return None if response.status == 403 else list(response.value.differences)


def _describe_target_only(mirror: Mirror, differences: list[DifferenceJson]) -> str:
    """Return a sentence, with a leading space, about files that exist only on the target."""
    keys = [entry.key for entry in differences if entry.difference in ("extra", "kept")]
    if not keys:
        return ""
    command = _format_command("resume", mirror, "--fetch")
    return escape_control_chars(
        f" {mirror.url} has files that the source lacks, such as {keys[0]}. They are kept. To "
        f"import them, run `{command}`."
    )


def _format_subject(mirror: Mirror) -> str:
    return f"The mirror of {mirror.bucket} to {mirror.url}"


def _wait_reason(mirror: Mirror, state: DeliveryStatus | None) -> str:
    """Describe a mirror's pending work, or return "". Raise `Failure` if it needs an operator."""
    subject = _format_subject(mirror)
    if state is None or state.state in ("unknown", "unserved"):
        return f"{subject} is not running."
    if state.held and not state.failing_since_ms:
        raise Failure(t"{subject} needs a decision. {state.last_error}")
    if has_only_refused(state):
        count, examples = format_refused(state)
        message = f"{subject} cannot copy {count}: {examples}. {state.last_error}"
        raise Failure(t"{message}")
    if _is_blocked_by_damage(state):
        raise Failure(t"{subject} is blocked. {format_waiting_deletes(state)}")
    if has_only_gap(state):
        return ""
    if state.state == "failing":
        return f"{subject} is failing: {state.last_error}"
    if state.state == "sending" and not (state.waiting or state.has_more):
        return f"{subject} is comparing source and target."
    file_count = ("at least " if state.has_more else "") + format_count(state.waiting, "file")
    return "" if state.state == "current" else f"{subject} has {file_count} to copy."


def _is_blocked_by_damage(state: DeliveryStatus) -> bool:
    """Return True if deletes wait for unreadable files, and little else is left to send."""
    if not state.deletes_wait_for or state.has_more:
        return False
    stuck_count = state.waiting_deletes + max(state.refused, len(state.deletes_wait_for))
    return bool(state.waiting <= stuck_count)


def _select_mirrors(client: NodeClient, bucket: str, mirror_id: str) -> list[Mirror]:
    """Return a bucket's mirrors, or the one with an id. Raise `Failure` for none or a part."""
    visible_mirrors, is_partial = read_mirrors(client, bucket)
    if is_partial:
        scope = f"the mirrors of {escape_control_chars(bucket)}" if bucket else "all mirrors"
        remedy = "Use" if bucket else "Name the bucket, or use"
        raise Failure(t"Your key may not see {scope}. {remedy} the admin token.", EXIT_DENIED)
    mirrors = [mirror for mirror in visible_mirrors if mirror_id in ("", mirror.id, mirror.remote)]
    if not mirrors:
        raise Failure("There is no such mirror. List them with `dynamo mirror ls`.", EXIT_NOT_FOUND)
    return mirrors


def _select_mirror(client: NodeClient, bucket: str, mirror_id: str) -> Mirror:
    mirrors = _select_mirrors(client, bucket, mirror_id)
    if len(mirrors) > 1:
        ids = escape_control_chars(render_names([mirror.id for mirror in mirrors]))
        raise click.UsageError(f"The bucket has several mirrors. Give the id of one: {ids}.")
    return mirrors[0]


def _delivery_key(mirror: Mirror) -> tuple[str, str]:
    return mirror.bucket, mirror.delivery
