"""The actions of the AWS Security Token Service (STS), served at the root of the S3 port."""

import hashlib
from collections.abc import Mapping

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import AccessDenied, BadRequest, DynamoError, UnsupportedFeature
from dynamo.features.access.credentials import NOBODY, Principal
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.permissions import access_of
from dynamo.features.identity.rules.sts_requests import (
    SessionRequest,
    decode_parameters,
    read_identity_token,
    read_session_request,
)
from dynamo.features.identity.sessions import SessionManager, VerifiedLogin
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.features.s3.errors import XML_DECLARATION, status_and_code_of
from dynamo.features.s3.xml import element, text_elements
from dynamo.http.errors import HttpResponse, error_headers, error_status
from dynamo.http.query import count_parameters, find_values, parse_query
from dynamo.http.request import AuditNote, Request
from dynamo.rest.write_headers import read_small_body
from dynamo.text.keys import ROLE_ACCOUNT, session_arn_and_user_id
from dynamo.text.timestamps import timestamp

NAMESPACE = "https://sts.amazonaws.com/doc/2011-06-15/"
ACTIONS = ("AssumeRole", "AssumeRoleWithWebIdentity", "GetCallerIdentity")

BODY_BYTES_MAX = 128 * 1024
PARAMETERS_MAX = 200
"""Enough for the 50 session tags that AWS allows."""

SUBJECTS_MAX = 2000
"""How many subjects a node remembers to have audited today."""

_DAY_S = 24 * 3600

_ANY_ORIGIN = (b"Access-Control-Allow-Origin", b"*")
"""Any web page may call STS. With `*`, browsers send neither cookies nor stored passwords."""

_HEADERS = (
    (b"Content-Type", b"text/xml"),
    (b"Cache-Control", b"no-store"),
    _ANY_ORIGIN,
    (b"Access-Control-Expose-Headers", b"Date, X-Amzn-RequestId"),
)
_PREFLIGHT_HEADERS = (
    _ANY_ORIGIN,
    (b"Access-Control-Allow-Methods", b"GET, POST"),
    (b"Access-Control-Allow-Headers", b"*, Authorization"),
    (b"Access-Control-Max-Age", b"3600"),
)

_ERRORS = {
    "unknown_action": (400, "InvalidAction"),
    "no_credentials": (403, "MissingAuthenticationToken"),
    "session_too_large": (400, "PackedPolicyTooLarge"),
    "identity_token_expired": (400, "ExpiredTokenException"),
    "bad_identity_token": (400, "InvalidIdentityToken"),
    "issuer_unreachable": (400, "IDPCommunicationError"),
}
"""The status and STS code for an error's own code."""

_S3_ERRORS = {
    **dict.fromkeys(("InvalidAccessKeyId", "InvalidToken"), (403, "InvalidClientTokenId")),
    **dict.fromkeys(("InvalidArgument", "EntityTooLarge"), (400, "ValidationError")),
    "AuthorizationHeaderMalformed": (400, "IncompleteSignature"),
    "ExpiredToken": (403, "ExpiredToken"),
    "MalformedPolicy": (400, "MalformedPolicyDocument"),
    "SlowDown": (503, "ServiceUnavailable"),
}
"""The errors that STS reports differently from S3, by their S3 code."""


