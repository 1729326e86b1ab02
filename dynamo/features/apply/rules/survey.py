"""What the command and the routes under `/v1/apply` agree on."""

import msgspec

CHECK_BYTES_MAX = 8 * 1024 * 1024
"""The size limit of the steps that a node checks together."""


class AccessSurvey(msgspec.Struct):
    """What a file of `dynamo apply` may have left out."""

    public_buckets: list[str] = []
    """The buckets that their property `public`, their policy or their ACL opens to everybody."""

    public_acls: list[str] = []
    """The buckets with a public ACL, even if a public access block ignores it."""

    acl_grants: dict[str, dict[str, list[str]]] = {}
    """By bucket and grantee, the permissions in an ACL, except those of the bucket's owner."""

    initial_keys: list[str] = []
    """The IDs of the cluster's first key and of its bootstrap keys."""

    absent_keys: dict[str, list[str]] = {}
    """For each ID without a key, the buckets that name it as owner, or in their ACL or policy."""

    other_settings: dict[str, list[str]] = {}
    """The names of the settings that a file cannot declare, for each bucket that has any."""

    default_n: int | None = None
    """The replication factor of a bucket that names none."""
