"""The subcommands `dynamo bucket make`, `set`, `show`, `rm`, `undelete`, `purge` and `ls`."""

import json
import secrets
import shlex
import sys
from collections.abc import Callable
from typing import Any

import click
from msgspec import UNSET

from dynamo import api
from dynamo.api.buckets import BucketChangeJson, CountedBucketJson
from dynamo.api.erasure_coding import Code
from dynamo.api.errors import ProblemDocument
from dynamo.api.model import RequestKind
from dynamo.cli import deleted_buckets
from dynamo.cli import erasure_coding as codes
from dynamo.cli.bucket_requests import fetch_properties, fetch_properties_to_change, fetch_settings
from dynamo.cli.commands.bucket_settle import settle
from dynamo.cli.support.change_warnings import print_warnings
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import COUNT, DAYS, SIZE
from dynamo.cli.support.partial_lists import is_partial, note_partial_buckets
from dynamo.cli.support.path_arguments import STORED_PATH
from dynamo.cli.support.session import (
    Session,
    confirm,
    confirm_or_warn,
    warn,
    with_cluster,
    with_yes_option,
)
from dynamo.cli.support.terminal import print_message, print_table, print_text
from dynamo.client.calls import NodeAnswer, decode_reply
from dynamo.client.failure import Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient
from dynamo.text.bucket_kinds import (
    S3_NAME_RULE,
    S3_PROPERTIES,
    advise_versioning,
    ask_to_discard_siblings,
    is_s3_bucket_name,
)
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    format_count,
    render_local_time,
    render_number,
    render_size,
)
from dynamo.text.quantities import DAY_S
from dynamo.text.quotas import percent_used
lazy from dynamo.api.settings import OldVersions, Settings, SettingsChange
lazy from dynamo.cli.bucket_settings import describe_settings
lazy from dynamo.cli.version_retention import list_earlier_expiries

QUORUM_PROPERTIES = ("n", "r", "w", "conflicts", "quorum")
"""The properties that decide how many nodes a request needs."""


DEFAULT = "default"
"""The option value that resets a property to the cluster default."""

CLEARING = (DEFAULT, "no", "none")
"""The option values that clear a property."""

_KEEPS_NOTHING = (
    "--keep-old keeps nothing while versioning is off. Nothing was changed. Add --versioning on."
)


_BUCKET_OPTIONS = (
    codes.with_code_options,
    click.option(
        "--keep-old",
        type=DAYS.or_keyword("always"),
        metavar="TIME",
        help="Retention period of old versions after they are replaced or deleted, such as "
        "30d. `always` keeps them.",
    ),
    click.option(
        "--versioning",
        type=click.Choice(["on", "off", "paused"], case_sensitive=False),
        help="Keep the old version when a file is replaced or deleted. `off` and `paused` "
        "leave existing old versions in place.",
    ),
    click.option(
        "--max",
        "max_bytes",
        type=SIZE.or_keyword("none"),
        metavar="SIZE",
        help="Quota for the total size of all files, such as 100GB. `none` removes it.",
    ),
    click.option(
        "--public",
        type=click.Choice(["no", "read", "list"], case_sensitive=False),
        help="Allow anonymous clients to read the files (read), or to read and list them (list).",
    ),
    click.option(
        "--quorum",
        type=click.Choice(["sloppy", "strict", DEFAULT], case_sensitive=False),
        help="Whether fallback nodes may stand in for owners that are down (sloppy) or not "
        "(strict).",
    ),
    click.option(
        "--conflicts",
        type=click.Choice(["siblings", "latest"], case_sensitive=False),
        help="Keep concurrent writes as siblings, or let the last write win (latest).",
    ),
    click.option(
        "--w",
        type=COUNT.or_keyword("quorum", DEFAULT),
        metavar="COUNT",
        help="Write quorum: the number of replicas that must acknowledge a write, `quorum` "
        "or `default`.",
    ),
    click.option(
        "--r",
        type=COUNT.or_keyword("quorum", DEFAULT),
        metavar="COUNT",
        help="Read quorum: the number of replicas that must respond to a read, `quorum` or "
        "`default`.",
    ),
    click.option(
        "--n",
        type=COUNT.or_keyword(DEFAULT),
        metavar="COUNT",
        help="Replication factor. `default` selects the cluster's setting.",
    ),
)
"""The help shows these in reverse order."""