@attrs.define(eq=False, repr=False)
class SecurityTokenService:
    """Implements `dynamo.features.s3.hooks.StsHooks`. `gate` is None if access is open."""

    sessions: SessionManager
    web_identity: WebIdentityVerifier
    gate: AccessGate | None
    _login_days: BoundedMap[tuple[str, str], int] = attrs.Factory(lambda: BoundedMap(SUBJECTS_MAX))

    async def serve(self, request: Request, request_id: str) -> HttpResponse | None:
        if _is_preflight(request):
            request.operation = "Preflight"
            return HttpResponse(200, [*_PREFLIGHT_HEADERS])
        if not _may_be_sts(request):
            return None
        request.extra_headers = (*request.extra_headers, (b"X-Amzn-RequestId", request_id.encode()))
        if self.gate is not None:
            request.access = EnforcedRequestAccess(self.gate.state, NOBODY, request)
        try:
            parameters = await _read_parameters(request)
            if (action := parameters.get("Action")) is None:
                return None
            result = await self._perform_action(request, action, parameters)
        except DynamoError as error:
            if error_status(error) is None:
                raise
            return _error_response(error, request_id)
        metadata = element("ResponseMetadata", None, element("RequestId", request_id))
        body = _render_document(
            f"{action}Response", element(f"{action}Result", None, result), metadata
        )
        return HttpResponse(200, [*_HEADERS], body)

    async def _perform_action(
        self, request: Request, action: str, parameters: Mapping[str, str]
    ) -> str:
        """Return the content of the action's result element."""
        if action not in ACTIONS:
            detail = f"The action {action[:60]!r} is not supported. Use {', '.join(ACTIONS)}."
            raise BadRequest("unknown_action", detail)
        request.operation = action
        request.audit_note = AuditNote(action)
        gate = self.gate
        if gate is None:
            if action == "GetCallerIdentity":
                return _describe_caller(NOBODY)
            raise UnsupportedFeature(
                "This node checks no permissions, so it cannot limit temporary credentials. "
                "Set `access: keys` on all nodes."
            )
        if gate.view.check_missed_metadata():
            await gate.view.require_metadata()
        if action == "GetCallerIdentity":
            return _describe_caller(_authenticate(gate, request).client)
        if not (gate.credentials.trusts_network or request.is_tls_or_loopback()):
            raise AccessDenied(
                "not_private",
                "Temporary credentials are only issued over TLS. Use https. On a trusted network, "
                "you can start the node with DYNAMO_TLS_REQUIRED=false.",
            )
        if action == "AssumeRole":
            return await self._assume_role(gate, request, parameters)
        return await self._assume_role_with_web_identity(gate, request, parameters)

    async def _assume_role(
        self, gate: AccessGate, request: Request, parameters: Mapping[str, str]
    ) -> str:
        """Start a session of the caller's own key. Many clients must send a made-up `RoleArn`."""
        access = _authenticate(gate, request)
        access.require_permanent_key("request further credentials")
        access.require_usable_key()
        session_request = read_session_request(parameters)
        keys = gate.credentials.keys.table.keys
        role_key_ids = [
            key_id for key_id, key in keys.items() if session_request.role in (key_id, key.name)
        ]
        if role_key_ids and access.key_id not in role_key_ids:
            raise AccessDenied(
                "access_denied",
                f"The access key {access.key_id!r} may not assume the role of another key. Sign "
                "the request with that key, or name your own in RoleArn.",
            )
        login = VerifiedLogin(access.key_id, session_request.name, secret=access.client.secret)
        return await self._issue_credentials(gate, request, login, session_request)

    async def _assume_role_with_web_identity(
        self, gate: AccessGate, request: Request, parameters: Mapping[str, str]
    ) -> str:
        # A refused token has status 400, which the audit log would otherwise skip.
        request.audit_note = AuditNote(request.operation, is_change=True)
        session_request = read_session_request(parameters)
        token = read_identity_token(parameters)
        login = await self.web_identity.log_in(token, session_request.role, access_of(request))
        assert login.key_id is not None, "only the console starts sessions of the admin"
        credentials = await self._issue_credentials(gate, request, login, session_request)
        is_first = self._claim_first_login(login, gate.credentials.wall_clock())
        request.audit_note = AuditNote(request.operation, is_notable=is_first)
        return credentials + text_elements(
            SubjectFromWebIdentityToken=login.subject,
            Provider=login.issuer,
            Audience=login.audience,
        )

    def _claim_first_login(self, login: VerifiedLogin, now: float) -> bool:
        """Return True once a day for each subject, so that the audit log knows all of them."""
        person = (login.issuer, login.subject)
        day = int(now // _DAY_S)
        is_first = self._login_days.get(person) != day
        self._login_days[person] = day
        return is_first

    async def _issue_credentials(
        self,
        gate: AccessGate,
        request: Request,
        login: VerifiedLogin,
        session_request: SessionRequest,
    ) -> str:
        session = await self.sessions.issue(
            login, session_request.name, session_request.duration_s, session_request.policy
        )
        # The audit log attributes the request to the new session.
        client = gate.credentials.open_session(session.id, session.token)
        request.access = EnforcedRequestAccess(gate.state, client, request)
        request.audit_note = AuditNote(request.operation)
        credentials = text_elements(
            AccessKeyId=session.id,
            SecretAccessKey=session.secret,
            SessionToken=session.token,
            Expiration=timestamp(session.expires_s * 1000).replace(".000Z", "Z"),
        )
        arn, user_id = _caller_identity(client)
        user = text_elements(Arn=arn, AssumedRoleId=user_id)
        return element("Credentials", None, credentials) + element("AssumedRoleUser", None, user)


def _is_preflight(request: Request) -> bool:
    if request.method != b"OPTIONS":
        return False
    method = request.head.fields.get(b"access-control-request-method")
    return method == b"POST" or bool(method and find_values(request.head.query, b"Action"))


def _may_be_sts(request: Request) -> bool:
    actions = find_values(request.head.query, b"Action")
    if request.method == b"POST":
        content_type = request.head.fields.get(b"content-type", b"").lower()
        return bool(actions) or content_type.startswith(b"application/x-www-form-urlencoded")
    return request.method == b"GET" and any(
        action.decode("latin-1") in ACTIONS for action in actions
    )


async def _read_parameters(request: Request) -> dict[str, str]:
    """Parse the query and the body, and make the signature check cover that body."""
    body = await read_small_body(request, BODY_BYTES_MAX)
    fields = request.head.fields
    # Only S3 clients send this header. Other services sign the hash without sending it.
    if body or b"x-amz-content-sha256" not in fields:
        fields[b"x-amz-content-sha256"] = hashlib.sha256(body).hexdigest().encode()
    if count_parameters(body) > PARAMETERS_MAX:
        raise BadRequest("bad_parameter", f"There are more than {PARAMETERS_MAX} parameters.")
    return decode_parameters((*parse_query(request.head.query), *parse_query(body)))


def _authenticate(gate: AccessGate, request: Request) -> EnforcedRequestAccess:
    """Require an access key. SigV2 is not accepted, because it does not sign the parameters."""
    access = gate.authenticate(request)
    if not access.key_id:
        code = "no_credentials" if access.client is NOBODY else "access_denied"
        raise AccessDenied(code, "Sign this request with an access key (Signature Version 4).")
    return access


def _caller_identity(client: Principal) -> tuple[str, str]:
    """Return a client's ARN and user ID. As in policies, each access key is its own account."""
    key_id = client.key_id or ROLE_ACCOUNT
    if client.session is None:
        return f"arn:aws:iam::{key_id}:user/{key_id}", key_id
    return session_arn_and_user_id(key_id, client.session.name)


def _describe_caller(client: Principal) -> str:
    arn, user_id = _caller_identity(client)
    return text_elements(Arn=arn, UserId=user_id, Account=client.key_id or ROLE_ACCOUNT)


def _error_response(error: DynamoError, request_id: str) -> HttpResponse:
    status, code = status_and_code_of(error)
    status, code = _ERRORS.get(error.code) or _S3_ERRORS.get(code, (status, code))
    fault = "Sender" if status < 500 else "Receiver"
    details = element("Error", None, text_elements(Type=fault, Code=code, Message=str(error)))
    body = _render_document("ErrorResponse", details, element("RequestId", request_id))
    return HttpResponse(status, [*_HEADERS, *error_headers(error, status)], body)


def _render_document(root: str, *children: str) -> bytes:
    return XML_DECLARATION + f'<{root} xmlns="{NAMESPACE}">{"".join(children)}</{root}>'.encode()
