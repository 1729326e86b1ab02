"""Implements each client operation: sends its requests, and checks and records the responses."""

from base64 import b64encode
from typing import Any

import attrs
import msgspec

from sim.clients import requests
from sim.clients.client import SimulatedClient, operation_path
from sim.clients.http_client import Response, request_bytes
from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.clients.workload import BUCKETS
from sim.world.history import (
    BucketChange,
    History,
    Listing,
    ObservedRead,
    ReadContext,
    VersionListing,
    VersionRemoval,
    Write,
    WriteOutcome,
    make_body,
)
from sim.world.plan import Operation

PAGE_SIZE = 7
PAGES_MAX = 50
DELIMITERS = ("", "", "/", "h", "k")
"""Choices for the listing delimiter. Letters yield small common prefixes that often become
empty."""


async def read_key(
    client: SimulatedClient, operation: Operation, with_bodies: bool
) -> ObservedRead | Response:
    """Read a key's siblings, also fetching their bodies if `with_bodies`. Return the response on
    error."""
    started_at = client.now()
    response = await client.request_object(operation, b"GET")
    visible_ids: frozenset[str]
    if response.status == 200:
        visible_ids = client.verify_body(operation, response, response.etag)
    elif response.status == 409:
        versions = msgspec.json.decode(response.body)["versions"]
        write_ids = [client.identify_write(operation, version["etag"]) for version in versions]
        known_ids = [write_id for write_id in write_ids if write_id]
        if len(set(known_ids)) < len(known_ids):
            client.record_violation(
                "I11",
                f"{operation.entry} showed a write twice: {operation_path(operation)} {write_ids}",
            )
        visible_ids = frozenset(known_ids)
        for version in versions if with_bodies else ():
            sibling = await client.request_object(operation, b"GET", version=version["id"])
            if sibling.status == 200:  # It may have been replaced since it was listed.
                client.verify_body(operation, sibling, version["etag"])
    elif response.status == 404 and response.context:
        visible_ids = frozenset()
    else:
        return response
    return client.record_read(operation, started_at, visible_ids, response.context)


async def _get_object(client: SimulatedClient, operation: Operation) -> None:
    await read_key(client, operation, operation.number % 2 == 0)


async def _head_object(client: SimulatedClient, operation: Operation) -> None:
    started_at = client.now()
    response = await client.request_object(operation, b"HEAD")
    if response.status == 200:
        write_id = client.identify_write(operation, response.etag)
        size = response.header(b"content-length")
        if write_id and size != str(len(client.history.writes[write_id].body)):
            client.record_violation(
                "I13",
                f"{operation.entry} reported {size} B for {write_id}, {operation_path(operation)}",
            )
        client.record_read(
            operation, started_at, frozenset((write_id,) if write_id else ()), response.context
        )
    elif response.status == 404 and response.context:
        client.record_read(operation, started_at, frozenset(), response.context)


async def _get_range(client: SimulatedClient, operation: Operation) -> None:
    first_byte = operation.number % 30
    last_byte = first_byte + operation.number % 50
    response = await client.request_object(
        operation, b"GET", (b"Range", b"bytes=%d-%d" % (first_byte, last_byte))
    )
    if response.status == 206:
        client.verify_body(operation, response, response.etag, (first_byte, last_byte))
    elif response.status == 200:
        client.verify_body(operation, response, response.etag)


async def _download_file(client: SimulatedClient, operation: Operation) -> None:
    started_at = client.now()
    request = requests.get_file(operation.bucket, operation.key)
    response = await client.request(operation, request)
    if response.status == 200:
        visible_ids = client.verify_body(operation, response, response.etag)
        has_siblings = bool(response.header(b"x-dynamo-siblings"))
        client.record_read(operation, started_at, visible_ids, response.context, has_siblings)


async def _read_file_form(client: SimulatedClient, operation: Operation) -> None:
    fields = {"name": operation.key, "bucket": operation.bucket}
    await client.request(operation, requests.post_fields(b"/read/file/", **fields))


async def _list_objects(client: SimulatedClient, operation: Operation) -> None:
    started_at = client.now()
    entries: list[tuple[str, str]] = []
    folders: list[str] = []
    delimiter = DELIMITERS[operation.number % len(DELIMITERS)]
    limit = 1000 if operation.number % 2 else 2 if delimiter else PAGE_SIZE
    options = {**operation.options, "limit": str(limit)}
    if delimiter:
        options["delimiter"] = delimiter
    for _ in range(PAGES_MAX):
        response = await client.request(
            operation, requests.get_listing_page(operation.bucket, options)
        )
        if response.status != 200:
            return
        page = msgspec.json.decode(response.body)
        entries += [(entry["key"], entry["etag"]) for entry in page["objects"]]
        folders += page["prefixes"]
        if not page["next"]:
            break
        options["start_after"] = page["next"]
    else:
        return
    quorum = operation.quorum_option("r"), operation.options.get("quorum")
    client.history.observer.on_listing(
        Listing(
            operation.bucket,
            operation.entry,
            started_at,
            client.now(),
            tuple(entries),
            *quorum,
            delimiter,
            tuple(folders),
        )
    )


