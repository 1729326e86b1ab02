"""S3 operations for object lock configuration, retention and legal holds."""

from collections.abc import Iterator
from contextlib import contextmanager
from xml.etree import ElementTree

import attrs

from dynamo.api.locks import Mode
from dynamo.features.object_lock.rules import (
    EARLIER_CONFIG,
    MODES,
    DefaultRetention,
    Retention,
    default_retention,
    encode_lock_config,
    lock_reason,
    retention_of,
)
from dynamo.features.object_lock.service import (
    NoObjectLock,
    RetentionInPast,
    RetentionLocked,
    VersionLocks,
)
from dynamo.features.s3.access.acls import authorize_upload_action
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request, malformed_xml
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, version_headers
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import (
    child_text,
    element,
    parse_xml,
    read_date,
    xml_response,
)
from dynamo.http.errors import HttpResponse
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.versions import (
    LOCK,
    LOCK_WITHOUT_DEFAULT,
    VERSIONING,
    supports_object_lock,
)
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import read_idempotent_attempt

_MODE_HEADER = "x-amz-object-lock-mode"
_RETAIN_UNTIL_HEADER = "x-amz-object-lock-retain-until-date"
_LEGAL_HOLD_HEADER = "x-amz-object-lock-legal-hold"

operations = Operations()


@operations.route("GET /bucket?object-lock", "GetBucketObjectLockConfiguration")
async def get_lock(store: S3Store, call: S3Call) -> HttpResponse:
    if not read_configuration(call, LOCK):
        raise S3Error(
            404,
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket",
        )
    elements = [element("ObjectLockEnabled", "Enabled")]
    default = default_retention(call.known_bucket.properties)
    if default is not None:
        period = element("Mode", default.mode), element(default.unit, default.count)
        elements.append(element("Rule", None, element("DefaultRetention", None, *period)))
    return xml_response("ObjectLockConfiguration", elements)


@operations.route("PUT /bucket?object-lock", "PutBucketObjectLockConfiguration")
async def put_lock(store: S3Store, call: S3Call) -> HttpResponse:
    """Enable object lock and set the default retention. Requires versioning."""
    root = parse_xml(await read_verified_body(store, call), "ObjectLockConfiguration", call)
    await change_configuration(store, call, {LOCK: read_lock_config(root)})
    return HttpResponse(200, [])


def read_lock_config(root: ElementTree.Element) -> str:
    """Convert an `ObjectLockConfiguration` element into the stored format. Raises `S3Error`."""
    if child_text(root, "ObjectLockEnabled") != "Enabled":
        raise malformed_xml("ObjectLockEnabled must be Enabled.")
    retention = None
    rule = root.find("Rule")
    if rule is not None:
        default = rule.find("DefaultRetention")
        if default is None:
            raise malformed_xml("A Rule needs a DefaultRetention.")
        mode = _read_mode(child_text(default, "Mode"))
        periods = [child for child in default if child.tag in ("Days", "Years")]
        if len(periods) != 1:
            raise malformed_xml("A DefaultRetention has either Days or Years.")
        count = _read_count(periods[0].text or "")
        retention = DefaultRetention(mode, "Days" if periods[0].tag == "Days" else "Years", count)
    return encode_lock_config(retention)


@operations.route("GET /bucket/key?retention", "GetObjectRetention", takes_version=True)
async def get_retention(store: S3Store, call: S3Call) -> HttpResponse:
    with _open_locks(store, call) as locks:
        _, retention = await locks.read_retention()
    if retention is None:
        raise _no_object_lock_error()
    retain_until = element("RetainUntilDate", retention.until)
    return xml_response("Retention", [element("Mode", retention.mode), retain_until])


@operations.route("PUT /bucket/key?retention", "PutObjectRetention", takes_version=True)
async def put_retention(store: S3Store, call: S3Call) -> HttpResponse:
    """Change an object's retention, if its current retention allows that."""
    root = parse_xml(await read_verified_body(store, call), "Retention", call)
    mode = child_text(root, "Mode")
    retain_until = child_text(root, "RetainUntilDate")
    new_retention = None
    if mode is not None or retain_until is not None:
        new_retention = Retention(_read_mode(mode), read_date(retain_until or "", "MalformedXML"))
    with _open_locks(store, call) as locks:
        version_id = await locks.set_retention(
            new_retention, read_idempotent_attempt(call.request), bypass=_is_bypass_requested(call)
        )
    return HttpResponse(200, version_headers(version_id))


@operations.route("GET /bucket/key?legal-hold", "GetObjectLegalHold", takes_version=True)
async def get_legal_hold(store: S3Store, call: S3Call) -> HttpResponse:
    with _open_locks(store, call) as locks:
        _, status = await locks.read_legal_hold()
    if not status:
        raise _no_object_lock_error()
    return xml_response("LegalHold", [element("Status", status)])


