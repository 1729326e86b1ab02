"""The subcommands `dynamo bucket make`, `set`, `show`, `rm`, `undelete`, `purge` and `ls`."""

import json
import secrets
import shlex
import sys
from collections.abc import Callable
from typing import Any

import click

from dynamo.cli import deleted_buckets
from dynamo.cli import erasure_coding as codes
from dynamo.cli.bucket_requests import fetch_properties, fetch_settings
from dynamo.cli.bucket_settings import describe_settings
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
from dynamo.cli.support.terminal import print_table, print_text
from dynamo.cli.version_retention import list_earlier_expiries
from dynamo.client.failure import Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient, quote_segment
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

QUORUM_PROPERTIES = ("n", "r", "w", "conflicts", "quorum")
"""The properties that decide how many nodes a request needs."""


DEFAULT = "default"
"""The option value that resets a property to the cluster default."""

UNSET = (DEFAULT, "no", "none")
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
    path = _bucket_path(name)
    if s3:
        _check_s3_options(name.removesuffix("/"), properties)
        properties |= S3_PROPERTIES
    # A PUT would succeed for a bucket that exists with these properties.
    if client.request("GET", path, accept=(404,)).status != 404:
        raise Failure(
            f"Bucket {escape_control_chars(name)} already exists. Use `dynamo bucket set` to "
            "change it."
        )
    settings = _pop_versioning_settings(properties)
    code = codes.pop_code_options(properties)
    if _needs_versioning(settings):
        raise click.UsageError(_KEEPS_NOTHING)
    if settings.get("versioning") == "on":
        if properties["conflicts"] == "siblings":
            raise click.UsageError("A bucket with versioning cannot keep siblings.")
        properties["conflicts"] = properties["conflicts"] or "latest"
    response = client.request("PUT", path, body=_properties_body(properties))
    print_warnings(response)
    if settings:
        print_warnings(client.request("PUT", f"{path}/settings", body=settings))
    message = f"Bucket {escape_control_chars(name)} created."
    if code:
        partial_outcome = (
            f"{message} Erasure coding is not enabled; use `dynamo bucket set` to enable it."
        )
        status = codes.set_code(client, path, code, partial_outcome).json()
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
    path = _bucket_path(name)
    changes = _properties_body(properties)
    if not (changes or settings or code):
        raise click.UsageError("Specify what to change, such as --n 3.")
    bucket = fetch_properties(client, path, is_changing=bool(changes))
    if settings.get("versioning") == "on" and (bucket | changes).get("conflicts") == "siblings":
        raise Failure(escape_control_chars(advise_versioning(bucket["name"], "siblings")))
    if _needs_versioning(settings):
        state = fetch_settings(client, path, "versioning", is_needed=False).get("versioning")
        if state == "off":
            raise Failure(_KEEPS_NOTHING)
    if changes.get("conflicts") == "latest" != bucket["conflicts"]:
        confirm(ask_to_discard_siblings(escape_control_chars(name)), yes)
    is_n_confirmed = "n" in changes and not yes and _confirm_shortage(client, path, changes["n"])
    if changes:
        response = client.request("PATCH", path, body=changes)
        print_warnings(response, except_for=["conflicts", *["n"] * is_n_confirmed])
    if "public" in changes and not (changes["public"] or bucket.get("public")):
        _warn_if_still_open(bucket)  # The node warns only of what a request changes.
    if settings:
        response = client.request("PUT", f"{path}/settings", body=settings)
        print_warnings(response)
    if "old_versions" in settings:
        fields = "lifecycle,old_versions,other_rules"
        _warn_of_earlier_expiries(fetch_settings(client, path, fields, is_needed=False))
    message = f"Bucket {escape_control_chars(name)} updated."
    if code:
        partial_outcome = (
            "All settings except erasure coding were updated." if changes or settings else ""
        )
        response = codes.set_code(client, path, code, partial_outcome)
        message = _append_code_summary(message, response.json())
    elif "n" in changes:
        # The replication factor affects the fault tolerance of erasure-coded files.
        status = client.get_json_or_none(f"{path}/code", (403,))
        if status and status["code"] != "off":
            message = _append_code_summary(message, status)
    session.report_result(response, message)
    if not changes.keys().isdisjoint(QUORUM_PROPERTIES):
        _warn_if_unavailable(session, name.removesuffix("/"))


def _needs_versioning(settings: dict[str, Any]) -> bool:
    """Return True if the settings keep old versions, but do not turn versioning on."""
    return bool(settings.get("old_versions")) and settings.get("versioning") != "on"


def _warn_if_still_open(bucket: dict[str, Any]) -> None:
    if summary := (bucket.get("anonymous_access") or {}).get("summary"):
        warn(
            f"Bucket {escape_control_chars(bucket['name'])} stays public through its policy or "
            f"ACL: without a key, anyone can {summary}. Change these, or set a public access block."
        )


