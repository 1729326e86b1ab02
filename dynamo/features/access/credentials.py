"""Reads from a request who the client is.

    Authorization: AWS4-HMAC-SHA256 …    a signature with an access key, also in the query of a link
    Authorization: AWS ID:…              an older form of signature, only on the S3 port
    Authorization: Bearer ID.SECRET      an access key
    Authorization: Bearer TOKEN          the admin token, or the token for metrics
    Authorization: Basic …               an access key as user name and password, for browsers

A signature never shows the secret. The other forms do, so they are only accepted over TLS, or from
this machine.
"""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Callable
from typing import Literal

import attrs
import msgspec

from dynamo.errors import AccessDenied, BadRequest
from dynamo.features.access.keys import ID_MARK, AccessKeys
from dynamo.features.access.rules.signature_v2 import OldSignature, read_old_signature
from dynamo.features.access.rules.signature_v4 import (
    ClientSignature,
    FrameSigner,
    RequestLine,
    read_signature,
    signing_key,
)
from dynamo.http.request import Request
from dynamo.text.credentials import find_mistake

PARAMETERS_MAX = 64
"""Parameters that a request may have in its query."""


class Client(msgspec.Struct, frozen=True):
    """The client of a request, as far as it has proved who it is."""

    kind: Literal["nobody", "key", "admin", "metrics"]
    key_id: str | None = None
    """The access key, for the kind "key"."""

    signature: ClientSignature | OldSignature | None = None
    """The signature by which the client has proved its key, if it did so."""


class WrongSignature(AccessDenied):
    """A signature that is not that of the request as it has arrived."""

    def __init__(self, signature: ClientSignature | OldSignature, line: RequestLine) -> None:
        changed = "the path or a header"
        if isinstance(signature, ClientSignature):
            host = line.fields.get(b"host", b"").decode("latin-1")
            changed = (
                f"the Host header, which arrived as {host!r}. It must be what the client sent, "
                "with the port (in nginx: proxy_set_header Host $http_host)"
            )
        cause = "The secret of the key is wrong" + (", the link was changed" * signature.is_link)
        super().__init__(
            "wrong_signature",
            f"The signature does not fit the request. {cause}, or a proxy has changed {changed}.",
        )
        texts = signature.describe(line).items()
        self.signed = {name: text.decode("utf-8", "replace") for name, text in texts}
        """Return what this node has signed for the comparison, under the names of AWS."""


NOBODY = Client("nobody")
ADMIN = Client("admin")
METRICS = Client("metrics")


