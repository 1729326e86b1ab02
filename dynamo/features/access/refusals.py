"""The errors for refused operations, which say what was refused and what would allow it."""

from msgspec.structs import replace

from dynamo.errors import AccessDenied
from dynamo.features.access.authorizer import Authorizer
from dynamo.features.access.credentials import NOBODY, Principal
from dynamo.features.access.rules.action_names import class_of, describe_action
from dynamo.features.access.rules.decision import expires_beyond_session
from dynamo.features.access.rules.missing_permission import (
    describe_missing_permission,
    lacks_only_permission,
)
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.session_limits import outlasts_session
from dynamo.text.phrases import format_names

AN_ACCESS_KEY = "an access key"
AN_OBSERVER = "the admin token or a key with `--observe`"

_ADVICE_FOR_ADMIN = (
    " That needs an access key. `dynamo key make NAME --owner BUCKET` creates one, and commands "
    "take it from `dynamo login` or DYNAMO_KEY."
)


def denial_error(client: Principal, activity: str, credential: str = AN_ACCESS_KEY) -> AccessDenied:
    """Return the error that names a refused operation and the credential that it requires."""
    if client is NOBODY:
        return AccessDenied("no_credentials", f"You need {credential} to {activity}.")
    name = f"access key {client.key_id!r}" if client.key_id else f"{client.kind} token"
    if client.session is not None:
        name = f"temporary credentials of the {name}"
    hint = "" if credential is AN_ACCESS_KEY else f" That needs {credential}."
    if client.kind == "admin" and not hint:
        hint = _ADVICE_FOR_ADMIN
    person = client.session and client.session.person
    if person and (unknown_claims := person.list_unknown_claims()):
        claim_names = format_names(unknown_claims)
        hint += f" These claims are too large, unverified or not fetched: {claim_names}."
    return AccessDenied("access_denied", f"The {name} may not {activity}.{hint}")


def temporary_credentials_error(client: Principal, activity: str) -> AccessDenied:
    """Return the error for an activity that no session may perform."""
    requirement = "a permanent access key" if client.key_id else "the admin token itself"
    return denial_error(client, activity, requirement)


def explain_session_limit(client: Principal, operation: AccessOperation) -> AccessDenied | None:
    """Return the error for a refused operation whose effect would outlast its session, or None."""
    if client.session is not None and outlasts_session(operation):
        activity = "change who has access, or where files and events are sent"
        return temporary_credentials_error(client, activity)
    if expires_beyond_session(operation):
        actions = "s3:DeleteObject and s3:DeleteObjectVersion on all files, in the session policy"
        return denial_error(client, "change lifecycle rules", actions)
    return None


def explain_unlisted_proxy(
    authorizer: Authorizer, operation: AccessOperation
) -> AccessDenied | None:
    """Return the error for a refused operation that its proxy itself may perform, or None."""
    if not operation.may_be_proxy:
        return None
    if not authorizer.is_allowed(replace(operation, may_be_proxy=False)):
        return None
    authorizer.sources.proxy_problems.unlisted_proxy = operation.context().address or ""
    return AccessDenied(
        "access_denied",
        "A policy depends on the client's address or its use of TLS, but this request came through "
        "a proxy that the node does not trust to report them. If it is the store's own proxy, add "
        "its address to `http.trusted_proxies` on each node, and let it set X-Forwarded-For. "
        "The policy must then name the clients' addresses. For any other proxy, connect directly.",
    )


def explain_refusal(authorizer: Authorizer, operation: AccessOperation) -> AccessDenied:
    """Return the error for an operation that `authorizer` has refused."""
    if (error := explain_unlisted_proxy(authorizer, operation)) is not None:
        return error
    activity = describe_action(operation.action)
    if class_of(operation.action) == "list" and operation.key:
        path = f"{operation.bucket.name}/{operation.key}"
        if operation.action == "ListBucketVersions" and not operation.arguments.prefix:
            activity = "list the versions of this file"
        elif _lacks_only_final_slash(authorizer, operation):
            return denial_error(authorizer.client, f"list {path!r}, only the folder {path + '/'!r}")
        elif folder_permission := _describe_folder_permission(authorizer, operation):
            needs = f"a final slash, and {folder_permission}"
            return denial_error(authorizer.client, f"list {path!r}", needs)
        else:
            activity = f"list {path!r}"
    permission = describe_missing_permission(authorizer.table, operation)
    return denial_error(authorizer.client, activity, permission or AN_ACCESS_KEY)


def explain_refused_creation(authorizer: Authorizer, creation: AccessOperation) -> AccessDenied:
    """Return the error for a client that may not create a bucket."""
    if (error := explain_unlisted_proxy(authorizer, creation)) is not None:
        return error
    permission = AN_ACCESS_KEY
    if lacks_only_permission(authorizer.table, creation):
        permission = "s3:CreateBucket in the key's policy, or a key made with `--create-buckets`"
    return denial_error(authorizer.client, "create buckets", permission)


def _lacks_only_final_slash(authorizer: Authorizer, listing: AccessOperation) -> bool:
    return authorizer.is_allowed(_add_final_slash(listing))


def _describe_folder_permission(authorizer: Authorizer, listing: AccessOperation) -> str | None:
    """Advise a folder where only a grant for the whole bucket would cover the prefix."""
    if "/" in listing.key or listing.arguments.prefix != listing.key:
        return None
    return describe_missing_permission(authorizer.table, _add_final_slash(listing))


def _add_final_slash(listing: AccessOperation) -> AccessOperation:
    folder = f"{listing.key}/"
    return replace(listing, key=folder, arguments=replace(listing.arguments, prefix=folder))
