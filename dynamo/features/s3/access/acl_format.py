"""Parses and serializes S3 ACLs, as XML and as headers."""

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
    public_canned_acl_name,
)
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.access.rules.s3_actions import PERMISSIONS, Permission
from dynamo.features.s3.access.acl_headers import CANNED_ACL_HEADER, GRANT_HEADERS
from dynamo.features.s3.access.users import Users, find_by_email, find_user, user_elements
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.store import version_headers
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.http.errors import HttpResponse

_GROUP_URIS = {
    EVERYBODY: "http://acs.amazonaws.com/groups/global/AllUsers",
    ALL_KEYS: "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
    LOG_DELIVERY: "http://acs.amazonaws.com/groups/s3/LogDelivery",
}
_GROUPS_BY_URI = {uri: group for group, uri in _GROUP_URIS.items()}
_XSI_NAMESPACE = "http://www.w3.org/2001/XMLSchema-instance"


def acl_response(acl: Acl, users: Users, version_id: str = "") -> HttpResponse:
    """Return an AccessControlPolicy response, listing groups before users."""
    grants = "".join(
        _grant_element(grant, users)
        for grant in sorted(acl.grants, key=lambda grant: grant.grantee not in GROUPS)
    )
    owner = element("Owner", None, user_elements(users, acl.owner))
    elements = (owner, f"<AccessControlList>{grants}</AccessControlList>")
    return xml_response("AccessControlPolicy", elements, version_headers(version_id))


def _grant_element(grant: Grant, users: Users) -> str:
    if grant.grantee in GROUPS:
        grantee_type = "Group"
        content = element("URI", _GROUP_URIS[grant.grantee])
    else:
        grantee_type = "CanonicalUser"
        content = user_elements(users, grant.grantee)
    grantee = f'<Grantee xmlns:xsi="{_XSI_NAMESPACE}" xsi:type="{grantee_type}">{content}</Grantee>'
    return element("Grant", None, grantee, element("Permission", grant.permission))


def add_grant_headers(arguments: Arguments, acl: Acl) -> Arguments:
    """Add the headers to which explicit grants amount, so that conditions on those apply too."""
    arguments = replace(arguments, grantees=acl.grantees - {acl.owner})
    if arguments.canned_acl is not None:
        return arguments
    grantees: dict[Permission, list[str]] = {}
    for grant in acl.grants:
        if (name := grant.grantee) != acl.owner:
            header_value = f"uri={_GROUP_URIS[name]}" if name in GROUPS else f"id={name}"
            grantees.setdefault(grant.permission, []).append(header_value)
    grants = {
        permission: ", ".join(header_values) for permission, header_values in grantees.items()
    }
    return replace(
        arguments, canned_acl=public_canned_acl_name(acl), grants=arguments.grants or grants
    )


def has_acl_headers(call: S3Call) -> bool:
    return call.has_headers((b"x-amz-acl", b"x-amz-grant-"))


def parse_acl_headers(call: S3Call, owner: str, bucket_owner: str, users: Users) -> Acl | None:
    """Parse `x-amz-acl` or `x-amz-grant-*`. Return None if neither is present."""
    canned_name = call.header(CANNED_ACL_HEADER)
    grants = [
        (header_value, permission)
        for name, permission in GRANT_HEADERS.items()
        if (header_value := call.header(name)) is not None
    ]
    if canned_name is not None and grants:
        raise invalid_request("Send either x-amz-acl or the x-amz-grant-* headers, not both.")
    if canned_name is not None:
        acl = canned_acl(canned_name, owner, bucket_owner)
        if acl is None:
            raise invalid_argument(f"There is no canned ACL {canned_name!r}.")
        return acl
    if not grants:
        return None
    return _build_acl(
        owner,
        [
            Grant(_parse_header_grantee(grantee, users), permission)
            for header_value, permission in grants
            for grantee in header_value.split(",")
        ],
    )


def _parse_header_grantee(text: str, users: Users) -> str:
    # A regular expression that allows whitespace everywhere could backtrack for hours.
    grantee_type, _, quoted_id = text.partition("=")
    grantee_type = grantee_type.strip().lower()
    identifier = quoted_id.strip().removeprefix('"').removesuffix('"')
    if grantee_type not in ("id", "uri", "emailaddress") or '"' in identifier:
        raise invalid_argument('A grantee must be id="…", uri="…" or emailAddress="…".')
    if grantee_type == "uri":
        return _find_group(identifier)
    return (
        find_user(users, identifier) if grantee_type == "id" else find_by_email(users, identifier)
    )


def parse_acl_body(call: S3Call, body: bytes, owner: str, users: Users) -> Acl:
    """Parse an AccessControlPolicy document. Raise `S3Error` if it is invalid."""
    root = parse_xml(body, "AccessControlPolicy", call, error_code="MalformedACLError")
    grant_list = root.find("AccessControlList")
    owner_element = root.find("Owner")
    if grant_list is None or owner_element is None:
        raise _malformed_acl("The ACL needs an Owner and an AccessControlList.")
    if find_user(users, child_text(owner_element, "ID") or "") != owner:
        raise S3Error(403, "AccessDenied", "An ACL cannot change the owner.")
    grants = []
    for grant in grant_list:
        grantee = grant.find("Grantee")
        permission = child_text(grant, "Permission")
        if grantee is None or permission not in PERMISSIONS:
            raise _malformed_acl("Each Grant needs a Grantee and a valid Permission.")
        grants.append(Grant(_parse_xml_grantee(grantee, users), permission))
    return _build_acl(owner, grants)


def _parse_xml_grantee(grantee: ElementTree.Element, users: Users) -> str:
    for tag, resolve_user in (("ID", find_user), ("EmailAddress", find_by_email)):
        identifier = child_text(grantee, tag)
        if identifier is not None:
            return resolve_user(users, identifier)
    uri = child_text(grantee, "URI")
    if uri is None:
        raise _malformed_acl("A Grantee needs an ID, a URI or an EmailAddress.")
    return _find_group(uri)


def _find_group(uri: str) -> str:
    if uri not in _GROUPS_BY_URI:
        raise invalid_argument(f"There is no group {uri!r}.")
    return _GROUPS_BY_URI[uri]


def _build_acl(owner: str, grants: Iterable[Grant]) -> Acl:
    unique_grants = tuple(dict.fromkeys(grants))
    if len(unique_grants) > GRANTS_MAX:
        raise _malformed_acl(f"An ACL has at most {GRANTS_MAX} grants.")
    return Acl(owner, unique_grants)


def _malformed_acl(detail: str) -> S3Error:
    return S3Error(400, "MalformedACLError", detail)
