"""Object lock: the default of a bucket, and the retention and the legal hold of objects."""

from __future__ import annotations

from datetime import UTC, datetime

from dynamo.features.access.condition_values import show_to_policy
from dynamo.features.object_lock.rules import (
    MODES,
    DefaultRetention,
    Mode,
    Retention,
    can_change,
    default_retention,
    encode_lock,
    retention_of,
    why_locked,
)
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.stored_objects import change_stored, find_allowed
from dynamo.features.s3.uploads import read_document
from dynamo.features.s3.xml import (
    child_text,
    element,
    parse,
    refuse_others,
    require_only,
    xml_answer,
)
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.errors import Answer
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.notes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.versions import LOCK, can_lock
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import timestamp

DAYS_MAX = 36_500
YEARS_MAX = 100
_BYTES_MAX = 64 * 1024
LOCK_MODE = "x-amz-object-lock-mode"
_UNTIL = "x-amz-object-lock-retain-until-date"
LOCK_HOLD = "x-amz-object-lock-legal-hold"


async def get_lock(store: S3Store, call: S3Call) -> Answer:
    """Return the bucket's configuration of locks."""
    if not await read_configuration(store, call, LOCK):
        raise S3Error(
            404,
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket",
        )
    elements = [element("ObjectLockEnabled", "Enabled")]
    bucket = call.known_bucket
    default = default_retention(bucket.properties)
    if default is not None:
        period = element("Mode", default.mode), element(default.unit, default.count)
        elements.append(element("Rule", None, element("DefaultRetention", None, *period)))
    return xml_answer("ObjectLockConfiguration", elements)


async def put_lock(store: S3Store, call: S3Call) -> Answer:
    """Set the retention that new objects get. The bucket must have versioning."""
    root = parse(await read_document(store, call, _BYTES_MAX), "ObjectLockConfiguration")
    require_only(root, "ObjectLockEnabled", "Rule")
    if child_text(root, "ObjectLockEnabled") != "Enabled":
        raise _malformed("ObjectLockEnabled must be Enabled.")
    text = encode_lock(None)
    rule = root.find("Rule")
    if rule is not None:
        default = rule.find("DefaultRetention")
        if default is None:
            raise _malformed("A Rule needs a DefaultRetention.")
        refuse_others(default, "Mode", "Days", "Years")
        mode = _read_mode(child_text(default, "Mode"))
        periods = [each for each in default if each.tag in ("Days", "Years")]
        if len(periods) != 1:
            raise _malformed("A DefaultRetention has either Days or Years.")
        count = _read_count(periods[0].text or "")
        is_days = periods[0].tag == "Days"
        if not 0 < count <= (DAYS_MAX if is_days else YEARS_MAX):
            raise S3Error(
                400,
                "InvalidRetentionPeriod",
                f"The default retention lasts 1 to {DAYS_MAX} days or 1 to {YEARS_MAX} years.",
            )
        text = encode_lock(DefaultRetention(mode, "Days" if is_days else "Years", count))

    def edit(properties: BucketProperties) -> dict[str, str]:
        if versioning_of(properties) != "Enabled":
            raise S3Error(
                409,
                "InvalidBucketState",
                "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
            )
        return {LOCK: text}

    await change_configuration(store, call, edit)
    return Answer(200, [])


async def get_retention(store: S3Store, call: S3Call) -> Answer:
    """Return the retention of an object."""
    found, version = await find_allowed(store, call)
    _require_lock(found.bucket)
    retention = retention_of(version)
    if retention is None:
        raise _no_lock()
    until = element("RetainUntilDate", timestamp(retention.until_ms))
    return xml_answer("Retention", [element("Mode", retention.mode), until])


async def put_retention(store: S3Store, call: S3Call) -> Answer:
    """Change the retention of an object, if the present one allows it."""
    root = parse(await read_document(store, call, _BYTES_MAX), "Retention")
    refuse_others(root, "Mode", "RetainUntilDate")
    mode, until = child_text(root, "Mode"), child_text(root, "RetainUntilDate")
    new = None
    if mode is not None or until is not None:
        new = Retention(_read_mode(mode), read_date(until or "", "MalformedXML"))
    shown = (None, None) if new is None else (new.mode.encode(), timestamp(new.until_ms).encode())
    show_to_policy(call.request, {LOCK_MODE.encode(): shown[0], _UNTIL.encode(): shown[1]})
    found, _ = await find_allowed(store, call)
    _require_lock(found.bucket)
    now_ms, bypass = _now_ms(store), may_bypass(call)
    if new is not None:
        _require_future(new, now_ms)

    def edit(version: Version) -> dict[str, str]:
        if not can_change(retention_of(version), new, now_ms, bypass=bypass):
            raise _protected("The present retention does not allow this change.")
        return {RETENTION: "" if new is None else new.encode()}

    version_id = await change_stored(store, call, found, edit)
    return Answer(200, version_headers(version_id))


async def get_legal_hold(store: S3Store, call: S3Call) -> Answer:
    """Tell if a legal hold protects an object."""
    found, version = await find_allowed(store, call)
    _require_lock(found.bucket)
    status = text_of(version.notes, LEGAL_HOLD)
    if not status:
        raise _no_lock()
    return xml_answer("LegalHold", [element("Status", status)])


