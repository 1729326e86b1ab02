"""The subcommand `dynamo key import`."""

import json
from dataclasses import asdict, dataclass, field, replace
from shlex import quote
from zipfile import BadZipFile, ZipFile

import click

from dynamo import api
from dynamo.api.errors import ProblemDocument
from dynamo.api.keys import KeyJson
from dynamo.cli.keys.key_lookup import describe_grants, fetch_keys, warn_if_open
from dynamo.cli.keys.service_account_rules import append_account, list_service_accounts
from dynamo.cli.keys.service_accounts import warn_of_accounts, warn_of_valid_accounts
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.client.calls import decode_reply
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import escape_control_chars, format_count, render_names
lazy from dynamo.cli.keys.minio_export import (
    INVALID_EXPORT_ERRORS,
    ROOT_KEY_NAME,
    ExportedKey,
    explain_unknown_expiry,
    list_external_users,
    list_keys,
    read_export,
)

_DIFFERENCES = (
    "Unlike in MinIO, a Deny in a bucket policy also applies to access keys. ACL headers are "
    "ignored for imported keys, as in MinIO, but take effect for all other keys."
)
_REVOKED = "Not imported, because it was revoked here."
_KEPT = "Its {} was changed here, and is kept."


@dataclass
class _ImportReport:
    """The import result for one key. Any entry in `problems` makes the command fail."""

    id: str
    outcome: str = "failed"
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


@click.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--root-user",
    metavar="NAME",
    help="MinIO's root user, whose access keys get all permissions. Not needed if a key here has "
    "this id and owns all buckets.",
)
@click.option(
    "--keep-missing",
    is_flag=True,
    help="Do not disable imported keys that FILE lacks, such as those of another MinIO.",
)
@with_yes_option
@with_cluster
def import_keys(
    session: Session, file: str, root_user: str | None, keep_missing: bool, yes: bool
) -> None:
    """Import MinIO's users and access keys with their secrets and policies.

    FILE is from `mc admin cluster iam export`. Whatever cannot be imported is named, and the exit
    status is 1. A repeated import follows changes in MinIO, but keeps revocations, secrets and
    policies that were set here.
    """
    client = session.client()
    existing_keys = {key.id: key for key in fetch_keys(client)}
    root_ids = [name for name, key in existing_keys.items() if _is_root(key)]
    root_users = [root_user] if root_user else root_ids
    keys, external_users = _read_export_file(file, root_users)
    if not keep_missing:
        imported_ids = {name for name, key in existing_keys.items() if key.imported}
        # No export has the root user, so no later import could enable its key again.
        missing_ids = sorted(imported_ids - {*root_ids, *root_users, *(key.id for key in keys)})
        keys += [_make_missing_key(existing_keys[key_id]) for key_id in missing_ids]
    if not session.as_json:
        rows = [(key.id, describe_policies(key)) for key in keys]
        print_table(("ID", "POLICIES"), rows, wrapped="POLICIES")
    print_message(t"Warning: {_DIFFERENCES}")
    warn_if_open(client)
    if keys:
        confirm(t"Import {format_count(len(keys), 'key')}?", yes)
    problems = ["LDAP and OpenID identities are not supported."]
    reports = [_print_report(_ImportReport(name, problems=problems)) for name in external_users]
    revoked_ids = set()
    for key in keys:  # Users come before their service accounts.
        if key.disabled:
            report = _disable_key(client, key)
        elif key.user in revoked_ids and key.id not in existing_keys:
            reason = f"Not imported, because its user {key.user} was revoked here."
            report = _ImportReport(key.id, "skipped", [reason])
        else:
            report = _import_with_expiry(client, key, existing_keys.get(key.id))
        if report.warnings == [_REVOKED]:
            revoked_ids.add(key.id)
        reports.append(_print_report(report))
    _warn_of_remaining_accounts(session, client, reports)
    if session.as_json:
        click.echo(json.dumps({"keys": [*map(asdict, reports)], "warnings": [_DIFFERENCES]}))
    outcomes = [report.outcome for report in reports]
    counts = ", ".join(f"{outcomes.count(outcome)} {outcome}" for outcome in sorted(set(outcomes)))
    print_message(t"Keys: {counts or 'none in the export'}.")
    if failed_ids := [report.id for report in reports if report.problems]:
        raise Failure(
            t"The permissions of {render_names(failed_ids)} may differ from "
            t"MinIO's, as explained above. `dynamo key policy KEY FILE` sets another policy."
        )


def _make_missing_key(key: KeyJson) -> ExportedKey:
    missing_key = ExportedKey(key.id, disabled="it is no longer in the export")
    if account := key.service_account:
        missing_key.user, missing_key.account_name = account.user, account.name
    return missing_key


