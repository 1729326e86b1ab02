"""Authenticates requests.

    Authorization: AWS4-HMAC-SHA256 …    SigV4, also accepted as a presigned URL
    Authorization: AWS ID:…              SigV2, only on the S3 port
    Authorization: Bearer ID.SECRET      an access key
    Authorization: Bearer TOKEN          the admin token or the metrics token
    Authorization: Basic …               ID:SECRET, for browsers, or whatever Bearer takes

Bearer and Basic transmit the secret, so they require TLS or a local client. Temporary credentials
add their session token as `X-Amz-Security-Token`, or append it to the secret after a dot.
"""

import base64
import binascii
import hmac
from collections.abc import Callable, Iterator
from typing import Literal, Protocol

import attrs
import msgspec

from dynamo.errors import AccessDenied, BadRequest, NotReady
from dynamo.features.access.keys import KEY_ID_PREFIX, AccessKeyManager
from dynamo.features.access.rules.operation import VerifiedSession
from dynamo.features.access.rules.signature_v2 import SignatureV2, read_signature_v2
from dynamo.features.access.rules.signature_v4 import (
    ChunkSignatureVerifier,
    ClientSignature,
    SignedRequestParts,
    read_session_token,
    read_signature,
    signing_key,
)
from dynamo.features.key_usage.recorder import KeyUseListener
from dynamo.http.request import Request
from dynamo.text.credentials import diagnose_credential
from dynamo.text.keys import ID_BYTES_MAX, SESSION_ID, decode_credential
from dynamo.text.phrases import render_names
from dynamo.text.redaction import redact_signed_text

PARAMETERS_MAX = 64
"""Maximum number of query parameters."""


class SessionVerifier(Protocol):
    """Implemented by `dynamo.features.identity.sessions.SessionManager`."""

    def verify(self, session_id: str, token: str, now: float) -> tuple[VerifiedSession, str]:
        """Return a session and its secret. Raise `AccessDenied` unless it is valid at `now`.

        The error is a `SessionEnded` if the token is genuine.
        """


class FormSignature(msgspec.Struct, frozen=True):
    """The signature of a POST policy."""

    key_id: str
    value: bytes
    compute: Callable[[str], bytes]
    """Returns the expected value for a secret."""

    version: str
    signed_at: float | None = None
    """Signing time in seconds since the epoch, or None if unknown."""


class Principal(msgspec.Struct, frozen=True):
    """The authenticated identity of a client."""

    kind: Literal["nobody", "key", "admin", "metrics"]
    key_id: str | None = None

    signature: ClientSignature | SignatureV2 | FormSignature | None = None
    """The verified signature, if the request was signed."""

    secret: str = ""
    """The secret used to authenticate. A key has two valid secrets during a rotation overlap."""

    session: VerifiedSession | None = None
    """Set for temporary credentials. `key_id` is then their parent, but `secret` is their own."""

    session_token: str = ""

    delay_s: float = 0.0
    """For a presigned URL or form: how long before its authentication the request began. Expiry
    times and policies apply as of then."""

    def __repr__(self) -> str:
        return f"Principal({self.kind!r}, {self.key_id!r})"


class WrongSignature(AccessDenied):
    """The signature does not match the request as received."""

    def __init__(self, signature: ClientSignature | SignatureV2, line: SignedRequestParts) -> None:
        changed_parts = "the path or a header"
        if isinstance(signature, ClientSignature):
            host = line.fields.get(b"host", b"").decode("latin-1")
            names = [name.decode("latin-1") for name in signature.signed_headers]
            changed_parts = (
                f"the Host header, which arrived as {host!r}. It must be what the client sent, "
                "with the port (in nginx: proxy_set_header Host $http_host). The path, the query "
                "and the other signed headers must arrive unchanged too. The client has signed "
                + render_names(names, limit=32)
            )
        cause = "The secret of the key is wrong" + (
            ", the URL was changed" if signature.is_link else ""
        )
        super().__init__(
            "wrong_signature",
            f"The signature does not match the request. {cause}, or a proxy has changed "
            f"{changed_parts}.",
        )
        texts = signature.describe(line).items()
        self.signed_texts = {
            name: redact_signed_text(text.decode("utf-8", "replace")) for name, text in texts
        }
        """The server's StringToSign and CanonicalRequest, for the error response."""