async def put_legal_hold(store: S3Store, call: S3Call) -> Answer:
    """Begin or end a legal hold."""
    root = parse(await read_document(store, call, _BYTES_MAX), "LegalHold")
    status = child_text(root, "Status")
    if status not in ("ON", "OFF"):
        raise _malformed("The Status of a legal hold is ON or OFF.")
    text = status
    show_to_policy(call.request, {LOCK_HOLD.encode(): text.encode()})
    found, _ = await find_allowed(store, call)
    _require_lock(found.bucket)
    version_id = await change_stored(store, call, found, lambda _: {LEGAL_HOLD: text})
    return Answer(200, version_headers(version_id))


def lock_notes(store: S3Store, call: S3Call, properties: BucketProperties) -> dict[str, str]:
    """Return the notes that protect a new object, by its headers and the default of its bucket."""
    mode, until, hold = call.header(LOCK_MODE), call.header(_UNTIL), call.header(LOCK_HOLD)
    if mode is None and until is None and hold is None and not can_lock(properties):
        return {}
    if not can_lock(properties):
        raise _missing_lock()
    if (mode is None) != (until is None):
        raise _invalid(f"{_UNTIL} and {LOCK_MODE} must both be supplied")
    if mode is not None and mode not in MODES:
        raise _invalid("Unknown wormMode directive.")
    if hold not in (None, "ON", "OFF"):
        raise _invalid("Legal Hold must be either of 'ON' or 'OFF'")
    now_ms, notes = _now_ms(store), {}
    default = default_retention(properties)
    if mode is not None:
        retention = Retention(_read_mode(mode), read_date(until or "", "InvalidArgument"))
        _require_future(retention, now_ms)
        notes[RETENTION] = retention.encode()
    elif default is not None:
        notes[RETENTION] = default.begin(now_ms).encode()
    if hold is not None:
        notes[LEGAL_HOLD] = hold
    return notes


def lock_headers(version: Version) -> list[tuple[bytes, bytes]]:
    """Return the headers that tell how an object is protected."""
    if not version.notes:
        return []
    headers, hold = [], text_of(version.notes, LEGAL_HOLD)
    retention = retention_of(version)
    if retention is not None:
        headers = [
            (b"X-Amz-Object-Lock-Mode", retention.mode.encode()),
            (b"X-Amz-Object-Lock-Retain-Until-Date", timestamp(retention.until_ms).encode()),
        ]
    if hold:
        headers.append((b"X-Amz-Object-Lock-Legal-Hold", hold.encode()))
    return headers


def may_bypass(call: S3Call) -> bool:
    """Return True if the client asks to ignore the mode `GOVERNANCE`.

    Raise `AccessDenied` if it may not do that.
    """
    if (call.header("x-amz-bypass-governance-retention") or "").lower() != "true":
        return False
    call.access.require("BypassGovernanceRetention", call.bucket, call.key)
    return True


def require_unlocked(store: S3Store, version: Version, *, bypass: bool) -> None:
    """Raise `S3Error` if a version may not be deleted now."""
    why = why_locked(version, _now_ms(store), bypass=bypass) if version.notes else ""
    if why:
        raise _protected(why)


def _require_lock(bucket: Bucket) -> None:
    if not can_lock(bucket.properties):
        raise _missing_lock()


def _require_future(retention: Retention, now_ms: int) -> None:
    if retention.until_ms <= now_ms:
        raise _invalid("The retain until date must be in the future!")


def _now_ms(store: S3Store) -> int:
    return int(store.wall_clock() * 1000)


def _read_mode(text: str | None) -> Mode:
    for mode in MODES:
        if mode == text:
            return mode
    raise _malformed("The Mode is GOVERNANCE or COMPLIANCE.")


def read_date(text: str, code: str) -> int:
    """Return a date in ISO 8601 as milliseconds since the epoch.

    Raise `S3Error` with this code if it is not valid.
    """
    try:
        # XML allows only the form with hyphens, and Python also reads the one without.
        moment = datetime.fromisoformat(text.strip() if "-" in text[:5] else "")
        moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        return int(moment.timestamp() * 1000)
    except (ValueError, OverflowError):
        raise S3Error(400, code, "A date must have the format ISO 8601.") from None


def _read_count(text: str) -> int:
    try:
        return int(text[:12])
    except ValueError:
        raise _malformed("Days and Years are whole numbers.") from None


def _malformed(detail: str) -> S3Error:
    return S3Error(400, "MalformedXML", detail)


def _invalid(detail: str) -> S3Error:
    return S3Error(400, "InvalidArgument", detail)


def _missing_lock() -> S3Error:
    return S3Error(400, "InvalidRequest", "Bucket is missing Object Lock Configuration")


def _no_lock() -> S3Error:
    return S3Error(
        404,
        "NoSuchObjectLockConfiguration",
        "The specified object does not have a ObjectLock configuration",
    )


def _protected(detail: str) -> S3Error:
    return S3Error(
        403, "AccessDenied", f"Access Denied because object protected by object lock. {detail}"
    )
