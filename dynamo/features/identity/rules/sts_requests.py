"""Validates the parameters of STS requests. See the "AWS Security Token Service API Reference".

As in MinIO, `RoleArn` and `RoleSessionName` are optional. Parameters that cannot limit a session,
such as `ExternalId` and `Tags`, are ignored.
"""

import re
from collections.abc import Iterable, Mapping

import attrs

from dynamo.api.issuers import DURATION_S_MAX, DURATION_S_MIN
from dynamo.errors import BadRequest
from dynamo.features.access.rules.bucket_policy import (
    POLICY_BYTES_MAX,
    VARIABLES_MAX,
    check_new_dates,
)
from dynamo.features.access.rules.patterns import list_variables
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.session_limits import parse_session_policy

DURATION_S = 3600
IDENTITY_TOKEN_CHARS_MAX = 20_000

_TOKEN_LIFETIME_S_MAX = 7 * 24 * 3600
"""MinIO's SDKs ask for the lifetime of the identity token, up to this. They get a shorter one."""

_SESSION_NAME = re.compile(r"[\w+=,.@-]{2,64}", re.ASCII)


@attrs.frozen
class SessionRequest:
    role: str | None
    """The role's name in `RoleArn`, or all of that parameter if it has another form."""

    name: str
    duration_s: int
    policy: str


def decode_parameters(pairs: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    parameters: dict[str, str] = {}
    for raw_name, raw_value in pairs:
        try:
            name = raw_name.decode()
            value = raw_value.decode()
        except UnicodeDecodeError:
            raise bad_parameter("The parameters are not valid UTF-8.") from None
        if parameters.setdefault(name, value) != value:
            raise bad_parameter(f"The parameter {name[:60]!r} has several values. Send one.")
    return parameters


def read_session_request(parameters: Mapping[str, str]) -> SessionRequest:
    """Parse the parameters that both kinds of `AssumeRole` have. Raises `BadRequest`."""
    for name, value in parameters.items():
        if value and name != "Policy" and name.lower().startswith("policy"):
            raise bad_parameter(
                f"{name[:60]!r} is not supported. Send the policy's JSON as Policy."
            )
    policy = parameters.get("Policy")
    if policy == "":
        raise bad_parameter("Policy is empty. Omit it to get all permissions of the access key.")
    session_name = parameters.get("RoleSessionName") or "session"
    if not _SESSION_NAME.fullmatch(session_name):
        raise bad_parameter(
            "RoleSessionName must have 2 to 64 letters, digits or signs of _+=,.@-."
        )
    role = parameters.get("RoleArn", "").split(":role/", 1)[-1]
    return SessionRequest(role or None, session_name, _read_duration_s(parameters), policy or "")


def read_identity_token(parameters: Mapping[str, str]) -> str:
    token = parameters.get("WebIdentityToken", "").strip()  # A token file may end in a newline.
    if not 0 < len(token) <= IDENTITY_TOKEN_CHARS_MAX:
        raise bad_parameter(
            f"WebIdentityToken must have 1 to {IDENTITY_TOKEN_CHARS_MAX} characters."
        )
    return token


def check_policy(text: str) -> None:
    """Validate a session policy. Any key may write one, so it has the limits of a bucket policy."""
    if len(text.encode()) > POLICY_BYTES_MAX:
        raise BadRequest("session_too_large", f"A policy has at most {POLICY_BYTES_MAX} bytes.")
    policy = parse_session_policy(text)
    check_new_dates(policy)
    strings = [string for statement in policy.statements for string in statement.texts()]
    escapes = set("*?$")
    if sum(not escapes.issuperset(list_variables(string)) for string in strings) > VARIABLES_MAX:
        raise PolicyError(f"Variables can appear in at most {VARIABLES_MAX} strings of a policy.")


def _read_duration_s(parameters: Mapping[str, str]) -> int:
    text = parameters.get("DurationSeconds", str(DURATION_S))
    duration_s_max = _TOKEN_LIFETIME_S_MAX if "WebIdentityToken" in parameters else DURATION_S_MAX
    if not re.fullmatch("[0-9]{1,9}", text) or not DURATION_S_MIN <= int(text) <= duration_s_max:
        raise bad_parameter(f"DurationSeconds must be from {DURATION_S_MIN} to {DURATION_S_MAX}.")
    return int(text)


def bad_parameter(detail: str) -> BadRequest:
    return BadRequest("bad_parameter", detail)