def _warn_of_earlier_expiries(settings: dict[str, Any]) -> None:
    for expiry in list_earlier_expiries(settings, settings.get("old_versions")):
        warn(escape_control_chars(f"{expiry.describe()} `dynamo bucket show` lists the rules."))


def _warn_if_unavailable(session: Session, name: str) -> None:
    """Warn if the bucket's settings need more nodes than are up."""
    try:
        health = session.client().get_once("/readyz").json()
    except Failure, NetworkError:
        return  # The change has succeeded all the same.
    buckets = health.get("unavailable_buckets", {})
    labels = {"read": "reads", "write": "writes", "list": "listings"}
    if kinds := [label for kind, label in labels.items() if name in buckets.get(kind, ())]:
        warn(
            f"With these settings, requests fail now in bucket {escape_control_chars(name)} "
            f"({', '.join(kinds)}). Run `dynamo status` for the cause and what to do."
        )


def _append_code_summary(message: str, status: Any) -> str:
    return "\n".join([message, *map(escape_control_chars, codes.describe_coding_status(status))])


@command.command("show")
@click.argument("name", type=STORED_PATH)
@with_cluster
def show_bucket(session: Session, name: str) -> None:
    """Show a bucket's effective settings, disk usage and fault tolerance."""
    client = session.client()
    path = _bucket_path(name)
    bucket = client.request("GET", path).json()
    # Not every client may read all settings.
    settings_response = client.request("GET", f"{path}/settings", accept=(401, 403))
    settings = settings_response.json() if settings_response.status == 200 else None
    if session.as_json:
        click.echo(json.dumps(bucket | {"settings": settings}, ensure_ascii=False))
        return
    if settings_response.status == 403:
        settings = fetch_settings(client, path, "readable", is_needed=False)
    code = client.request("GET", f"{path}/code").json()
    rows = [
        ("files", _mark_approximate(bucket, render_number(bucket.get("objects")))),
        ("size", _mark_approximate(bucket, render_size(bucket.get("bytes")))),
        *describe_settings(bucket, settings or {}),
        *[("undeleted", "yes")] * bucket.get("undeleted", False),
        *codes.code_summary_fields(code),
    ]
    print_table(("BUCKET", bucket["name"]), rows, wrapped=bucket["name"])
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
        settings["old_versions"] = {"days": retention_s // DAY_S}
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
    path = _bucket_path(name)
    name = name.removesuffix("/")
    deleted_namesakes = deleted_buckets.fetch_deleted(client, name) if purge else []
    try:
        bucket = fetch_properties(client, path)
    except Failure as failure:
        if failure.code != "no_such_bucket" or not deleted_namesakes:
            raise
        _purge_deleted(session, name, None, yes)
        return
    action = "Permanently delete" if purge else "Delete"
    confirm(
        f"{action} bucket {escape_control_chars(name)} and {_describe_contents(bucket)}?",
        yes,
    )
    # The bucket existed a moment ago, so a 404 means that an earlier attempt deleted it.
    response = client.request(
        "DELETE", path, {"purge" if purge else "recursive": "true"}, accept=(404,)
    )
    if response.status != 404:
        session.report_result(response, "")
    shows_undo = sys.stderr.isatty() and not purge
    if shows_undo and (retained_buckets := deleted_buckets.fetch_deleted(client, name)):
        expiry = render_local_time(retained_buckets[0]["expires"], session.timing.wall())
        undo_command = f"dynamo bucket undelete {escape_control_chars(shlex.quote(name))}"
        click.echo(f"The data is kept until {expiry}. `{undo_command}` restores it.", err=True)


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
    path = _bucket_path(name, deleted_buckets.PATH)
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    response = client.request(
        "POST", f"{path}/undelete", _id_query(which), headers=headers, accept=(409,)
    )
    if response.status == 409:
        problem = response.json()
        advice = (
            " Delete it first with `dynamo bucket rm`. Then find the earlier one with "
            "`dynamo bucket ls --deleted`, and pass its --id."
        )
        raise Failure(
            escape_control_chars(problem["detail"]) + advice * (problem["code"] == "bucket_exists")
        )
    session.report_result(response, f"Bucket {escape_control_chars(name)} is restored.")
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
    path = _bucket_path(name, deleted_buckets.PATH)
    subject = "all deleted buckets" if bucket_id is None else f"deleted bucket {bucket_id}"
    confirm(f"Permanently free the data of {subject} named {escape_control_chars(name)}?", yes)
    response = session.client().request("POST", f"{path}/purge", _id_query(bucket_id), repeat=False)
    session.report_result(response, "")


def _confirm_shortage(client: NodeClient, path: str, copies: int | None) -> bool:
    """On a terminal, ask before a replication factor that does not fit. Return True if it asked."""
    if not sys.stdin.isatty():
        return False
    preview = client.request("PATCH", path, body={"n": copies, "dry_run": True}, accept=(400,))
    for warning in preview.json().get("warnings", ()):
        if warning["kind"] == "lacks_space":
            confirm_or_warn(escape_control_chars(warning["message"]))
            return True
    return False


def _id_query(bucket_id: int | None) -> dict[str, str]:
    return {} if bucket_id is None else {"id": str(bucket_id)}


@command.command("ls")
@click.option("--deleted", is_flag=True, help="List the deleted buckets that can be restored.")
@with_cluster
def list_buckets(session: Session, deleted: bool) -> None:
    """List all buckets."""
    if not deleted:
        print_buckets(session)
        return
    response = session.client().request("GET", deleted_buckets.PATH)
    if session.as_json or not response.json()["buckets"]:
        session.report_result(response, "No deleted buckets are retained.")
    else:
        deleted_buckets.print_deleted(response.json()["buckets"], session.timing.wall())


def print_buckets(session: Session) -> None:
    client = session.client()
    response = client.request("GET", "/v1/buckets")
    has_hidden = is_partial(client, "/v1/buckets", response)
    if session.as_json:
        session.print_response(response)
    elif buckets := response.json()["buckets"]:
        _print_bucket_table(session, client, buckets)
    else:
        absence = "Your key sees no buckets" if has_hidden else "There are no buckets"
        click.echo(f"{absence}. Create one with `dynamo bucket make NAME`.", err=True)
    if has_hidden:
        note_partial_buckets()


def _print_bucket_table(session: Session, client: NodeClient, buckets: list[Any]) -> None:
    is_exact = all(bucket.get("exact", True) for bucket in buckets)
    code_names = {
        c["bucket"]: codes.format_code(c) for c in codes.fetch_codes(client) if c["code"] != "off"
    }
    summaries = [(bucket.get("anonymous_access") or {}).get("summary") for bucket in buckets]
    has_open_bucket = any(summaries)
    has_quota = any(bucket.get("max_bytes") is not None for bucket in buckets)
    rows = [
        (
            bucket["name"] + "/",
            _mark_approximate(bucket, render_number(bucket.get("objects"))),
            _mark_approximate(bucket, render_size(bucket.get("bytes"))),
            str(bucket.get("n") or "default"),
            *[code_names.get(bucket["name"], "off")] * bool(code_names),
            bucket["conflicts"],
            render_local_time(bucket["created"], session.timing.wall())
            + (" (undeleted)" if bucket.get("undeleted") else ""),
            *[(summary or MISSING) if "anonymous_access" in bucket else "not shown"]
            * has_open_bucket,
            *[_describe_quota(bucket)] * has_quota,
        )
        for bucket, summary in zip(buckets, summaries, strict=True)
    ]
    header = (
        "BUCKET",
        "FILES",
        "SIZE",
        "REPLICAS",
        *["CODE"] * bool(code_names),
        "CONFLICTS",
        "CREATED",
        *["WITHOUT A KEY"] * has_open_bucket,
        *["QUOTA"] * has_quota,
    )
    print_table(header, rows, right="FILES SIZE QUOTA")
    if not is_exact:
        click.echo(
            "~ approximate: a node is down or still counting, or the bucket has many versions"
        )


def _describe_quota(bucket: Any) -> str:
    """Return the share of its quota that a bucket uses, such as "95 % of 20 MB"."""
    max_bytes = bucket.get("max_bytes")
    if max_bytes is None:
        return MISSING
    if bucket.get("bytes") is None:
        return render_size(max_bytes)
    percent = percent_used(bucket["bytes"], max_bytes)
    return _mark_approximate(bucket, f"{percent} % of {render_size(max_bytes)}")


def _describe_contents(bucket: Any) -> str:
    """Describe a bucket's contents for the delete confirmation."""
    count = bucket.get("objects")
    if count is None:
        return "all files"
    files = format_count(count, "file")
    files = f"its {files}" if bucket.get("exact", True) else f"all files (about {count:,})"
    return f"{files}, with all old versions" if bucket.get("versions", 0) > count else files


def _mark_approximate(bucket: Any, cell: str) -> str:
    """Prefix `cell` with "~" if the bucket's totals are approximate."""
    return cell if cell == MISSING or bucket.get("exact", True) else f"~{cell}"


def _bucket_path(name: str, base: str = "/v1/buckets") -> str:
    name = name.removesuffix("/")
    if not name or "/" in name:
        raise click.UsageError(f"{name!r} is not a valid bucket name. It must not contain a slash.")
    return f"{base}/{quote_segment(name)}"


def _properties_body(properties: dict[str, Any]) -> dict[str, Any]:
    """Return the properties that the user specified, as a request body."""
    specified = {name: value for name, value in properties.items() if value is not None}
    return {name: None if value in UNSET else value for name, value in specified.items()}
