"""Parses and serializes S3 ACLs, as XML and as headers."""

from __future__ import annotations

from collections.abc import Iterable
from xml.etree import ElementTree

from msgspec.structs import replace

from dynamo.features.access.rules.acl import (
    ALL_KEYS,
    EVERYBODY,
    GRANTS_MAX,
    GROUPS,
    LOG_DELIVERY,
    Acl,
    Grant,
    canned_acl,
    name_public_acl,
)
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.access.rules.s3_actions import PERMISSIONS, Permission
from dynamo.features.s3.access.users import Users, find_by_email, find_user, user_parts
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.xml import child_text, element, parse, xml_answer
from dynamo.http.errors import Answer

CANNED = "x-amz-acl"
GRANTS: dict[str, Permission] = {
    f"x-amz-grant-{name.lower().replace('_', '-')}": name for name in PERMISSIONS
}

_URIS = {
    EVERYBODY: "http://acs.amazonaws.com/groups/global/AllUsers",
    ALL_KEYS: "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
    LOG_DELIVERY: "http://acs.amazonaws.com/groups/s3/LogDelivery",
}
_GROUPS = {uri: group for group, uri in _URIS.items()}
_SCHEMA = "http://www.w3.org/2001/XMLSchema-instance"


def acl_answer(acl: Acl, users: Users) -> Answer:
    """Return an AccessControlPolicy response, listing groups before users."""
    grants = "".join(
        element(
            "Grant", None, _grantee(grant.grantee, users), element("Permission", grant.permission)
        )
        for grant in sorted(acl.grants, key=lambda grant: grant.grantee not in GROUPS)
    )
    owner = element("Owner", None, user_parts(users, acl.owner))
    return xml_answer(
        "AccessControlPolicy", (owner, f"<AccessControlList>{grants}</AccessControlList>")
    )


def _grantee(name: str, users: Users) -> str:
    if name in GROUPS:
        kind = "Group"
        content = element("URI", _URIS[name])
    else:
        kind = "CanonicalUser"
        content = user_parts(users, name)
    return f'<Grantee xmlns:xsi="{_SCHEMA}" xsi:type="{kind}">{content}</Grantee>'


def describe_acl(sent: Arguments, acl: Acl) -> Arguments:
    """Add the headers to which explicit grants amount, so that conditions on those apply too."""
    sent = replace(sent, grantees=acl.grantees - {acl.owner})
    if sent.canned_acl is not None:
        return sent
    grantees: dict[Permission, list[str]] = {}
    for grant in acl.grants:
        if (name := grant.grantee) != acl.owner:
            text = f"uri={_URIS[name]}" if name in GROUPS else f"id={name}"
            grantees.setdefault(grant.permission, []).append(text)
    grants = {permission: ", ".join(texts) for permission, texts in grantees.items()}
    return replace(sent, canned_acl=name_public_acl(acl), grants=sent.grants or grants)


def has_acl_headers(call: S3Call) -> bool:
    return call.has_headers((b"x-amz-acl", b"x-amz-grant-"))


def acl_of_headers(call: S3Call, owner: str, bucket_owner: str, users: Users) -> Acl | None:
    """Parse `x-amz-acl` or `x-amz-grant-*`. Return None if neither is present."""
    canned = call.header(CANNED)
    named = [(call.header(name), permission) for name, permission in GRANTS.items()]
    grants = [(text, permission) for text, permission in named if text is not None]
    if canned is not None and grants:
        raise invalid_request("Send either x-amz-acl or the x-amz-grant-* headers, not both.")
    if canned is not None:
        acl = canned_acl(canned, owner, bucket_owner)
        if acl is None:
            raise invalid_argument(f"There is no canned ACL {canned!r}.")
        return acl
    if not grants:
        return None
    return _checked(
        owner,
        [
            Grant(_header_grantee(each, users), permission)
            for text, permission in grants
            for each in text.split(",")
        ],
    )


def _header_grantee(text: str, users: Users) -> str:
    # A regular expression that allows whitespace everywhere could backtrack for hours.
    kind, _, quoted = text.partition("=")
    kind = kind.strip().lower()
    value = quoted.strip().removeprefix('"').removesuffix('"')
    if kind not in ("id", "uri", "emailaddress") or '"' in value:
        raise invalid_argument('A grantee must be id="…", uri="…" or emailAddress="…".')
    if kind == "uri":
        return _group(value)
    return find_user(users, value) if kind == "id" else find_by_email(users, value)


def acl_of_body(call: S3Call, data: bytes, owner: str, users: Users) -> Acl:
    """Parse an AccessControlPolicy document. Raise `S3Error` if it is invalid."""
    root = parse(data, "AccessControlPolicy", call, error="MalformedACLError")
    listed = root.find("AccessControlList")
    named = root.find("Owner")
    if listed is None or named is None:
        raise _malformed("The ACL needs an Owner and an AccessControlList.")
    if find_user(users, child_text(named, "ID") or "") != owner:
        raise S3Error(403, "AccessDenied", "An ACL cannot change the owner.")
    grants = []
    for grant in listed:
        grantee = grant.find("Grantee")
        permission = child_text(grant, "Permission")
        if grantee is None or permission not in PERMISSIONS:
            raise _malformed("Each Grant needs a Grantee and a valid Permission.")
        grants.append(Grant(_xml_grantee(grantee, users), permission))
    return _checked(owner, grants)


def _xml_grantee(grantee: ElementTree.Element, users: Users) -> str:
    for name, find in (("ID", find_user), ("EmailAddress", find_by_email)):
        text = child_text(grantee, name)
        if text is not None:
            return find(users, text)
    uri = child_text(grantee, "URI")
    if uri is None:
        raise _malformed("A Grantee needs an ID, a URI or an EmailAddress.")
    return _group(uri)


def _group(uri: str) -> str:
    if uri not in _GROUPS:
        raise invalid_argument(f"There is no group {uri!r}.")
    return _GROUPS[uri]


def _checked(owner: str, grants: Iterable[Grant]) -> Acl:
    found = tuple(dict.fromkeys(grants))
    if len(found) > GRANTS_MAX:
        raise _malformed(f"An ACL has at most {GRANTS_MAX} grants.")
    return Acl(owner, found)


def _malformed(detail: str) -> S3Error:
    return S3Error(400, "MalformedACLError", detail)
