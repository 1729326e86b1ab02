"""S3 `?replication` operations, and the endpoint of the native replication protocol.

A rule's destination is `arn:dynamo:s3::REMOTE:BUCKET`. AWS's `arn:aws:s3:::BUCKET` also works if
`Account` names the remote, or if only one remote is available.
"""

import re
from collections.abc import Mapping
from xml.etree.ElementTree import Element

import msgspec

from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.receive_from_cluster import OfferReceiver, make_handshake
from dynamo.features.mirrors.remotes import read_remotes
from dynamo.features.mirrors.rules.configuration import (
    MirrorRule,
    Remote,
    check_target_bucket,
    make_mirror_id,
    mirrors_of,
    replace_mirrors,
)
from dynamo.features.mirrors.rules.last_copies import Deletes
from dynamo.features.mirrors.rules.offers import OFFERS_MAX, REQUEST_BYTES_MAX, RESOURCE, Offers
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import (
    S3Error,
    invalid_argument,
    invalid_request,
    malformed_xml,
    not_implemented,
)
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import (
    child_text,
    element,
    parse_xml,
    xml_response,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.names import check_prefix

_ROOT = "ReplicationConfiguration"
_BYTES_MAX = 128 * 1024
_ID_CHARS_MAX = 255
_ARN = re.compile(r"arn:[\w-]+:s3:[\w-]*:([^:]*):([^:]+)")

_OWNER_ACTION = "PutBucketVersioning"
"""An owner-only action. Native replication requires it because it can rewrite version history."""

_offers_decoder = msgspec.msgpack.Decoder(Offers)

operations = Operations()


@operations.route("GET /bucket?replication", "GetReplicationConfiguration")
async def get(store: S3Store, call: S3Call) -> HttpResponse:
    """Return a bucket's mirrors as S3 replication rules."""
    if not read_configuration(call, REPLICATION):
        raise S3Error(404, "ReplicationConfigurationNotFoundError", "The bucket has no mirror.")
    mirrors = mirrors_of(call.known_bucket.properties)
    return xml_response(_ROOT, [element("Role", mirrors[0].role), *map(_rule_element, mirrors)])


@operations.route("PUT /bucket?replication", "PutReplicationConfiguration")
async def put(store: S3Store, call: S3Call) -> HttpResponse:
    """Replace a bucket's mirrors with one mirror per replication rule."""
    call.access.require("configure", call.bucket)
    root = parse_xml(await read_verified_body(store, call, _BYTES_MAX), _ROOT, call)
    remotes = read_remotes(store.coordinator.buckets.table)
    role = child_text(root, "Role") or ""
    mirrors = [_read_rule(rule, role, call.known_bucket, remotes) for rule in root.findall("Rule")]
    if not mirrors:
        raise malformed_xml("Send at least one Rule.")
    for mirror in mirrors:
        # A mirror reads files on behalf of its creator.
        call.access.require("MirrorFiles", call.bucket, mirror.prefix)
    now_ms = store.coordinator.wall_ms()
    await change_configuration(
        store, call, lambda properties: replace_mirrors(properties, mirrors, now_ms)
    )
    return HttpResponse(200, [])


@operations.route("DELETE /bucket?replication", "PutReplicationConfiguration")
async def delete(store: S3Store, call: S3Call) -> HttpResponse:
    """Remove all mirrors of a bucket. Files on the targets are kept."""
    await change_configuration(store, call, {REPLICATION: ""})
    return HttpResponse(204, [])


def _read_rule(
    rule: Element, role: str, bucket: Bucket, remotes: Mapping[str, Remote]
) -> MirrorRule:
    for criteria in rule.findall("SourceSelectionCriteria"):
        # No version has replica status here, so ReplicaModifications is validated but ignored.
        _refuse_enabled(criteria, "SseKmsEncryptedObjects")
        _parse_enabled(criteria.find("ReplicaModifications"))
    if not _parse_enabled(rule.find("ExistingObjectReplication")):
        reason = "A mirror copies all files, so ExistingObjectReplication cannot be Disabled."
        raise not_implemented(reason)
    priority = child_text(rule, "Priority")
    rule_id = child_text(rule, "ID") or ""
    if len(rule_id) > _ID_CHARS_MAX or not re.fullmatch(r"-?[0-9]{1,10}", priority or "0"):
        raise invalid_argument("The ID is too long, or the Priority is not a number.")
    remote, target_bucket, arn = _read_destination(rule.find("Destination"), bucket, remotes)
    prefix = check_prefix(_read_prefix(rule))
    return MirrorRule(
        id=rule_id or make_mirror_id((remote, target_bucket, prefix)),
        remote=remote,
        bucket=target_bucket,
        prefix=prefix,
        is_enabled=_parse_enabled(rule),
        priority=int(priority) if priority else None,
        role=role,
        arn=arn,
    ).with_deletes(_read_deletes(rule))


def _read_deletes(rule: Element) -> Deletes:
    """Return which deletes a rule replicates. `DeleteReplication` is a MinIO extension."""
    markers, versions = (
        (switch := rule.find(name)) is not None and _parse_enabled(switch)
        for name in ("DeleteMarkerReplication", "DeleteReplication")
    )
    if versions and not markers:
        raise not_implemented("DeleteReplication needs DeleteMarkerReplication to be Enabled.")
    return "none" if not markers else "all" if versions else "markers"


def _refuse_enabled(parent: Element, name: str) -> None:
    if any(map(_parse_enabled, parent.findall(name))):
        raise not_implemented(f"{name} is not supported. Omit it, or set it to Disabled.")


def _read_prefix(rule: Element) -> str:
    rule_filter = rule.find("Filter")
    if rule_filter is None:
        return child_text(rule, "Prefix") or ""
    if rule.find("Prefix") is not None:
        raise malformed_xml("A Rule cannot have both a Prefix and a Filter.")
    if len(rule_filter) > 1:
        raise malformed_xml("A Filter cannot have both a Prefix and an And.")
    return rule_filter.findtext(".//Prefix", "")


def _read_destination(
    destination: Element | None, bucket: Bucket, remotes: Mapping[str, Remote]
) -> tuple[str, str, str]:
    """Return the remote's name, the target bucket, and the ARN as the client wrote it."""
    if destination is None:
        raise malformed_xml("Each Rule needs a Destination.")
    for name in ("Metrics", "ReplicationTime"):
        _refuse_enabled(destination, name)
    if child_text(destination, "StorageClass") not in (None, "STANDARD"):
        raise not_implemented("Only the storage class STANDARD is supported.")
    arn = child_text(destination, "Bucket") or ""
    match = _ARN.fullmatch(arn)
    if match is None:
        raise invalid_argument("Specify the Bucket as arn:dynamo:s3::REMOTE:BUCKET.")
    target_bucket = check_target_bucket(match[2])
    remote_name = match[1] or child_text(destination, "Account")
    usable_names = [
        name for name, remote in remotes.items() if remote.is_allowed_for(bucket, target_bucket)
    ]
    if remote_name in usable_names:
        return str(remote_name), target_bucket, arn if match[1] else ""
    if len(usable_names) == 1 and not remote_name:
        return usable_names[0], target_bucket, arn
    advice = (
        f"Use arn:dynamo:s3::REMOTE:{target_bucket}, with one of these remotes: "
        f"{', '.join(usable_names)}."
    )
    if not usable_names:
        advice = "An operator can add one with: dynamo remote add NAME URL"
    raise invalid_request(f"{arn} names no remote that this bucket may use. {advice}")


def _parse_enabled(switch: Element | None) -> bool:
    status = "Enabled" if switch is None else child_text(switch, "Status")
    if status not in ("Enabled", "Disabled"):
        raise malformed_xml("Status must be Enabled or Disabled.")
    return status == "Enabled"


def _rule_element(mirror: MirrorRule) -> str:
    arn = mirror.arn or f"arn:dynamo:s3::{mirror.remote}:{mirror.bucket}"
    return element(
        "Rule",
        None,
        element("ID", mirror.id),
        "" if mirror.priority is None else element("Priority", mirror.priority),
        element("Filter", None, element("Prefix", mirror.prefix) if mirror.prefix else ""),
        _status_element(mirror.is_enabled),
        element("Destination", None, element("Bucket", arn)),
        element("DeleteMarkerReplication", None, _status_element(mirror.deletes != "none")),
        element("DeleteReplication", None, _status_element(True))
        if mirror.deletes == "all"
        else "",
    )


def _status_element(is_enabled: bool) -> str:
    return element("Status", "Enabled" if is_enabled else "Disabled")


@operations.route(f"GET /bucket?{RESOURCE}", "HeadBucket")
async def greet_mirror(store: S3Store, call: S3Call) -> HttpResponse:
    """Respond to the replication handshake with the bucket's capabilities."""
    access = call.access
    access.require("see", call.bucket)
    is_owner = access.is_allowed(_OWNER_ACTION, call.bucket)
    greeting = make_handshake(store.coordinator, call.known_bucket, is_owner=is_owner)
    return HttpResponse(
        200, [(b"Content-Type", b"application/json")], msgspec.json.encode(greeting)
    )


@operations.route(f"POST /bucket?{RESOURCE}", "PutObject", unaudited=FILE_WRITE)
async def take_offers(store: S3Store, call: S3Call) -> HttpResponse:
    """Apply a batch of replicated versions and deletes, and return a result for each."""
    access = call.access
    access.require(_OWNER_ACTION, call.bucket)
    body = await read_verified_body(store, call, REQUEST_BYTES_MAX, needs_digest=True)
    access.confirm()
    try:
        request = _offers_decoder.decode(body)
    except msgspec.MsgspecError, ValueError, RecursionError:
        raise invalid_request("The body is not a valid replication request.") from None
    if len(request.offers) > OFFERS_MAX or not request.site.isalnum() or len(request.site) > 32:
        raise invalid_request(
            f"A replication request needs a valid site id and at most {OFFERS_MAX} offers."
        )

    bucket = await store.coordinator.find_bucket(call.bucket)
    receiver = OfferReceiver(
        store.coordinator, store.encryption, bucket, request, access, call.request.record_deletion
    )
    # Finish even if the sender times out, since assembling a huge file can be slow.
    replies = await run_shielded(receiver.apply_offers())
    return HttpResponse(
        200, [(b"Content-Type", b"application/msgpack")], msgspec.msgpack.encode(replies)
    )
