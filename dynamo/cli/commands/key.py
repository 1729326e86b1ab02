"""The subcommands `dynamo key make`, `allow`, `disallow`, `rotate`, `rm` and `ls`."""

import json
import shlex
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, cast

import click
from msgspec.structs import replace

from dynamo import api
from dynamo.api.keys import KeyJson, LastUseJson, MadeKeyJson, RightName
from dynamo.cli.keys.key_import import import_keys
from dynamo.cli.keys.key_lookup import ALL, describe_grants, fetch_keys, find_key, select_key
from dynamo.cli.keys.key_policy import check, policy
from dynamo.cli.keys.service_account_rules import (
    append_account,
    format_accounts,
    list_service_accounts,
)
from dynamo.cli.keys.service_accounts import (
    warn_of_accounts,
    warn_of_valid_accounts,
    with_accounts_option,
)
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import DURATION, warn_of_ambiguous_point
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.login import read_login, read_piped_line, store_login
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.features.access.rules.grant_review import (
    explain_raw_prefix,
    is_raw_prefix,
    list_grant_warnings,
)
from dynamo.text.keys import join_id_and_secret
from dynamo.text.phrases import (
    MISSING,
    escape_control_chars,
    iso_to_epoch_seconds,
    render_duration,
    render_local_time,
    render_names,
)
from dynamo.text.timestamps import read_deadline

RIGHTS = {
    "read": "Allow reading and listing files in this bucket or folder. '*' means all current and "
    "future buckets.",
    "write": "Allow writing and deleting files in this bucket or folder.",
    "owner": "Grant full control of this bucket.",
}

_OPEN_ACCESS_NOTE = (
    "The cluster also serves clients without a key. To require keys, set `access: keys` on all "
    "nodes."
)

_Grant = tuple[StoredPath, RightName]