def _warn_of_remaining_accounts(
    session: Session, client: NodeClient, reports: list[_ImportReport]
) -> None:
    """Name the service accounts that have more access than their user has here."""
    keys = fetch_keys(client)
    for report in reports:
        user = report.id
        if report.outcome in ("disabled", "skipped"):
            warn_of_valid_accounts(session, user, list_service_accounts(keys, user))
        elif _KEPT.format("policy") in report.warnings:
            accounts = filter(_has_imported_policy, list_service_accounts(keys, user))
            advice = f"`dynamo key policy {quote(user)} FILE --service-accounts` replaces them."
            warn_of_accounts(session, user, accounts, "have its policies from MinIO", advice)


def _has_imported_policy(key: KeyJson) -> bool:
    return key.policy is not None and "" not in key.policy.documents


def _read_export_file(file: str, root_users: list[str]) -> tuple[list[ExportedKey], list[str]]:
    try:
        with ZipFile(file) as archive:
            export = read_export(archive)
        return list(list_keys(export, root_users)), list_external_users(export)
    except (OSError, BadZipFile, *INVALID_EXPORT_ERRORS):
        message = f"{escape_control_chars(file)} is not a file of `mc admin cluster iam export`."
        raise Failure(message, EXIT_USAGE) from None


def _is_root(key: KeyJson) -> bool:
    """Return True for the root key that a migration has added, or a key that owns all buckets."""
    if key.imported:
        return bool(key.name == ROOT_KEY_NAME)
    owns_all = any(grant.right == "owner" for grant in key.in_all_buckets)
    return owns_all and not (key.policy or key.disabled)


def describe_policies(key: ExportedKey) -> str:
    limit = ", limited by a session policy" if key.session_policy else ""
    policies = (", ".join(key.policies) or "none") + limit
    expiry = ", expiry unknown" if key.is_expiry_unknown else ""
    text = f"disabled: {key.disabled}" if key.disabled else policies + expiry
    return append_account(text, key.service_account)


def _print_report(report: _ImportReport) -> _ImportReport:
    for warning in report.warnings:
        print_message(f"Warning: {report.id}: {warning}")
    for problem in report.problems:
        print_message(f"{report.id}: {problem}")
    return report


def _disable_key(client: NodeClient, key: ExportedKey) -> _ImportReport:
    response = client.call(
        api.key_policies.disable_minio_key(
            key.id, api.key_policies.KeyDisablingJson(secret=key.secret)
        ),
        accept=(400, 404, 409),
    )
    doubts = [key.doubt] if key.doubt else []
    if response.status == 204:
        return _ImportReport(key.id, "disabled", [f"Disabled, because {key.disabled}."], doubts)
    problem = decode_reply(response.body, ProblemDocument)
    if problem.code == "no_such_key":
        return _ImportReport(key.id, "skipped", [f"Not imported, because {key.disabled}."], doubts)
    reason = f"Not disabled here, although {key.disabled}. {problem.detail}"
    return _ImportReport(key.id, problems=[reason])


def _import_with_expiry(
    client: NodeClient, key: ExportedKey, existing_key: KeyJson | None
) -> _ImportReport:
    """Import a key. If its expiry is unknown, keep the one that it has here."""
    if key.is_expiry_unknown and existing_key is not None:
        key = replace(key, expires=existing_key.expires)
    report = import_key(client, key, existing_key)
    if key.is_expiry_unknown and not key.expires and report.outcome not in ("skipped", "failed"):
        report.problems.append(f"It never expires here. {explain_unknown_expiry(key.user)}")
    return report


def import_key(client: NodeClient, key: ExportedKey, existing_key: KeyJson | None) -> _ImportReport:
    body = api.key_policies.KeyImportJson(
        key.secret or "", key.user, key.policies, key.session_policy, key.expires, key.account_name
    )
    response = client.call(api.key_policies.import_minio_key(key.id, body), accept=(400, 409, 413))
    if response.status != 200:
        return _ImportReport(key.id, problems=[decode_reply(response.body, ProblemDocument).detail])
    result = response.value
    if result.outcome == "revoked":
        return _ImportReport(key.id, "skipped", [_REVOKED])
    warnings = [_KEPT.format(part) for part in result.kept]
    report = _ImportReport(key.id, result.outcome, warnings)
    if "policy" in result.kept:
        return report
    report.problems += key.problems
    policy_text = "".join((*key.policies.values(), key.session_policy)).lower()
    if "aws:sourceip" in policy_text or "aws:securetransport" in policy_text:
        report.warnings.append(
            "aws:SourceIp and aws:SecureTransport describe the connection to the node. "
            "X-Forwarded headers count only from `http.trusted_proxies`."
        )
    if existing_key is not None and (grants := ", ".join(describe_grants(existing_key))):
        # An imported key may have grants in place of its policies, and they may be wider.
        (report.warnings if existing_key.imported else report.problems).append(
            f"Besides its policies it has these grants: {grants}. See `dynamo key disallow`."
        )
    return report