async def _list_buckets(client: SimulatedClient, operation: Operation) -> None:
    await client.request(operation, request_bytes(b"GET", b"/v1/buckets", []))


async def _write_object(client: SimulatedClient, operation: Operation) -> None:
    read_context: ReadContext | None = None
    if operation.kind == "create":
        read_context = ReadContext("", frozenset())
    elif operation.seen:
        if operation.file not in client.cached_contexts:
            await read_key(client, operation, False)
        read_context = client.cached_contexts.get(operation.file)
        if read_context is None:
            return  # The read failed, so the client has no context to send.
    await _send_write(client, operation, read_context)


async def _write_conditionally(client: SimulatedClient, operation: Operation) -> None:
    """Send a conditional write. Use create-if-absent if no client has seen a version yet."""
    if operation.seen:
        await read_key(client, operation, False)
    required_id = client.history.last_seen.get(operation.file, "")
    if required_id or operation.kind != "delete_if":
        await _send_write(
            client, operation, None, "" if operation.kind == "create_if" else required_id
        )


async def _send_write(
    client: SimulatedClient,
    operation: Operation,
    read_context: ReadContext | None,
    required_id: str | None = None,
) -> None:
    """Send a write with a cached causal context, or with the precondition `required_id`."""
    is_delete = operation.kind in ("delete", "erase", "delete_if")
    write = Write(
        f"w{operation.number}",
        *operation.file,
        client.number,
        operation.entry,
        client.now(),
        is_delete,
        None if read_context is None else read_context.covered_writes,
        "" if read_context is None else read_context.context,
        operation.quorum_option("w"),
        operation.options.get("quorum"),
        b"" if is_delete else make_body(f"w{operation.number}", operation.size),
        was_retried=bool(operation.again),
        precondition=required_id,
    )
    client.history.begin_write(write)
    write.request = _build_write_request(client.history, operation, write)
    response = await client.request(operation, write.request)
    write.was_retried = response.again
    write.disconnect = response.farewell
    if response.status == 200 and operation.kind == "put":
        stored_version = msgspec.json.decode(response.body)
        write.version = stored_version["id"]
        if stored_version["etag"] != write.etag:
            client.record_violation(
                "I2",
                f"{write.id} was stored as {stored_version['etag']}, {operation_path(operation)}",
            )
    if operation.number % 4 or response.status == 400:
        client.cached_contexts.pop(write.file, None)
    # A failed precondition applies to all attempts of the request.
    is_denied = required_id is not None and response.status in (404, 412)
    outcome = "refused" if is_denied else classify_outcome(response)
    client.history.end_write(write, client.now(), outcome, response.status)


async def _resend_write(client: SimulatedClient, operation: Operation) -> None:
    """Resend an acknowledged write, as if its response had been lost (I24).

    `repeat_late` is outside the idempotency window, and counts as a new attempt.
    """
    write = client.history.writes.get(f"w{operation.of}")
    if write is None or write.outcome != "acked":
        return
    if operation.kind == "repeat_late":
        write.resend_count += 1
    else:
        write.is_idempotent_resend = True
    response = await client.request(operation, requests.with_next_attempt_number(write.request))
    if write.attempt_count > 1 or write.is_delete or response.status not in (200, 409):
        return
    version_id = msgspec.json.decode(response.body)["id"] if response.status == 200 else None
    if response.status == 200 and version_id != write.version:
        client.record_violation(
            "I24",
            f"{write.id} of {operation_path(operation)} was {write.version}, then {version_id}",
        )
    else:
        client.history.observer.record_pass("I24")


async def list_versions(client: SimulatedClient, operation: Operation) -> VersionListing | None:
    """List the versions of a file. Return None if that fails."""
    file = operation.file
    started_at = client.now()
    response = await client.request(operation, requests.get_versions(*file))
    if response.status not in (200, 404):
        return None
    etags = {}
    page = msgspec.json.decode(response.body)
    for version in page["versions"] if response.status == 200 else ():
        etags[version["id"]] = version["etag"] or ""
    assert not page.get("next"), "no run writes so many versions"
    listing = VersionListing(file, started_at, client.now(), etags)
    client.history.version_listings.setdefault(file, []).append(listing)
    return listing


async def _delete_version(client: SimulatedClient, operation: Operation) -> None:
    listing = await list_versions(client, attrs.evolve(operation, kind="versions"))
    if listing is None or not listing.etags:
        return
    version_id, etag = list(listing.etags.items())[operation.number % len(listing.etags)]
    removal = VersionRemoval(version_id, etag, client.now())
    client.history.removals.setdefault(listing.file, []).append(removal)
    headers = [(b"Idempotency-Key", b"r%d" % operation.number)] if operation.again else []
    request = requests.delete_version(*listing.file, version_id, headers)
    response = await client.request(operation, request)
    removal.ended_at = client.now()
    removal.is_acked = classify_outcome(response) == "acked"