def with_grant_options(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Add the --read, --write and --owner options to a command, and --raw-prefix."""
    callback = click.option(
        "--raw-prefix",
        is_flag=True,
        help="Accept a prefix without a final slash. photos/a1 then also covers photos/a17/.",
    )(callback)
    for right, help_text in reversed(RIGHTS.items()):
        callback = click.option(
            f"--{right}",
            multiple=True,
            type=STORED_PATH,
            metavar="BUCKET" if right == "owner" else "BUCKET[/FOLDER/]",
            help=help_text,
        )(callback)
    return callback


def _read_secret(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    if text != "-":
        return text
    return (
        click.prompt("Secret", hide_input=True, err=True)
        if sys.stdin.isatty()
        else read_piped_line()
    )


with_secret = click.option(
    "--secret",
    callback=_read_secret,
    help="Use this secret instead of a random one. - reads it from standard input.",
)


with_observe_option = click.option(
    "--observe",
    is_flag=True,
    help="Allow seeing the cluster's status, metrics, requests and audit log. These show the "
    "names of buckets, files and keys, but no content or secret.",
)


@click.group(cls=AliasGroup)
def command() -> None:
    """Manage access keys and their permissions."""


command.add_command(import_keys)
command.add_command(policy)
command.add_command(check)


def _read_expiry(text: str, now: float) -> str:
    """Parse --expires into an RFC 3339 timestamp."""
    try:
        seconds = read_deadline(text, now, is_local=True) / 1000
        if seconds <= now:
            raise ValueError("is in the past; give a later time, including the year")
        warn_of_ambiguous_point(text)
        return datetime.fromtimestamp(seconds, UTC).isoformat()
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}.", param_hint="'--expires'") from None


@command.command("make")
@click.argument("name")
@with_grant_options
@click.option("--create-buckets", is_flag=True, help="Allow the key to create and own buckets.")
@with_observe_option
@click.option("--expires", metavar="TIME", help="Expiry of the key, such as 90d or 2027-01-31.")
@click.option("--email", default="", help="Email address that identifies the key in S3 ACLs.")
@click.option("--id", "key_id", help="Use this key ID instead of a random one.")
@click.option(
    "--reuse-id",
    is_flag=True,
    help="Accept the ID of a revoked key. The new key gets that key's buckets, and what policies "
    "and ACLs allow it.",
)
@with_secret
@with_cluster
def make(
    session: Session,
    name: str,
    create_buckets: bool,
    observe: bool,
    expires: str | None,
    email: str,
    key_id: str | None,
    reuse_id: bool,
    secret: str | None,
    raw_prefix: bool,
    **rights: tuple[str],
) -> None:
    """Create an access key and print it. NAME is a display name."""
    expires_at = None if expires is None else _read_expiry(expires, session.timing.wall())
    client = session.client()
    original = Originals(client, is_needed=session.as_json)
    grants = list(_read_grants(rights))
    _check_new_key(client, name, key_id, grants, raw_prefix)
    body = api.keys.NewKeyJson(
        name, expires_at, create_buckets, observe, email or "", key_id, secret, reuse_id=reuse_id
    )
    response = client.call(api.keys.create_key(body), repeat=False)
    new_key = response.value
    quoted_id = shlex.quote(new_key.id)
    try:
        _add_grants(client, new_key.id, grants, raw_prefix)
        if observe and not new_key.observe:  # The key existed, with this ID and secret.
            _set_observe(client, new_key.id, observe=True)
    except Failure as failure:
        advice = f"The key is not usable. `dynamo key rm {quoted_id}` removes it."
        if secret is not None:
            advice = "The key lacks permissions. Run this command again."
        raise Failure(
            t"{failure.message:lines} {advice}", failure.exit_code, failure.code
        ) from None
    if session.as_json:
        document = response.json()
        with suppress(Failure):  # The secret must be shown in any case.
            document |= original(find_key(client, new_key.id))
        click.echo(json.dumps(document, ensure_ascii=False))
    else:
        _print_key(new_key, is_user_supplied=secret is not None)
    if not session.login.has_credentials:
        # The request succeeded without an admin token, so the node's access is open.
        click.echo(_OPEN_ACCESS_NOTE, err=True)
    if not (observe or grants or create_buckets or reuse_id):
        _suggest_permissions(quoted_id)


def _set_observe(client: NodeClient, key_id: str, *, observe: bool) -> None:
    client.call(api.keys.set_key_observe(key_id, api.keys.KeyObserveJson(observe=observe)))


def _suggest_permissions(quoted_id: str) -> None:
    print_message(
        t"The key has no permissions yet. Give it either a policy or grants:\n"
        t"    dynamo key policy {quoted_id} FILE\n"
        t"    dynamo key allow {quoted_id} --read BUCKET --write BUCKET\n"
        t"For private folders, use only a policy. A grant applies to all users of the key."
    )


def _check_new_key(
    client: NodeClient, name: str, key_id: str | None, grants: list[_Grant], raw_prefix: bool
) -> None:
    """Raise `Failure` if a grant would be refused. Warn if another key has this name."""
    for path, _ in grants:
        if path.bucket != ALL:
            client.call(api.buckets.get_bucket(path.bucket))
    keys = fetch_keys(client)
    if not raw_prefix:
        _require_folders(grants, next((key for key in keys if key.id == key_id), None))
    namesake_ids = [key.id for key in keys if key.name == name and key.id != key_id]
    if name and namesake_ids:
        print_message(
            t"The name {name} is also used by "
            t"{render_names(namesake_ids)}, so commands must now refer "
            t"to these keys by ID. To replace a key's secret instead, use `dynamo key rotate`."
        )


def _print_key(key: MadeKeyJson, *, is_user_supplied: bool) -> None:
    """Print a key. A user-supplied secret is omitted, to keep it out of logs."""
    if is_user_supplied:
        template = escape_control_chars(join_id_and_secret(key.id, "SECRET"))
        print_message(t"The key is ready. Pass it to `dynamo login` or DYNAMO_KEY as {template}.")
        return
    click.echo(join_id_and_secret(key.id, key.secret))
    dot_hint = " In the ID, %2E stands for a dot." if "." in key.id else ""
    print_message(
        t"Store this key now, because it is shown only once. Pass the whole value to `dynamo "
        t"login` or DYNAMO_KEY. For S3, the part before the dot is the access key ID, and the "
        t"rest is the secret.{dot_hint}"
    )


@command.command("rotate")
@click.argument("key")
@click.option(
    "--overlap",
    type=DURATION,
    metavar="TIME",
    help="Keep the old secret valid this long, such as 1h.",
)
@with_secret
@with_yes_option
@with_cluster
def rotate(session: Session, key: str, overlap: int | None, secret: str | None, yes: bool) -> None:
    """Replace a key's secret, and print the new one.

    KEY is a name or ID. The key keeps its ID, permissions and buckets. Without --overlap, the old
    secret and its presigned URLs stop working immediately.
    """
    client = session.client()
    keys = fetch_keys(client)
    access_key = select_key(keys, key)
    expiry = f"after {render_duration(overlap)}" if overlap else "immediately"
    if not overlap:
        confirm(t"Rotate the key {_name_and_id(access_key)}? Its old secret expires {expiry}.", yes)
    body = api.keys.KeyRotationJson(secret, overlap or 0)
    # A retry would rotate again, and invalidate the secret that clients still use.
    try:
        response = client.call(api.keys.rotate_key(access_key.id, body), repeat=False)
    except Failure as failure:
        if failure.is_outcome_unknown and overlap:
            failure.add_advice(
                t"If it was, the old secret expires {expiry}, or immediately at the next rotation. "
                t"To avoid an outage, move its clients to a new key from `dynamo key make`."
            )
        raise
    new_key = response.value
    saved_login = read_login()
    if session.as_json:
        session.print_response(response)
    else:
        _print_key(new_key, is_user_supplied=secret is not None)
        print_message(t"The old secret expires {expiry}.")
    accounts = list_service_accounts(keys, access_key.id)
    advice = "If those may have leaked too, rotate each of them."
    warn_of_accounts(session, access_key.id, accounts, "keep their secrets", advice)
    if saved_login == session.login and saved_login.key.startswith(
        join_id_and_secret(new_key.id, "")
    ):
        store_login(saved_login._replace(key=join_id_and_secret(new_key.id, new_key.secret)))
        click.echo("Your saved login now uses the new secret.", err=True)


@command.command("allow")
@click.argument("key")
@with_grant_options
@with_observe_option
@with_cluster
def allow(
    session: Session, key: str, observe: bool, raw_prefix: bool, **rights: tuple[str]
) -> None:
    """Grant permissions to a key. KEY is its name or its id."""
    grants = list(_read_grants(rights))
    if not (grants or observe):
        raise click.UsageError("Specify a permission, such as --read photos.")
    client = session.client()
    access_key = find_key(client, key)
    if not raw_prefix:
        _require_folders(grants, access_key)
    if observe:
        _set_observe(client, access_key.id, observe=True)
    _add_grants(client, access_key.id, grants, raw_prefix)
    if access_key.policy:
        click.echo("The key's policy may still deny access. See `dynamo key check`.", err=True)


@command.command("disallow")
@click.argument("key")
@click.argument("place", type=STORED_PATH, metavar="[BUCKET[/PREFIX]]", required=False)
@click.option("--observe", is_flag=True, help="Remove the permission to observe the cluster.")
@with_accounts_option
@with_cluster
def disallow(
    session: Session, key: str, place: str | None, observe: bool, includes_accounts: bool
) -> None:
    """Remove a key's grants in a bucket, or its permission to observe.

    With a prefix, remove only the grants for that prefix. '*' removes the grants that apply to all
    buckets. A key always owns the buckets that it has created, and the first key also owns those
    that the admin token creates.
    """
    if place is None and not observe:
        raise click.UsageError("Specify a bucket, or --observe.")
    path = None if place is None else parse_path(place)
    client = session.client()
    keys = fetch_keys(client)
    key_id = select_key(keys, key).id
    accounts = list_service_accounts(keys, key_id)
    for grantee_id in (key_id, *(account.id for account in accounts if includes_accounts)):
        if observe:
            _set_observe(client, grantee_id, observe=False)
        if path is not None:
            query: api.keys.GrantFilter = {"prefix": path.key} if path.key else {}
            if _means_all_buckets(client, path.bucket):
                client.call(api.keys.take_rights_in_all(grantee_id, query))
            else:
                client.call(api.keys.take_rights(path.bucket, grantee_id, query))
    if path is None:
        return
    access_key = find_key(client, key_id)
    _report_remaining_grants(client, access_key, path.bucket)
    if access_key.policy:
        click.echo("The key's policy may still allow access. See `dynamo key check`.", err=True)
    if includes_accounts:
        state = "may still have access through their policies or other grants"
        warn_of_accounts(session, key_id, accounts, state, "See `dynamo key check`.")
    else:
        warn_of_accounts(session, key_id, accounts, "keep their permissions")


def _report_remaining_grants(client: NodeClient, key: KeyJson, bucket: str) -> None:
    """A mistyped prefix removes nothing, and nothing removes the ownership of a bucket."""
    grants = [right for right in key.rights if right.bucket == bucket]
    if grants and client.call(api.keys.list_rights(bucket)).value.owner == key.id:
        warn(
            t"The key still has full access to {bucket}, because it owns the "
            t"bucket. A key owns the buckets that it has created, and the first key also those of "
            t"the admin token. To end its access, give its clients another key, and run `dynamo "
            t"key rm {shlex.quote(key.id)}`."
        )
    elif rights := ", ".join(
        describe_grants(replace(key, rights=grants, create_buckets=False, observe=False))
    ):
        print_message(t"The key still has these grants in the bucket: {rights}")


@command.command("rm")
@click.argument("key")
@with_accounts_option
@with_yes_option
@with_cluster
def revoke(session: Session, key: str, includes_accounts: bool, yes: bool) -> None:
    """Revoke a key permanently. KEY is its name or its id.

    The service accounts of a user from MinIO are keys of their own. The command names them, and
    asks whether to revoke them too. With --yes alone, they stay valid.
    """
    client = session.client()
    keys = fetch_keys(client)
    accounts = list_service_accounts(keys, key)
    is_revoked_user = bool(accounts) and all(other.id != key for other in keys)
    if is_revoked_user and includes_accounts:
        confirm(t"Revoke {_name_accounts(key, accounts)}? Their clients will lose access.", yes)
        _revoke_keys(session, client, accounts)
        return
    if is_revoked_user:
        warn_of_valid_accounts(session, key, accounts)
    access_key = select_key(keys, key)
    user = access_key.id
    accounts = list_service_accounts(keys, user)
    subject = f"the key {_name_and_id(access_key)}? Its"
    if accounts and includes_accounts:
        subject = f"the key {_name_and_id(access_key)} and {_name_accounts(user, accounts)}? Their"
    confirm(t"Revoke {subject} clients will lose access.", yes)
    if accounts and not (includes_accounts or yes):
        includes_accounts = click.confirm(
            f"Also revoke {_name_accounts(user, accounts)}?", err=True
        )
    _revoke_keys(session, client, [*(accounts if includes_accounts else ()), access_key])
    if not includes_accounts:
        warn_of_valid_accounts(session, user, accounts)


def _name_accounts(user: str, accounts: list[KeyJson]) -> str:
    return escape_control_chars(f"the service accounts of {user}: {format_accounts(accounts)}")


def _revoke_keys(session: Session, client: NodeClient, keys: list[KeyJson]) -> None:
    """Revoke keys in their order, and report the response for the last one."""
    for key in keys:
        # The key existed a moment ago, so a 404 means that an earlier attempt revoked it.
        response = client.call(api.keys.revoke_key(key.id), accept=(404,))
    revocation = response.value if response.status == 200 else None
    message = ""
    if revocation:
        members = revocation.known_to
        verb = "rejects" if len(members) == 1 else "reject"
        message = (
            f"{render_names(members)} {verb} the key{'s' if len(keys) > 1 else ''} from now on."
        )
    if revocation and revocation.unknown_to:
        message += (
            f" {render_names(revocation.unknown_to)} cannot be reached, and will apply the "
            "revocation later."
        )
    session.report_result(response, message)


@command.command("ls")
@with_cluster
def list_keys(session: Session) -> None:
    """List all keys, with their permissions and the hour of their last use.

    "not since" means that earlier records are incomplete, for example because a node has crashed
    or left. "unknown" means that a node's record is missing now.
    """
    response = session.client().call(api.keys.list_keys())
    if session.as_json:
        session.print_response(response)
        return
    listing = response.value
    keys = listing.keys
    if not keys:
        click.echo("There are no keys. Create one with `dynamo key make NAME`.", err=True)
        return
    now = session.timing.wall()
    rows = [
        (
            key.name,
            key.id,
            "never" if key.expires is None else render_local_time(key.expires, now),
            _describe_last_use(key.last_use, now) if key.last_use else MISSING,
            append_account(_summarize_permissions(key), key.service_account),
        )
        for key in keys
    ]
    print_table(("NAME", "ID", "EXPIRES", "LAST USED", "PERMISSIONS"), rows, wrapped="PERMISSIONS")
    reasons = {member.node: member.why for member in listing.silent}
    for reason in dict.fromkeys(reasons.values()):
        nodes = render_names([node for node in reasons if reasons[node] == reason])
        warn(t"The uses of keys through {nodes} are unknown ({reason}).")


def _describe_last_use(last_use: LastUseJson, now: float) -> str:
    """Return a text such as "today 15:00-16:00", or "not since today 15:37"."""
    hour = ""
    if (start := iso_to_epoch_seconds(last_use.hour)) is not None:
        end = datetime.fromtimestamp(start + 3600)
        hour = f"{render_local_time(last_use.hour, now)}-{end:%H:%M}"
    if last_use.status == "used":
        return hour
    if last_use.status == "never":
        return "never"
    text = "unknown"
    if last_use.status == "not_since":
        text = f"not since {render_local_time(last_use.unused_since, now)}"
    return f"{text} (used {hour})" if hour else text


def _summarize_permissions(key: KeyJson) -> str:
    if key.disabled:
        return "disabled"
    documents = key.policy.documents if key.policy else ()
    policies = [f"policy {name}".strip() for name in documents]
    if key.policy and key.policy.session:
        policies.append("limited by a session policy")
    return ", ".join((*describe_grants(key), *policies)) or "none"


def _read_grants(rights: Mapping[str, Iterable[str]]) -> Iterable[_Grant]:
    """Yield a (path, permission) pair for each --read, --write and --owner option."""
    for right, path_texts in rights.items():
        for text in path_texts:
            path = parse_path(text)
            if right == "owner" and path.key:
                raise click.UsageError(
                    f"Ownership applies to a whole bucket. Use --owner {path.bucket}."
                )
            yield path, cast("RightName", right)


def _require_folders(grants: list[_Grant], key: KeyJson | None) -> None:
    """Refuse a raw prefix that the key lacks, as the node would, but before any change."""
    old_grants = set()
    if key is not None:
        old_grants = {(grant.bucket, grant.prefix, grant.right) for grant in key.rights}
        old_grants |= {(ALL, grant.prefix, grant.right) for grant in key.in_all_buckets}
    for path, right in grants:
        if is_raw_prefix(path.key) and (path.bucket, path.key, right) not in old_grants:
            reason = explain_raw_prefix(path.bucket, path.key, "add --raw-prefix")
            message = f"{escape_control_chars(reason)} Nothing was changed."
            raise Failure(message, EXIT_USAGE, "raw_prefix")


def _add_grants(client: NodeClient, key_id: str, grants: list[_Grant], raw_prefix: bool) -> None:
    for target, right in grants:
        is_raw = raw_prefix and is_raw_prefix(target.key)
        body = api.keys.NewRightJson(right, target.key or None, is_raw)
        if _means_all_buckets(client, target.bucket):
            client.call(api.keys.give_right_in_all(key_id, body))
        else:
            client.call(api.keys.give_right(target.bucket, key_id, body))
        for warning in list_grant_warnings(target.bucket, target.key):
            warn(t"{warning.message}")


def _means_all_buckets(client: NodeClient, bucket: str) -> bool:
    """Return True for `*`, unless a bucket has that name."""
    return bucket == ALL and client.call(api.buckets.get_bucket(ALL), accept=(404,)).status == 404


def _name_and_id(key: KeyJson) -> str:
    return f"{escape_control_chars(key.name)} ({key.id})" if key.name else str(key.id)