@operations.route("PUT /bucket/key?legal-hold", "PutObjectLegalHold", takes_version=True)
async def put_legal_hold(store: S3Store, call: S3Call) -> HttpResponse:
    root = parse_xml(await read_verified_body(store, call), "LegalHold", call)
    status = child_text(root, "Status")
    if status not in ("ON", "OFF"):
        raise malformed_xml("The Status of a legal hold must be ON or OFF.")
    with _open_locks(store, call) as locks:
        version_id = await locks.set_legal_hold(
            status == "ON", read_idempotent_attempt(call.request)
        )
    return HttpResponse(200, version_headers(version_id))


@attrs.frozen
class LockHeaderHooks:
    """Implements `LockHooks`: handles object lock headers in the core S3 operations."""

    coordinator: Coordinator

    def documents_of_new_bucket(self, call: S3Call) -> dict[str, str]:
        is_requested = (call.header("x-amz-bucket-object-lock-enabled") or "").lower() == "true"
        return {LOCK: encode_lock_config(None), VERSIONING: "Enabled"} if is_requested else {}

    def attributes_of_new_object(
        self, call: S3Call, properties: BucketProperties
    ) -> dict[str, str]:
        mode = call.header(_MODE_HEADER)
        retain_until = call.header(_RETAIN_UNTIL_HEADER)
        legal_hold = call.header(_LEGAL_HOLD_HEADER)
        if not supports_object_lock(properties):
            if mode is None and retain_until is None and legal_hold is None:
                return {}
            raise _no_bucket_lock_error()
        if (mode is None) != (retain_until is None):
            raise invalid_argument(
                f"{_RETAIN_UNTIL_HEADER} and {_MODE_HEADER} must both be supplied"
            )
        if mode is not None and mode not in MODES:
            raise invalid_argument("Unknown wormMode directive.")
        if legal_hold not in (None, "ON", "OFF"):
            raise invalid_argument("Legal Hold must be either of 'ON' or 'OFF'")
        notes = {}
        if mode is not None:
            retention = Retention(
                _read_mode(mode), read_date(retain_until or "", "InvalidArgument")
            )
            if retention.until_ms <= self.coordinator.wall_ms():
                raise RetentionInPast
            authorize_upload_action(call, "PutObjectRetention")
            notes[RETENTION] = retention.encode()
        elif (config := properties.document(LOCK)) != LOCK_WITHOUT_DEFAULT:
            notes[EARLIER_CONFIG] = config
        if legal_hold is not None:
            authorize_upload_action(call, "PutObjectLegalHold")
            notes[LEGAL_HOLD] = legal_hold
        return notes

    def response_headers(self, version: Version) -> Headers:
        headers = []
        legal_hold = text_of(version.notes, LEGAL_HOLD)
        retention = retention_of(version)
        if retention is not None:
            headers = [
                (b"X-Amz-Object-Lock-Mode", retention.mode.encode()),
                (b"X-Amz-Object-Lock-Retain-Until-Date", retention.until.encode()),
            ]
        if legal_hold:
            headers.append((b"X-Amz-Object-Lock-Legal-Hold", legal_hold.encode()))
        return headers

    def authorize_bypass(self, call: S3Call) -> bool:
        if not _is_bypass_requested(call):
            return False
        call.access.require(
            "BypassGovernanceRetention", call.bucket, call.key, scope="one" if call.key else "some"
        )
        return True

    def require_unlocked(self, version: Version, *, bypass: bool) -> None:
        now_ms = self.coordinator.wall_ms()
        reason = lock_reason(version, now_ms, bypass=bypass) if version.notes else ""
        if reason:
            raise _locked_error(reason)


@contextmanager
def _open_locks(store: S3Store, call: S3Call) -> Iterator[VersionLocks]:
    """Yield the locks of a request's object, and word their errors as AWS does."""
    try:
        yield VersionLocks(store.coordinator, call.request, call.bucket, call.key, call.version_id)
    except NoObjectLock:
        raise _no_bucket_lock_error() from None
    except RetentionLocked as error:
        raise _locked_error(str(error)) from None


def _is_bypass_requested(call: S3Call) -> bool:
    return (call.header("x-amz-bypass-governance-retention") or "").lower() == "true"


def _read_mode(text: str | None) -> Mode:
    for mode in MODES:
        if mode == text:
            return mode
    raise malformed_xml("The Mode must be GOVERNANCE or COMPLIANCE.")


def _read_count(text: str) -> int:
    try:
        return int(text[:12])
    except ValueError:
        raise malformed_xml("Days and Years must be integers.") from None


def _no_bucket_lock_error() -> S3Error:
    return invalid_request("Bucket is missing Object Lock Configuration")


def _no_object_lock_error() -> S3Error:
    return S3Error(
        404,
        "NoSuchObjectLockConfiguration",
        "The specified object does not have a ObjectLock configuration",
    )


def _locked_error(detail: str) -> S3Error:
    return S3Error(
        403, "AccessDenied", f"Access Denied because object protected by object lock. {detail}"
    )
