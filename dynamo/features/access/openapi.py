"""OpenAPI security schemes, and the schemes that each route accepts."""

from typing import Any

import attrs

from dynamo.features.access.rules.s3_actions import ACTIONS

_SCHEMES: dict[str, dict[str, Any]] = {
    "accessKey": {
        "type": "http",
        "scheme": "bearer",
        "description": "An access key as `ID.SECRET`. Only over TLS, or from the node's machine.",
    },
    "accessKeyAsPassword": {
        "type": "http",
        "scheme": "basic",
        "description": "An access key, with its id as the user and its secret as the password. "
        "`ID.SECRET` alone works too. Only over TLS, or from the node's machine.",
    },
    "signature": {
        "type": "apiKey",
        "in": "header",
        "name": "Authorization",
        "description": "AWS Signature Version 4 with an access key, for the service s3.",
        "x-amazon-apigateway-authtype": "awsSigv4",
    },
    "adminToken": {
        "type": "http",
        "scheme": "bearer",
        "description": "The admin token. It operates the cluster, can create a key for any bucket, "
        "and can back up and restore every file. Guard it like a root password. The routes for "
        "single files need an access key.",
    },
    "metricsToken": {
        "type": "http",
        "scheme": "bearer",
        "description": "The token that can only read the metrics.",
    },
}

_KEY_SCHEMES = ("accessKey", "accessKeyAsPassword", "signature")
_NOBODY = ""
"""Represents anonymous access."""

_SCHEMES_BY_NEED: dict[str, tuple[str, ...]] = {
    "nothing": (),
    "greeting": (*_KEY_SCHEMES, "adminToken", _NOBODY),
    "identity": (*_KEY_SCHEMES, "adminToken", _NOBODY),
    "admin": ("adminToken",),
    "observe": ("adminToken", *_KEY_SCHEMES),
    "metrics": ("adminToken", "metricsToken", *_KEY_SCHEMES),
    "signer": (*_KEY_SCHEMES, "adminToken"),
    "any key": (*_KEY_SCHEMES, "adminToken"),
    "make bucket": (*_KEY_SCHEMES, "adminToken"),
    "own bucket": (*_KEY_SCHEMES, "adminToken"),
    "configure": (*_KEY_SCHEMES, "adminToken", _NOBODY),
    "see bucket": (*_KEY_SCHEMES, "adminToken", _NOBODY),
}

_BUCKET_HANDLERS = ("create_bucket", "remove_bucket", "get_settings")
"""The operations that check permissions themselves, and accept the admin token."""


@attrs.frozen
class CredentialSchemes:
    """Implements `dynamo.rest.openapi.document.SecurityDescriber` for access keys and tokens."""

    is_open: bool
    """True with `access: open`. The schemes are still listed, for generated API clients."""

    def schemes(self) -> dict[str, dict[str, Any]]:
        return _SCHEMES

    def requirements(self, needs: str, operation: str) -> list[dict[str, list[str]]]:
        if operation in _BUCKET_HANDLERS:
            needs = "configure"
        # A public bucket or a bucket policy can allow anonymous access.
        if needs in _SCHEMES_BY_NEED:
            scheme_names = _SCHEMES_BY_NEED[needs]
        elif needs in ACTIONS and ACTIONS[needs].need == "configure":
            scheme_names = (*_KEY_SCHEMES, "adminToken", _NOBODY)
        else:
            scheme_names = (*_KEY_SCHEMES, _NOBODY)
        if self.is_open and scheme_names and _NOBODY not in scheme_names:
            scheme_names = (*scheme_names, _NOBODY)
        return [{name: []} if name else {} for name in scheme_names]