async def _write_unsupported_condition(client: SimulatedClient, operation: Operation) -> None:
    """Send a conditional write to a bucket that does not support it, expecting 501.

    The body is not added to the history, so storing it would be detected.
    """
    headers = [(b"If-None-Match", b"*") if operation.number % 2 else (b"If-Match", b'"x"')]
    body = make_body(f"never{operation.number}", min(operation.size, 1000))
    request = requests.object_request(b"PUT", *operation.file, {}, headers, body)
    response = await client.request(operation, request)
    if response.status == 501:
        client.history.observer.record_pass("I14")
    elif 0 < response.status < 500 and (operation.bucket in BUCKETS or response.status != 404):
        message = f"{operation.entry} answered a conditional write of {operation_path(operation)}"
        client.record_violation("I14", f"{message} with {response.status}")


async def _write_bad_checksum(client: SimulatedClient, operation: Operation) -> None:
    """Send a write with a wrong Content-MD5, which nodes must reject."""
    body = make_body(f"never{operation.number}", operation.size)
    headers = [(b"Content-MD5", b64encode(bytes(16)))]
    request = requests.object_request(b"PUT", *operation.file, {}, headers, body)
    response = await client.request(operation, request)
    if 200 <= response.status < 300:
        client.record_violation(
            "I2", f"{operation.entry} stored damaged bytes for {operation_path(operation)}"
        )


async def _change_bucket(client: SimulatedClient, operation: Operation) -> None:
    started_at = client.now()
    name = operation.bucket
    if operation.kind == "bucket_put":
        request = requests.put_bucket(name, BUCKETS["plain"])
    else:
        path = b"/create/bucket/" if operation.kind == "bucket_create" else b"/delete/bucket/"
        request = requests.post_fields(path, name=name)
    client.history.begin_change(name)
    response = await client.request(operation, request)
    is_delete = operation.kind == "bucket_delete"
    outcome = classify_outcome(response)
    change = BucketChange(
        name, is_delete, started_at, client.now(), outcome, disconnect=response.farewell
    )
    client.history.end_change(change)


async def _set_erasure_code(client: SimulatedClient, operation: Operation) -> None:
    await client.request(operation, requests.put_erasure_code(operation.bucket, operation.options))


def classify_outcome(response: Response) -> WriteOutcome:
    """Classify a write as acknowledged, rejected or indeterminate from its response."""
    if 200 <= response.status < 300:
        return "acked"
    if not response.sent:
        return "refused"
    # After a retry, an error may apply only to the second attempt.
    if not response.again and (400 <= response.status < 500 or response.status == 501):
        return "refused"
    return "unknown"


def _build_write_request(history: History, operation: Operation, write: Write) -> bytes:
    bucket = operation.bucket
    key = operation.key
    options = operation.options
    fields = {"bucket": bucket, "name": key}
    if operation.kind == "create":
        return requests.post_multipart(b"/create/file/", write.body, **fields)
    if operation.kind in ("update", "erase"):
        if write.context:
            fields["context"] = write.context
        if operation.kind == "erase":
            return requests.post_fields(b"/delete/file/", **fields)
        return requests.post_multipart(b"/update/file/", write.body, **fields)
    headers = [(b"X-Dynamo-Context", write.context.encode())] if write.context else []
    if write.precondition:
        headers.append((b"If-Match", b'"%s"' % history.writes[write.precondition].etag.encode()))
    elif write.precondition is not None:
        headers.append((b"If-None-Match", b"*"))
    if operation.again and bucket in LINEARIZABLE_BUCKETS and operation.number % 2:
        headers += [(b"amz-sdk-invocation-id", write.id.encode()), requests.FIRST_ATTEMPT]
    elif operation.again:
        headers.append((b"Idempotency-Key", write.id.encode()))
    if write.is_delete:
        return requests.object_request(b"DELETE", bucket, key, options, headers)
    headers.append((b"X-Dynamo-Meta-id", write.id.encode()))
    return requests.object_request(b"PUT", bucket, key, options, headers, write.body)


OPERATIONS: dict[str, Any] = {
    "create": _write_object,
    "update": _write_object,
    "erase": _write_object,
    "put": _write_object,
    "delete": _write_object,
    "create_if": _write_conditionally,
    "replace_if": _write_conditionally,
    "delete_if": _write_conditionally,
    "repeat": _resend_write,
    "repeat_late": _resend_write,
    "versions": list_versions,
    "delete_version": _delete_version,
    "look": _read_file_form,
    "open": _download_file,
    "get": _get_object,
    "head": _head_object,
    "range": _get_range,
    "list": _list_objects,
    "buckets": _list_buckets,
    "conditional": _write_unsupported_condition,
    "spoilt": _write_bad_checksum,
    "bucket_create": _change_bucket,
    "bucket_put": _change_bucket,
    "bucket_delete": _change_bucket,
    "set_code": _set_erasure_code,
}