class SessionEnded(AccessDenied):
    """A session that this cluster has issued is no longer valid."""

    def __init__(self, cause: AccessDenied, session: VerifiedSession) -> None:
        super().__init__(cause.code, str(cause))
        self.session = session
        """Names the holder, for the audit log."""


NOBODY = Principal("nobody")
ADMIN = Principal("admin")
METRICS = Principal("metrics")


@attrs.define(eq=False, repr=False)
class Credentials:
    """Checks the credentials of requests. `wall_clock()` returns seconds since the epoch."""

    keys: AccessKeyManager
    wall_clock: Callable[[], float]
    admin_token: str | None = None
    """A node-local admin token, accepted in addition to the cluster-wide token."""

    metrics_token: str | None = None
    requires_tls: bool = False
    """True if remote clients must use TLS."""

    trusts_network: bool = False
    """True if secrets are accepted over plain HTTP from any client."""

    sessions: SessionVerifier | None = None

    initial_admin_token: str | None = None
    """The token that this node is about to give its new cluster. It is valid until that has one."""

    usage: KeyUseListener = attrs.field(factory=KeyUseListener)

    def identify(self, request: Request, host_bucket: str | None = None) -> Principal:
        """Authenticate a request. Raise `AccessDenied` if its credential is invalid.

        `host_bucket` is None on the API port. On the S3 port it is the virtual-hosted bucket, or
        "". SigV2 is accepted only there: it does not sign the port, and paths mean something else
        on the API port. Too many query parameters raise `BadRequest`, to bound the CPU cost.
        """
        if request.head.query.count(b"&") >= PARAMETERS_MAX:
            raise BadRequest("bad_parameter", f"There are more than {PARAMETERS_MAX} parameters.")
        if self.requires_tls and not (self.trusts_network or request.is_tls_or_loopback()):
            raise AccessDenied(
                "not_private",
                "This node requires TLS. Use https:// instead of http://. On a trusted network, "
                "you can start it with DYNAMO_TLS_REQUIRED=false.",
            )
        head = request.head
        bucket_prefix = b"/" + host_bucket.encode() if host_bucket else b""
        line = SignedRequestParts(head.method, head.path, head.query, head.fields, bucket_prefix)
        now = self.wall_clock()
        # A signature must not expire while its request is buffered, or waits for admission.
        age_s = request.age_s
        arrived_at = now - age_s
        signature: ClientSignature | SignatureV2 | None = read_signature(line, arrived_at)
        if signature is None and host_bucket is not None:
            signature = read_signature_v2(line, arrived_at)
        if signature is not None:
            delay_s = age_s if signature.is_link else 0.0
            if signature.key_id not in self.keys.table.keys and self._is_session(signature.key_id):
                token = _session_token_of(request)
                client = self.open_session(signature.key_id, token, now - delay_s)
                if not signature.is_signed_with(client.secret, line):
                    raise WrongSignature(signature, line)
                self.usage.record_use(client.key_id, now)
                return msgspec.structs.replace(client, signature=signature, delay_s=delay_s)
            for secret in self.keys.secrets_of(signature.key_id, now - delay_s):
                if signature.is_signed_with(secret, line):
                    self.usage.record_use(signature.key_id, now)
                    return Principal("key", signature.key_id, signature, secret, delay_s=delay_s)
            raise WrongSignature(signature, line)
        scheme, _, credential = head.fields.get(b"authorization", b"").partition(b" ")
        if not scheme:
            return NOBODY
        if not self.trusts_network:
            _require_secure_transport(request)
        if scheme.lower() == b"bearer":
            return self._authenticate_bearer(decode_credential(credential.strip()), request)
        if scheme.lower() == b"basic":
            return self._authenticate_basic(credential.strip(), request)
        raise AccessDenied(
            "bad_credentials",
            "Unsupported Authorization scheme. Use AWS Signature Version 4, a Bearer token, or "
            "Basic authentication.",
        )

    def open_session(self, session_id: str, token: str, now: float | None = None) -> Principal:
        """Return the client of a valid session. The caller must still check its secret."""
        if self.sessions is None or not token:
            raise AccessDenied(
                "unknown_key",
                f"The access key {session_id!r} is temporary. Send its session token too.",
            )
        now = self.wall_clock() if now is None else now
        session, secret = self.sessions.verify(session_id, token, now)
        return Principal(
            "key" if session.key_id else "admin", session.key_id, None, secret, session, token
        )

    def require_unrevoked(self, client: Principal, request: Request) -> None:
        """Raise `AccessDenied` if a permanent key or token was revoked during the request.

        Expiry during the request is ignored.
        """
        if client.key_id is not None:
            if client.secret not in self.keys.secrets_of(client.key_id, 0):
                raise _wrong_secret(client.key_id)
        elif client is ADMIN:
            self.identify(request)

    def require_unexpired(self, client: Principal) -> None:
        """Raise `AccessDenied` if a permanent key or its secret has expired during the request."""
        if client.key_id is None or client.session is not None:
            return
        if client.secret not in self.keys.secrets_of(client.key_id, self.wall_clock()):
            raise _wrong_secret(client.key_id)

    def authenticate_form(
        self, signature: FormSignature, session_token: str, age_s: float
    ) -> Principal:
        """Authenticate a POST upload that began `age_s` ago, or raise `AccessDenied`."""
        started_at = self.wall_clock() - age_s
        if self._is_session(signature.key_id):
            candidates = [self.open_session(signature.key_id, session_token, started_at)]
        else:
            secrets = self.keys.secrets_of(signature.key_id, started_at)
            candidates = [Principal("key", signature.key_id, secret=secret) for secret in secrets]
        for client in candidates:
            if hmac.compare_digest(signature.compute(client.secret), signature.value):
                self.usage.record_use(client.key_id, self.wall_clock())
                return msgspec.structs.replace(client, signature=signature, delay_s=age_s)
        raise AccessDenied(
            "wrong_signature",
            "The signature does not match the POST policy. Check the key's secret.",
        )

    def frame_signer(self, client: Principal) -> ChunkSignatureVerifier | None:
        """Return the verifier for aws-chunked signatures, or None without SigV4."""
        signature = client.signature
        if not isinstance(signature, ClientSignature):
            return None
        key = signing_key(client.secret, signature.scope)
        return ChunkSignatureVerifier(key, signature.time, signature.scope, signature.value)

    def _is_session(self, key_id: str) -> bool:
        return key_id not in self.keys.table.keys and SESSION_ID.fullmatch(key_id) is not None

    def _authenticate_session(self, session_id: str, password: str, request: Request) -> Principal:
        secret, _, token = password.partition(".")
        client = self.open_session(session_id, token or _session_token_of(request))
        if not _secrets_match(secret, client.secret):
            raise _wrong_secret(session_id)
        self.usage.record_use(client.key_id, self.wall_clock())
        return client

    def _authenticate_bearer(self, token: str, request: Request) -> Principal:
        key_id, dot, secret = token.partition(".")
        if dot and key_id.startswith(KEY_ID_PREFIX) and key_id in self.keys.table.keys:
            return self._authenticate_key(key_id, secret)
        if client := self._find_token(token) or self._authenticate_joined_key(token, "."):
            return client
        if self._is_session(key_id):
            return self._authenticate_session(key_id, secret, request)
        if dot and (key_id.startswith(KEY_ID_PREFIX) or not self.keys.buckets.view.joined):
            return self._authenticate_key(key_id, secret)
        if mistake := diagnose_credential(token):
            raise AccessDenied("wrong_token", f"The key or token is wrong. {mistake}")
        if dot:  # Generated tokens contain no dot.
            message = "The access key is wrong. It is written ID.SECRET, and no key has this ID."
            raise AccessDenied("wrong_token", message)
        view = self.keys.buckets.view
        knows_token = self.admin_token or self.initial_admin_token or self.keys.has_admin_token
        if not (knows_token or view.joined):
            raise NotReady(
                f"This node does not know the admin token yet. {view.not_joined_reason()}"
            )
        raise AccessDenied("wrong_token", "The token is wrong.")

    def _authenticate_basic(self, credential: bytes, request: Request) -> Principal:
        try:
            user_password = decode_credential(base64.b64decode(credential, validate=True))
        except binascii.Error:
            raise AccessDenied("bad_credentials", "The Basic credentials are malformed.") from None
        user, colon, password = user_password.partition(":")
        if not colon:  # Generated clients send their one credential in any scheme of a route.
            return self._authenticate_bearer(user_password, request)
        if user == "admin":  # A key may have this id too.
            client = self._find_token(password) or self._authenticate_joined_key(user_password, ":")
            return client or self._authenticate_bearer(password, request)
        if self._is_session(user):
            return self._authenticate_session(user, password, request)
        return (
            self._authenticate_joined_key(user_password, ":")
            or self._authenticate_joined_key(user_password, ".")  # The secret has the colon.
            or self._authenticate_key(user, password)
        )

    def _find_token(self, token: str) -> Principal | None:
        if self.keys.is_admin_token(token) or _secrets_match(token, self.admin_token):
            return ADMIN
        if _secrets_match(token, self.initial_admin_token) and not self.keys.has_admin_token:
            return ADMIN
        return METRICS if _secrets_match(token, self.metrics_token) else None

    def _authenticate_joined_key(self, credential: str, separator: str) -> Principal | None:
        """Authenticate a key ID and secret joined by a separator, which may also occur in either.

        Return None if no key has the ID. Raise `AccessDenied` if the secret is wrong.
        """
        refusal = None
        for key_id, secret in _candidate_splits(credential, separator):
            if key_id in self.keys.table.keys:
                try:
                    return self._authenticate_key(key_id, secret)
                except AccessDenied as error:
                    refusal = error
        if refusal is not None:
            raise refusal
        return None

    def _authenticate_key(self, key_id: str, secret: str) -> Principal:
        now = self.wall_clock()
        for valid_secret in self.keys.secrets_of(key_id, now):
            if _secrets_match(secret, valid_secret):
                self.usage.record_use(key_id, now)
                return Principal("key", key_id, secret=secret)
        raise _wrong_secret(key_id)


def _candidate_splits(credential: str, separator: str) -> Iterator[tuple[str, str]]:
    """Yield every possible split into (ID, secret). An ID may escape dots as %2E."""
    index = 0
    while (index := credential.find(separator, index + 1, 3 * ID_BYTES_MAX + 1)) > 0:
        for key_id in dict.fromkeys((credential[:index], credential[:index].replace("%2E", "."))):
            yield key_id, credential[index + 1 :]


def _session_token_of(request: Request) -> str:
    return read_session_token(request.head.fields, request.head.query).decode("latin-1")


def _wrong_secret(key_id: str) -> AccessDenied:
    return AccessDenied("wrong_secret", f"The secret of access key {key_id!r} is wrong.")


def _require_secure_transport(request: Request) -> None:
    """Reject a credential that crossed the network unencrypted."""
    if request.is_tls_or_loopback():
        return
    raise AccessDenied(
        "not_private",
        "This credential contains a secret, so it is only accepted over TLS. Use https, or sign "
        "the request instead.",
    )


def _secrets_match(candidate: str, expected: str | None) -> bool:
    return expected is not None and hmac.compare_digest(candidate.encode(), expected.encode())
