"""Keeps secrets out of errors and logs, also those that a user has put in the wrong place."""

import re

from .credentials import GENERATED_ID
from .keys import SECRET_BYTES_MIN

HIDDEN = "(hidden)"

_APPENDED_SECRET = re.compile(rf"(?<=[.:]).{{{SECRET_BYTES_MIN},}}", re.DOTALL)
_RANDOM_TEXT = re.compile(r"[\w+/=-]{32,}")
"""Matches a generated secret or token."""

_SECRET_FIELD = re.compile(r"(secret|token|password|url)$")
_SECRET_HEADER = r"(?:x-amz-security-token|x-amz-[a-z-]+-customer-key|authorization|cookie)"
_SIGNED_SECRET = re.compile(rf"(?im)(^{_SECRET_HEADER}:).*|((?:^|&){_SECRET_HEADER}=)[^&\n]*")
_TARGET_TEXT = re.compile(r'(The target returned [0-9]+[^:"]*): "[^"]*"?')
_LINK_SECRET = re.compile(r"(?i)((?:Signature|Security-Token)(?:=|%(?:25)*3D))[^&]+")


def can_be_secret(key_id: str) -> bool:
    """Return True if a text that is not the ID of a known key may be or contain a secret."""
    return not re.fullmatch(GENERATED_ID, key_id) and len(key_id.encode()) >= SECRET_BYTES_MIN


def describe_unknown_login(key_id: str) -> str:
    """Say that a credential's ID is unknown. A client may have sent any secret in its place."""
    if not can_be_secret(key_id):
        return f"There is no access key {key_id!r}."
    return "There is no access key with this ID. Check that ID and secret are not mixed up."


def redact_key_id(key_id: str) -> str:
    """Return the unverified ID or name of a key to manage, without what looks like a secret."""
    return _RANDOM_TEXT.sub(HIDDEN, _APPENDED_SECRET.sub(HIDDEN, key_id))


def redact_url(url: str) -> str:
    """Hide the user and the password of a URL, which may be malformed."""
    return re.sub(r"(?s)^(\w+://)?.*@", rf"\1{HIDDEN}@", url)


def redact_signed_text(text: str) -> str:
    """Hide the secret headers and parameters in a canonical request or a string to sign."""
    return _SIGNED_SECRET.sub(rf"\1\2{HIDDEN}", text)


def redact_link(path: str) -> str:
    """Hide the signature in a path. A client that escapes a presigned URL sends it as the name."""
    return _LINK_SECRET.sub(rf"\1{HIDDEN}", path)


def quote_target_text(text: str) -> str:
    """Put what a mirror's target has said into the quotes that `redact_target_text` looks for."""
    return '"{}"'.format(text.rstrip(".").replace('"', "'")) if text else ""


def redact_target_text(error: str) -> str:
    """Hide the target's own words in a mirror's error. They may repeat any part of a request."""
    return _TARGET_TEXT.sub(r"\1", error)


def is_secret_field(path: str) -> bool:
    """Return True if an error must not show the value of this field. A URL may have a password."""
    return _SECRET_FIELD.search(path) is not None
