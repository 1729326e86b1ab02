"""Derives the values of condition keys, such as `aws:SourceIp`, from an operation."""

import math
from collections.abc import Callable
from datetime import UTC, datetime

from dynamo.api.limits import REGION
from dynamo.features.access.rules.condition_keys import (
    ANONYMOUS,
    EXISTING_TAG,
    GRANT_KEYS,
    REQUEST_TAG,
    can_have_value,
)
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.people import is_claim_key, to_qualifier
from dynamo.text.keys import ROLE_ACCOUNT, role_arn, session_arn_and_user_id
from dynamo.text.timestamps import timestamp

_DAY_S = 24 * 3600
_LAST_MS = 253_402_300_799_999
"""The end of the year 9999, after which dates have no ISO 8601 form."""


def find_values(operation: AccessOperation, key: str) -> tuple[str, ...]:
    """Return the values of a normalized condition key."""
    if not can_have_value(key, operation.action):
        return ()
    if operation.assumed is not None and (assumed_value := operation.assumed[key]) is not None:
        return (assumed_value,)
    if key == "s3:requestobjecttagkeys":
        return tuple(operation.arguments.tags)
    if key not in _READERS and is_claim_key(key):
        person = operation.session and operation.session.person
        return person.find_values(key) if person else ()
    value = _find_value(operation, key)
    if value is None:
        return ()
    return (value if isinstance(value, str) else str(value).lower(),)


def find_session_aliases(operation: AccessOperation, key: str) -> tuple[str, ...]:
    """Return the names that STS gives a session. Only a Deny matches them."""
    session = operation.session
    if session is None or session.key_id is None:
        return ()
    arn, user_id = session_arn_and_user_id(session.key_id, session.name)
    match key:
        case "aws:principalarn":
            return arn, role_arn(session.key_id), role_arn(session.key_name or session.key_id)
        case "aws:userid":
            return (user_id,)
        case "aws:principalaccount":
            return (ROLE_ACCOUNT,)
        case "aws:principaltype":
            return ("AssumedRole",)
        case "aws:federatedprovider" if session.issuer:
            return session.issuer, to_qualifier(session.issuer)
    return ()


def _find_value(operation: AccessOperation, key: str) -> str | int | None:
    if read := _READERS.get(key):
        return read(operation)
    if key in GRANT_KEYS:
        return operation.arguments.grants.get(GRANT_KEYS[key])
    if key.startswith(REQUEST_TAG):
        return operation.arguments.tags.get(key.removeprefix(REQUEST_TAG))
    permissions = operation.stored
    return None if permissions is None else permissions.tags.get(key.removeprefix(EXISTING_TAG))


def _signature_age_ms(operation: AccessOperation) -> int | None:
    signed_at = operation.context().signed_at
    return None if signed_at is None else int((operation.now - signed_at) * 1000)


def _retention_date(operation: AccessOperation) -> str | None:
    until_ms = operation.arguments.retain_until_ms
    return None if until_ms is None else timestamp(min(max(until_ms, 0), _LAST_MS))


def _retention_days(operation: AccessOperation) -> int | None:
    until_ms = operation.arguments.retain_until_ms
    return None if until_ms is None else math.ceil((until_ms / 1000 - operation.now) / _DAY_S)


_READERS: dict[str, Callable[[AccessOperation], str | int | None]] = {
    "aws:username": lambda op: op.key_id,
    "aws:userid": lambda op: op.key_id or ANONYMOUS,
    "aws:principalaccount": lambda op: op.key_id or ANONYMOUS,
    "aws:principalarn": lambda op: op.key_id and f"arn:aws:iam::{op.key_id}:user/{op.key_id}",
    "aws:principaltype": lambda op: "User" if op.key_id else "Anonymous",
    "aws:principalisawsservice": lambda op: False,
    "aws:viaawsservice": lambda op: False,
    "aws:requestedregion": lambda op: REGION,
    "aws:resourceaccount": lambda op: op.bucket.properties.owner or None,
    "s3:resourceaccount": lambda op: op.bucket.properties.owner or None,
    "aws:currenttime": lambda op: datetime.fromtimestamp(op.now, UTC).isoformat(),
    "aws:epochtime": lambda op: int(op.now),
    "aws:tokenissuetime": lambda op: timestamp(op.session.issued_ms) if op.session else None,
    "aws:sourceip": lambda op: op.context().address,
    "aws:securetransport": lambda op: op.context().is_secure,
    "s3:tlsversion": lambda op: op.context().tls_version,
    "aws:referer": lambda op: op.context().referer,
    "aws:useragent": lambda op: op.context().user_agent,
    "s3:authtype": lambda op: op.context().auth_type,
    "s3:signatureversion": lambda op: op.context().signature_version,
    "s3:signatureage": _signature_age_ms,
    "s3:x-amz-content-sha256": lambda op: op.context().payload_hash,
    "s3:versionid": lambda op: op.arguments.version_id,
    # As on AWS, an empty prefix has a value, and an omitted one has none.
    "s3:prefix": lambda op: op.key or op.arguments.prefix,
    "s3:delimiter": lambda op: op.arguments.delimiter,
    "s3:max-keys": lambda op: op.arguments.max_keys,
    "s3:if-match": lambda op: op.arguments.if_match,
    "s3:if-none-match": lambda op: op.arguments.if_none_match,
    "s3:x-amz-copy-source": lambda op: op.arguments.copy_source,
    "s3:x-amz-metadata-directive": lambda op: op.arguments.metadata_directive,
    "s3:objectcreationoperation": lambda op: op.arguments.creates_object,
    "s3:x-amz-acl": lambda op: op.arguments.canned_acl,
    "s3:x-amz-object-ownership": lambda op: op.arguments.object_ownership,
    "s3:x-amz-storage-class": lambda op: op.arguments.storage_class,
    "s3:x-amz-website-redirect-location": lambda op: op.arguments.redirect_location,
    "s3:x-amz-server-side-encryption": lambda op: op.arguments.encryption,
    "s3:x-amz-server-side-encryption-aws-kms-key-id": lambda op: op.arguments.kms_key_id,
    "s3:x-amz-server-side-encryption-customer-algorithm": (
        lambda op: op.arguments.customer_algorithm
    ),
    "s3:object-lock-mode": lambda op: op.arguments.lock_mode,
    "s3:object-lock-retain-until-date": _retention_date,
    "s3:object-lock-remaining-retention-days": _retention_days,
    "s3:object-lock-legal-hold": lambda op: op.arguments.legal_hold,
}
