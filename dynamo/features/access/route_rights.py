"""The right that each route of the API port needs. Routes that are not listed are for the admin."""

from __future__ import annotations

from typing import Literal

from dynamo.features.access.rules.access_table import Action

Need = (
    Literal[
        "nothing",  # everybody may use the route
        "greeting",  # the same, but only clients with a credential are told names
        "any key",  # the answer only has what the key may see
        "admin",
        "metrics",  # the admin, or the token for metrics
        "see bucket",  # a right in the bucket, whichever it is
        "make bucket",
        "own bucket",  # also the admin
        "DeleteBucket",  # also the admin
        "DeleteObject",
        "ListBucketVersions",
        "GetBucketNotification",  # also the admin
        "GetLifecycleConfiguration",  # also the admin
        "PutReplicationConfiguration",  # also the admin
        "form",  # the handler checks, because the form has the names
        "identity",  # everybody, but a credential must be right
    ]
    | Action
)

_FORMS = (
    "create/bucket",
    "delete/bucket",
    "create/file",
    "update/file",
    "delete/file",
    "read/file",
)

NEEDS: dict[tuple[str, str], Need] = {
    ("GET", "/"): "greeting",
    ("GET", "/console/<rest:file>"): "nothing",
    ("GET", "/openapi.json"): "nothing",
    ("GET", "/v1"): "greeting",
    ("GET", "/healthz"): "greeting",
    ("GET", "/readyz"): "greeting",
    ("GET", "/metrics"): "metrics",
    ("GET", "/status/"): "any key",
    ("POST", "/status/"): "any key",
    **{("POST", f"/{path}/"): "form" for path in _FORMS},
    ("GET", "/file/<bucket>/<rest:key>"): "read",
    ("GET", "/v1/access"): "identity",
    ("GET", "/v1/buckets"): "any key",
    ("PUT", "/v1/buckets/<bucket>"): "make bucket",
    ("GET", "/v1/buckets/<bucket>"): "see bucket",
    ("DELETE", "/v1/buckets/<bucket>"): "DeleteBucket",
    ("GET", "/v1/buckets/<bucket>/objects"): "list",
    ("GET", "/v1/buckets/<bucket>/objects/<rest:key>"): "read",
    ("PUT", "/v1/buckets/<bucket>/objects/<rest:key>"): "write",
    ("DELETE", "/v1/buckets/<bucket>/objects/<rest:key>"): "DeleteObject",
    ("GET", "/v1/buckets/<bucket>/versions/<rest:key>"): "ListBucketVersions",
    ("GET", "/v1/buckets/<bucket>/changes"): "list",
    ("GET", "/v1/buckets/<bucket>/deleted"): "ListBucketVersions",
    ("POST", "/v1/buckets/<bucket>/restore"): "any key",  # The body names the files.
    ("GET", "/v1/buckets/<bucket>/settings"): "GetLifecycleConfiguration",
    ("PUT", "/v1/buckets/<bucket>/settings"): "any key",  # The body names the settings.
    ("GET", "/v1/buckets/<bucket>/deliveries"): "GetBucketNotification",
    ("GET", "/v1/mirrors"): "any key",
    ("POST", "/v1/buckets/<bucket>/mirrors"): "PutReplicationConfiguration",
    ("DELETE", "/v1/buckets/<bucket>/mirrors/<mirror_id>"): "PutReplicationConfiguration",
    ("POST", "/v1/buckets/<bucket>/mirrors/<mirror_id>/verify"): "PutReplicationConfiguration",
    ("POST", "/v1/buckets/<bucket>/mirrors/<mirror_id>/resume"): "PutReplicationConfiguration",
    ("GET", "/v1/buckets/<bucket>/keys"): "own bucket",
    ("PUT", "/v1/buckets/<bucket>/keys/<key_id>"): "own bucket",
    ("DELETE", "/v1/buckets/<bucket>/keys/<key_id>"): "own bucket",
    ("GET", "/v1/ring/<bucket>/<rest:key>"): "read",
    ("POST", "/v1/links"): "any key",
}
"""By method and route. HEAD needs the same as GET."""

FOR_BROWSERS = ("/file/", "/status/", *(f"/{path}/" for path in _FORMS))
"""Beginnings of routes whose refusals make a browser ask for a user name and a password."""


def need_of(method: bytes, route: str) -> Need:
    """Return the right that a client needs for a request."""
    word = method.decode("ascii")
    return NEEDS.get(("GET" if word == "HEAD" else word, route), "admin")
