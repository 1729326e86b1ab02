"""The names of the headers that set an ACL."""

from dynamo.features.access.rules.s3_actions import PERMISSIONS, Permission

CANNED_ACL_HEADER = "x-amz-acl"
GRANT_HEADERS: dict[str, Permission] = {
    f"x-amz-grant-{name.lower().replace('_', '-')}": name for name in PERMISSIONS
}