@attrs.define(eq=False)
class Credentials:
    """Checks the credentials of requests. `wall_clock()` returns seconds since the epoch."""

    keys: AccessKeys
    wall_clock: Callable[[], float]
    admin_token: str | None = None
    """An admin token that this node accepts besides that of the cluster."""

    metrics_token: str | None = None
    requires_tls: bool = False
    """True if only clients on this machine may do without TLS."""

    def identify(self, request: Request, host_bucket: str | None = None) -> Client:
        """Return the client of a request.

        On the S3 port, `host_bucket` is the bucket that the Host header names, "" for none. Only
        there the older signatures count. They do not cover the port, and the same path means
        something else on the API port.

        Raise `AccessDenied` if the request names a key or a token that is wrong, and `BadRequest`
        if it has so many parameters that it would take long to check its signature and its rights.
        """
        if request.head.query.count(b"&") >= PARAMETERS_MAX:
            raise BadRequest("bad_parameter", f"There are more than {PARAMETERS_MAX} parameters.")
        if self.requires_tls and not request.is_private():
            raise AccessDenied(
                "not_private", "This node only talks over TLS. Use https:// instead of http://."
            )
        head = request.head
        place = b"/" + host_bucket.encode() if host_bucket else b""
        line = RequestLine(head.method, head.path, head.query, head.fields, place)
        now = self.wall_clock()
        signature: ClientSignature | OldSignature | None = read_signature(line, now)
        if signature is None and host_bucket is not None:
            signature = read_old_signature(line, now)
        if signature is not None:
            secret = self.keys.secret_of(signature.key_id, now)
            if not signature.is_made_with(secret, line):
                raise WrongSignature(signature, line)
            return Client("key", signature.key_id, signature)
        scheme, _, given = head.fields.get(b"authorization", b"").partition(b" ")
        if not scheme:
            return NOBODY
        _require_privacy(request)
        if scheme.lower() == b"bearer":
            return self._by_token(given.strip().decode("latin-1"))
        if scheme.lower() == b"basic":
            return self._by_password(given.strip())
        raise AccessDenied(
            "bad_credentials",
            "This node does not know this kind of Authorization header. Send a signature (AWS "
            "version 4), a Bearer token, or Basic with a user name and a password.",
        )

    def require_kept(self, client: Client, request: Request) -> None:
        """Raise `AccessDenied` if the key or the admin token of a client is gone by now.

        It does not matter if the key or the signature has expired since the request began.
        """
        if client.key_id is not None:
            self.keys.secret_of(client.key_id, 0)
        elif client is ADMIN:
            self.identify(request)

    def check(self, key_id: str, make_signature: Callable[[str], bytes], given: bytes) -> Client:
        """Return the client that has made the signature `given` with a key's secret.

        `make_signature` makes it with a secret. Raise `AccessDenied` if the key does not exist, or
        if the signature is another one.
        """
        secret = self.keys.secret_of(key_id, self.wall_clock())
        if not hmac.compare_digest(make_signature(secret), given):
            raise AccessDenied(
                "wrong_signature",
                "The signature does not fit the policy of the form. Check the secret of the key.",
            )
        return Client("key", key_id)

    def frame_signer(self, client: Client) -> FrameSigner | None:
        """Return what checks the signatures inside the body of a signed request."""
        signed = client.signature
        if not isinstance(signed, ClientSignature):
            return None
        secret = self.keys.secret_of(signed.key_id, self.wall_clock())
        key = signing_key(secret, signed.scope)
        return FrameSigner(key, signed.time, signed.scope, signed.value)

    def _by_token(self, token: str) -> Client:
        key_id, dot, secret = token.partition(".")
        if dot and key_id.startswith(ID_MARK):
            return self._by_key(key_id, secret)
        if self.keys.is_admin_token(token) or _equal(token, self.admin_token):
            return ADMIN
        if _equal(token, self.metrics_token):
            return METRICS
        if mistake := find_mistake(token):
            raise AccessDenied("wrong_token", f"The key or token is wrong. {mistake}")
        if dot:  # The tokens that a cluster makes have none.
            why = f"The access key is wrong. It is written ID.SECRET, and ID begins with {ID_MARK}."
            raise AccessDenied("wrong_token", why)
        raise AccessDenied("wrong_token", "The token is wrong.")

    def _by_password(self, given: bytes) -> Client:
        try:
            user, _, password = base64.b64decode(given, validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError):
            raise AccessDenied("bad_credentials", "The Basic credentials are malformed.") from None
        return self._by_token(password) if user == "admin" else self._by_key(user, password)

    def _by_key(self, key_id: str, secret: str) -> Client:
        if not _equal(secret, self.keys.secret_of(key_id, self.wall_clock())):
            raise AccessDenied("wrong_secret", f"The secret of access key {key_id!r} is wrong.")
        return Client("key", key_id)


def _require_privacy(request: Request) -> None:
    """Refuse a secret that others on the network could have read."""
    if request.is_private():
        return
    raise AccessDenied(
        "not_private",
        "This credential contains a secret, so it is only accepted over TLS. Use https, or sign "
        "the request instead.",
    )


def _equal(given: str, expected: str | None) -> bool:
    return expected is not None and hmac.compare_digest(given.encode(), expected.encode())