def with_bucket_options(subcommand: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for a bucket's properties, versioning and erasure coding to a subcommand."""
    for option in _BUCKET_OPTIONS:
        subcommand = option(subcommand)
    return subcommand


@click.group(cls=AliasGroup)
def command() -> None:
    """Create, configure, delete, restore and list buckets."""


command.add_command(settle)


@command.command("make")
@click.argument("name", type=STORED_PATH)
@click.option(
    "--s3",
    is_flag=True,
    help="Create the bucket as S3's CreateBucket does: the last write wins, and quorums are "
    "strict. Conditional writes need this.",
)
@with_bucket_options
@with_cluster
def make_bucket(session: Session, name: str, s3: bool, **properties: Any) -> None:
    """Create a bucket. For S3 applications, add --s3."""
    client = session.client()
    label, name = escape_control_chars(name), _check_name(name)
    if s3:
        _check_s3_options(name, properties)
        properties |= S3_PROPERTIES
    # A PUT would succeed for a bucket that exists with these properties.
    if client.call(api.buckets.get_bucket(name), accept=(404,)).status != 404:
        raise Failure(t"Bucket {label} already exists. Use `dynamo bucket set` to change it.")
    settings = _pop_versioning_settings(properties)
    code = codes.pop_code_options(properties)
    if _needs_versioning(settings):
        raise click.UsageError(_KEEPS_NOTHING)
    if settings.get("versioning") == "on":
        if properties["conflicts"] == "siblings":
            raise click.UsageError("A bucket with versioning cannot keep siblings.")
        properties["conflicts"] = properties["conflicts"] or "latest"
    response = client.call(
        api.buckets.put_bucket(name, BucketChangeJson(**_properties_body(properties)))
    )
    print_warnings(response)
    if settings:
        print_warnings(client.call(api.settings.change_settings(name, SettingsChange(**settings))))
    message = f"Bucket {label} created."
    if code:
        partial_outcome = (
            f"{message} Erasure coding is not enabled; use `dynamo bucket set` to enable it."
        )
        status = codes.set_code(client, name, code, partial_outcome).value
        message = _append_code_summary(message, status)
    session.report_result(response, message)


def _check_s3_options(name: str, properties: dict[str, Any]) -> None:
    if not is_s3_bucket_name(name):
        raise click.UsageError(f"The name of an S3 bucket must have {S3_NAME_RULE}.")
    for option, value in S3_PROPERTIES.items():
        if properties[option] not in (None, value):
            raise click.UsageError(f"--s3 means --{option} {value}. Omit one of the two options.")


@command.command("set")
@click.argument("name", type=STORED_PATH)
@with_bucket_options
@with_yes_option
@with_cluster
def update_bucket(session: Session, name: str, yes: bool, **properties: Any) -> None:
    """Change bucket properties. Omitted properties keep their values."""
    settings = _pop_versioning_settings(properties)
    code = codes.pop_code_options(properties)
    client = session.client()
    label, name = escape_control_chars(name), _check_name(name)
    changes = _properties_body(properties)
    if not (changes or settings or code):
        raise click.UsageError("Specify what to change, such as --n 3.")
    bucket = (fetch_properties_to_change if changes else fetch_properties)(client, name)
    conflicts = bucket.conflicts if bucket else None
    if settings.get("versioning") == "on" and changes.get("conflicts", conflicts) == "siblings":
        raise Failure(escape_control_chars(advise_versioning(name, "siblings")))
    if _needs_versioning(settings):
        state = fetch_settings(client, name, "versioning", is_needed=False).versioning
        if state == "off":
            raise Failure(_KEEPS_NOTHING)
    if changes.get("conflicts") == "latest" != conflicts:
        confirm(ask_to_discard_siblings(label), yes)
    is_n_confirmed = "n" in changes and not yes and _confirm_shortage(client, name, changes["n"])
    response: NodeAnswer
    if changes:
        response = changed = client.call(
            api.buckets.change_bucket(name, BucketChangeJson(**changes))
        )
        print_warnings(changed, except_for=["conflicts", "n"] if is_n_confirmed else ["conflicts"])
    if changes.get("public", True) is None and isinstance(bucket, CountedBucketJson):
        _warn_if_still_open(bucket)  # The node warns only of what a request changes.
    if settings:
        response = stored = client.call(
            api.settings.change_settings(name, SettingsChange(**settings))
        )
        print_warnings(stored)
    if "old_versions" in settings:
        _warn_of_earlier_expiries(client, name)
    message = f"Bucket {label} updated."
    if code:
        partial_outcome = (
            "All settings except erasure coding were updated." if changes or settings else ""
        )
        response = coded = codes.set_code(client, name, code, partial_outcome)
        message = _append_code_summary(message, coded.value)
    elif "n" in changes:
        # The replication factor affects the fault tolerance of erasure-coded files.
        status = client.fetch_or_none(api.erasure_coding.get_code(name, {}), accept=(403,))
        if status and status.code != "off":
            message = _append_code_summary(message, status)
    session.report_result(response, message)
    if not changes.keys().isdisjoint(QUORUM_PROPERTIES):
        _warn_if_unavailable(session, name)


def _needs_versioning(settings: dict[str, Any]) -> bool:
    """Return True if the settings keep old versions, but do not turn versioning on."""
    return bool(settings.get("old_versions")) and settings.get("versioning") != "on"


def _warn_if_still_open(bucket: CountedBucketJson) -> None:
    if not bucket.public and (summary := _summarize_anonymous_access(bucket)):
        warn(
            t"Bucket {bucket.name} stays public through its policy or "
            t"ACL: without a key, anyone can {summary}. Change these, or set a public access block."
        )


def _summarize_anonymous_access(bucket: CountedBucketJson) -> str:
    return bucket.anonymous_access.summary if bucket.anonymous_access else ""


def _warn_of_earlier_expiries(client: NodeClient, name: str) -> None:
    settings = fetch_settings(client, name, "lifecycle,old_versions,other_rules", is_needed=False)
    days = settings.old_versions.days if settings.old_versions else None
    for expiry in list_earlier_expiries(settings, days):
        warn(t"{expiry.describe()} `dynamo bucket show` lists the rules.")


def _warn_if_unavailable(session: Session, name: str) -> None:
    """Warn if the bucket's settings need more nodes than are up."""
    try:
        health = session.client().call_once(api.cluster.check_readiness()).value
    except Failure, NetworkError:
        return  # The change has succeeded all the same.
    buckets = health.unavailable_buckets or {}
    labels: dict[RequestKind, str] = {"read": "reads", "write": "writes", "list": "listings"}
    if kinds := [label for kind, label in labels.items() if name in buckets.get(kind, ())]:
        warn(
            t"With these settings, requests fail now in bucket {name} "
            t"({', '.join(kinds)}). Run `dynamo status` for the cause and what to do."
        )


def _append_code_summary(message: str, status: Code) -> str:
    return "\n".join([message, *map(escape_control_chars, codes.describe_coding_status(status))])


@command.command("show")
@click.argument("name", type=STORED_PATH)
@with_cluster
def show_bucket(session: Session, name: str) -> None:
    """Show a bucket's effective settings, disk usage and fault tolerance."""
    client = session.client()
    name = _check_name(name)
    response = client.call(api.buckets.get_bucket(name))
    # Not every client may read all settings.
    settings_response = client.call(api.settings.get_settings(name, {}), accept=(401, 403))
    is_readable = settings_response.status == 200
    if session.as_json:
        added = {"settings": settings_response.json() if is_readable else None}
        click.echo(json.dumps(response.json() | added, ensure_ascii=False))
        return
    bucket = response.value
    settings = settings_response.value if is_readable else Settings()
    if settings_response.status == 403:
        settings = fetch_settings(client, name, "readable", is_needed=False)
    code = client.call(api.erasure_coding.get_code(name, {})).value
    rows = [
        ("files", _mark_approximate(bucket, render_number(bucket.objects))),
        ("size", _mark_approximate(bucket, render_size(bucket.bytes))),
        *describe_settings(bucket, settings),
        *([("undeleted", "yes")] if bucket.undeleted else []),
        *codes.code_summary_fields(code),
    ]
    print_table(("BUCKET", bucket.name), rows, wrapped=bucket.name)
    if settings_response.status in (401, 403):
        click.echo("You may not read the bucket's other settings.", err=True)
    print_text(" ".join(codes.describe_coding_status(code)))


def _pop_versioning_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Pop the versioning options from `options`, and return them as bucket settings."""
    versioning = options.pop("versioning")
    retention_s = options.pop("keep_old")
    settings = {} if versioning is None else {"versioning": versioning}
    if retention_s == "always":
        settings["old_versions"] = None
    elif retention_s is not None:
        if retention_s % DAY_S:
            raise click.UsageError("--keep-old takes whole days, such as 30d or 4w.")
        settings["old_versions"] = OldVersions(retention_s // DAY_S)
    return settings


@command.command("rm")
@click.argument("name", type=STORED_PATH)
@click.option("--purge", is_flag=True, help="Free the data immediately. This cannot be undone.")
@with_yes_option
@with_cluster
def remove_bucket(session: Session, name: str, purge: bool, yes: bool) -> None:
    """Delete a bucket and all files in it.

    `dynamo bucket undelete` restores it during the grace period, which is one day by default.
    """
    client = session.client()
    name = _check_name(name)
    deleted_namesakes = deleted_buckets.fetch_deleted(client, name) if purge else []
    try:
        bucket = fetch_properties(client, name)
    except Failure as failure:
        if failure.code != "no_such_bucket" or not deleted_namesakes:
            raise
        _purge_deleted(session, name, None, yes)
        return
    action = "Permanently delete" if purge else "Delete"
    confirm(t"{action} bucket {name} and {_describe_contents(bucket)}?", yes)
    # The bucket existed a moment ago, so a 404 means that an earlier attempt deleted it.
    response = client.call(
        api.buckets.delete_bucket(name, {"purge": True} if purge else {"recursive": True}),
        accept=(404,),
    )
    if response.status != 404:
        session.report_result(response, "")
    shows_undo = sys.stderr.isatty() and not purge
    if shows_undo and (retained_buckets := deleted_buckets.fetch_deleted(client, name)):
        expiry = render_local_time(retained_buckets[0].expires, session.timing.wall())
        undo_command = f"dynamo bucket undelete {escape_control_chars(shlex.quote(name))}"
        print_message(t"The data is kept until {expiry}. `{undo_command}` restores it.")


_id_option = click.option(
    "--id",
    "which",
    type=COUNT,
    metavar="ID",
    help="Select one of several deleted buckets with this name. See `dynamo bucket ls --deleted`.",
)


@command.command("undelete")
@click.argument("name", type=STORED_PATH)
@_id_option
@with_cluster
def undelete(session: Session, name: str, which: int | None) -> None:
    """Restore a deleted bucket with its files and settings.

    Without --id, this is the one that was deleted last.
    """
    client = session.client()
    call = api.buckets.undelete_bucket(_check_name(name), _id_query(which))
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    response = client.call(call, headers=headers, accept=(409,))
    if response.status == 409:
        problem = decode_reply(response.body, ProblemDocument)
        advice = (
            " Delete it first with `dynamo bucket rm`. Then find the earlier one with "
            "`dynamo bucket ls --deleted`, and pass its --id."
        )
        raise Failure(
            escape_control_chars(problem.detail)
            + (advice if problem.code == "bucket_exists" else "")
        )
    session.report_result(response, t"Bucket {name} is restored.")
    if not session.as_json and (
        namesakes := deleted_buckets.fetch_deleted(client, name.rstrip("/"))
    ):
        click.echo("Other deleted buckets have the same name:")
        deleted_buckets.print_deleted(namesakes, session.timing.wall())


@command.command("purge")
@click.argument("name", type=STORED_PATH)
@_id_option
@with_yes_option
@with_cluster
def purge_deleted(session: Session, name: str, which: int | None, yes: bool) -> None:
    """Free the data of a deleted bucket now.

    Without --id, all deleted buckets with this name are freed. An existing one is not affected.
    """
    _purge_deleted(session, name, which, yes)


def _purge_deleted(session: Session, name: str, bucket_id: int | None, yes: bool) -> None:
    call = api.buckets.purge_bucket(_check_name(name), _id_query(bucket_id))
    subject = "all deleted buckets" if bucket_id is None else f"deleted bucket {bucket_id}"
    confirm(t"Permanently free the data of {subject} named {name}?", yes)
    response = session.client().call(call, repeat=False)
    session.report_result(response, "")


def _confirm_shortage(client: NodeClient, name: str, copies: int | None) -> bool:
    """On a terminal, ask before a replication factor that does not fit. Return True if it asked."""
    if not sys.stdin.isatty():
        return False
    dry_run = api.buckets.change_bucket(name, BucketChangeJson(n=copies, dry_run=True))
    preview = client.fetch_or_none(dry_run, accept=(400,))
    for warning in (preview.warnings or ()) if preview else ():
        if warning.kind == "lacks_space":
            confirm_or_warn(t"{warning.message}")
            return True
    return False


def _id_query(bucket_id: int | None) -> api.buckets.DeletedBucketQuery:
    return {} if bucket_id is None else {"id": bucket_id}


@command.command("ls")
@click.option("--deleted", is_flag=True, help="List the deleted buckets that can be restored.")
@with_cluster
def list_buckets(session: Session, deleted: bool) -> None:
    """List all buckets."""
    if not deleted:
        print_buckets(session)
        return
    response = session.client().call(api.buckets.list_deleted_buckets())
    if session.as_json or not response.value.buckets:
        session.report_result(response, "No deleted buckets are retained.")
    else:
        deleted_buckets.print_deleted(response.value.buckets, session.timing.wall())


def print_buckets(session: Session) -> None:
    client = session.client()
    response = client.call(api.buckets.list_buckets())
    has_hidden = is_partial(client, response)
    if session.as_json:
        session.print_response(response)
    elif buckets := response.value.buckets:
        _print_bucket_table(session, client, buckets)
    else:
        absence = "Your key sees no buckets" if has_hidden else "There are no buckets"
        print_message(t"{absence}. Create one with `dynamo bucket make NAME`.")
    if has_hidden:
        note_partial_buckets()


def _print_bucket_table(
    session: Session, client: NodeClient, buckets: list[CountedBucketJson]
) -> None:
    is_exact = all(bucket.exact is not False for bucket in buckets)
    code_names = {
        c.bucket: codes.format_code(c) for c in codes.fetch_codes(client) if c.code != "off"
    }
    summaries = list(map(_summarize_anonymous_access, buckets))
    has_open_bucket = any(summaries)
    has_quota = any(bucket.max_bytes is not None for bucket in buckets)
    rows = [
        (
            bucket.name + "/",
            _mark_approximate(bucket, render_number(bucket.objects)),
            _mark_approximate(bucket, render_size(bucket.bytes)),
            str(bucket.n or "default"),
            *([code_names.get(bucket.name, "off")] if code_names else []),
            bucket.conflicts,
            render_local_time(bucket.created, session.timing.wall())
            + (" (undeleted)" if bucket.undeleted else ""),
            *(
                [(summary or MISSING) if bucket.anonymous_access is not UNSET else "not shown"]
                if has_open_bucket
                else []
            ),
            *([_describe_quota(bucket)] if has_quota else []),
        )
        for bucket, summary in zip(buckets, summaries, strict=True)
    ]
    header = (
        "BUCKET",
        "FILES",
        "SIZE",
        "REPLICAS",
        *(["CODE"] if code_names else []),
        "CONFLICTS",
        "CREATED",
        *(["WITHOUT A KEY"] if has_open_bucket else []),
        *(["QUOTA"] if has_quota else []),
    )
    print_table(header, rows, right="FILES SIZE QUOTA")
    if not is_exact:
        click.echo(
            "~ approximate: a node is down or still counting, or the bucket has many versions"
        )


def _describe_quota(bucket: CountedBucketJson) -> str:
    """Return the share of its quota that a bucket uses, such as "95 % of 20 MB"."""
    max_bytes = bucket.max_bytes
    if max_bytes is None:
        return MISSING
    if bucket.bytes is None:
        return render_size(max_bytes)
    percent = percent_used(bucket.bytes, max_bytes)
    return _mark_approximate(bucket, f"{percent} % of {render_size(max_bytes)}")


def _describe_contents(bucket: CountedBucketJson | None) -> str:
    """Describe a bucket's contents for the delete confirmation."""
    if bucket is None or (count := bucket.objects) is None:
        return "all files"
    files = format_count(count, "file")
    files = f"its {files}" if bucket.exact is not False else f"all files (about {count:,})"
    return f"{files}, with all old versions" if (bucket.versions or 0) > count else files


def _mark_approximate(bucket: CountedBucketJson, cell: str) -> str:
    """Prefix `cell` with "~" if the bucket's totals are approximate."""
    return cell if cell == MISSING or bucket.exact is not False else f"~{cell}"


def _check_name(name: str) -> str:
    name = name.removesuffix("/")
    if not name or "/" in name:
        raise click.UsageError(f"{name!r} is not a valid bucket name. It must not contain a slash.")
    return name


def _properties_body(properties: dict[str, Any]) -> dict[str, Any]:
    """Return the properties that the user specified, as a request body."""
    specified = {name: value for name, value in properties.items() if value is not None}
    return {name: None if value in CLEARING else value for name, value in specified.items()}
