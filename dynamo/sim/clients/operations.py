"""Implements each client operation: sends its requests, and checks and records the responses."""

from __future__ import annotations

from base64 import b64encode
from typing import Any

import attrs
import msgspec

from dynamo.sim.clients import requests
from dynamo.sim.clients.client import SimulatedClient, where
from dynamo.sim.clients.http_client import Response, request_bytes
from dynamo.sim.clients.races import EXACT
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.world.history import (
    BucketChange,
    History,
    Listing,
    Memory,
    ObservedRead,
    Outcome,
    Removal,
    VersionListing,
    Write,
    body_of,
)
from dynamo.sim.world.plan import Operation

PAGE = 7
PAGES_MAX = 50
DELIMITERS = ("", "", "/", "h", "k")
"""Choices for the listing delimiter. Letters yield small common prefixes that often become
empty."""


async def read_key(
    client: SimulatedClient, operation: Operation, whole: bool
) -> ObservedRead | Response:
    """Read a key's siblings, also fetching their bodies if `whole`. Return the response on
    error."""
    begun = client.now()
    answer = await client.on_object(operation, b"GET")
    shown: frozenset[str]
    if answer.status == 200:
        shown = client.whole(operation, answer, answer.etag)
    elif answer.status == 300:
        versions = msgspec.json.decode(answer.body)["versions"]
        ids = [client.named(operation, version["etag"]) for version in versions]
        once = [i for i in ids if i]
        if len(set(once)) < len(once):
            client.wrong("I11", f"{operation.entry} showed a write twice: {where(operation)} {ids}")
        shown = frozenset(i for i in ids if i)
        for version in versions if whole else ():
            sibling = await client.on_object(operation, b"GET", version=version["id"])
            if sibling.status == 200:  # It may have been replaced since it was listed.
                client.whole(operation, sibling, version["etag"])
    elif answer.status == 404 and answer.context:
        shown = frozenset()
    else:
        return answer
    return client.saw(operation, begun, shown, answer.context)


async def _get(client: SimulatedClient, operation: Operation) -> None:
    await read_key(client, operation, operation.number % 2 == 0)


async def _head(client: SimulatedClient, operation: Operation) -> None:
    begun = client.now()
    answer = await client.on_object(operation, b"HEAD")
    if answer.status == 200:
        name = client.named(operation, answer.etag)
        size = answer.header(b"content-length")
        if name and size != str(len(client.history.writes[name].body)):
            client.wrong(
                "I13", f"{operation.entry} reported {size} B for {name}, {where(operation)}"
            )
        client.saw(operation, begun, frozenset((name,) if name else ()), answer.context)
    elif answer.status == 404 and answer.context:
        client.saw(operation, begun, frozenset(), answer.context)


async def _range(client: SimulatedClient, operation: Operation) -> None:
    first = operation.number % 30
    last = first + operation.number % 50
    answer = await client.on_object(operation, b"GET", (b"Range", b"bytes=%d-%d" % (first, last)))
    if answer.status == 206:
        client.whole(operation, answer, answer.etag, (first, last))
    elif answer.status == 200:
        client.whole(operation, answer, answer.etag)


async def _open(client: SimulatedClient, operation: Operation) -> None:
    begun = client.now()
    request = requests.get_file(operation.bucket, operation.key)
    answer = await client.request(operation, request)
    if answer.status == 200:
        shown = client.whole(operation, answer, answer.etag)
        newest = bool(answer.header(b"x-dynamo-siblings"))
        client.saw(operation, begun, shown, answer.context, newest)


async def _look(client: SimulatedClient, operation: Operation) -> None:
    given = {"name": operation.key, "bucket": operation.bucket}
    await client.request(operation, requests.fields(b"/read/file/", **given))


async def _list(client: SimulatedClient, operation: Operation) -> None:
    begun = client.now()
    after = ""
    entries: list[tuple[str, str]] = []
    folders: list[str] = []
    delimiter = DELIMITERS[operation.number % len(DELIMITERS)]
    limit = 1000 if operation.number % 2 else 2 if delimiter else PAGE
    for _ in range(PAGES_MAX):
        options = {**operation.options, "limit": str(limit)}
        if delimiter:
            options["delimiter"] = delimiter
        if after:
            options["start_after"] = after
        answer = await client.request(operation, requests.get_page(operation.bucket, options))
        if answer.status != 200:
            return
        page = msgspec.json.decode(answer.body)
        entries += [(entry["key"], entry["etag"]) for entry in page["objects"]]
        folders += page["prefixes"]
        after = page["next"]
        if not after:
            break
    else:
        return
    quorum = operation.count("r"), operation.options.get("quorum")
    client.history.watcher.listed(
        Listing(
            operation.bucket,
            operation.entry,
            begun,
            client.now(),
            tuple(entries),
            *quorum,
            delimiter,
            tuple(folders),
        )
    )


async def _buckets(client: SimulatedClient, operation: Operation) -> None:
    await client.request(operation, request_bytes(b"GET", b"/v1/buckets", []))


async def _write(client: SimulatedClient, operation: Operation) -> None:
    memory: Memory | None = None
    if operation.kind == "create":
        memory = Memory("", frozenset())
    elif operation.seen:
        if operation.file not in client.memory:
            await read_key(client, operation, False)
        memory = client.memory.get(operation.file)
        if memory is None:
            return  # The read failed, so the client has no context to send.
    await _send_write(client, operation, memory)


async def _write_if(client: SimulatedClient, operation: Operation) -> None:
    """Send a conditional write. Use create-if-absent if no client has seen a version yet."""
    if operation.seen:
        await read_key(client, operation, False)
    needs = client.history.last_seen.get(operation.file, "")
    if needs or operation.kind != "delete_if":
        await _send_write(client, operation, None, "" if operation.kind == "create_if" else needs)


async def _send_write(
    client: SimulatedClient, operation: Operation, memory: Memory | None, needs: str | None = None
) -> None:
    """Send a write with the causal context cached in `memory`, or with the precondition `needs`."""
    deletes = operation.kind in ("delete", "erase", "delete_if")
    write = Write(
        f"w{operation.number}",
        *operation.file,
        client.number,
        operation.entry,
        client.now(),
        deletes,
        None if memory is None else memory.seen,
        "" if memory is None else memory.context,
        operation.count("w"),
        operation.options.get("quorum"),
        b"" if deletes else body_of(f"w{operation.number}", operation.size),
        again=bool(operation.again),
        needs=needs,
    )
    client.history.begin(write)
    write.request = _write_request(client.history, operation, write)
    answer = await client.request(operation, write.request)
    write.again = answer.again
    write.farewell = answer.farewell
    if answer.status == 200 and operation.kind == "put":
        told = msgspec.json.decode(answer.body)
        write.version = told["id"]
        if told["etag"] != write.etag:
            client.wrong("I2", f"{write.id} was stored as {told['etag']}, {where(operation)}")
    if operation.number % 4 or answer.status == 400:
        client.memory.pop(write.file, None)
    # A failed precondition applies to all attempts of the request.
    is_denied = needs is not None and answer.status in (404, 412)
    outcome = "refused" if is_denied else outcome_of(answer)
    client.history.end(write, client.now(), outcome, answer.status)


async def _repeat(client: SimulatedClient, operation: Operation) -> None:
    """Resend an acknowledged write, as if its response had been lost (I24).

    `repeat_late` is outside the idempotency window, and counts as a new attempt.
    """
    write = client.history.writes.get(f"w{operation.of}")
    if write is None or write.outcome != "acked":
        return
    if operation.kind == "repeat_late":
        write.repeats += 1
    else:
        write.is_recalled = True
    answer = await client.request(operation, requests.second_attempt(write.request))
    if write.tries > 1 or write.deletes or answer.status not in (200, 409):
        return
    if answer.status == 200 and (made := msgspec.json.decode(answer.body)["id"]) != write.version:
        client.wrong("I24", f"{write.id} of {where(operation)} was {write.version}, then {made}")
    else:
        client.history.watcher.held("I24")


async def list_versions(client: SimulatedClient, operation: Operation) -> VersionListing | None:
    """List the versions of a file. Return None if that fails."""
    file = operation.file
    begun = client.now()
    answer = await client.request(operation, requests.get_versions(*file))
    if answer.status not in (200, 404):
        return None
    etags = {}
    page = msgspec.json.decode(answer.body)
    for version in page["versions"] if answer.status == 200 else ():
        etags[version["id"]] = version["etag"] or ""
    assert not page.get("next"), "no run writes so many versions"
    listing = VersionListing(file, begun, client.now(), etags)
    client.history.version_listings.setdefault(file, []).append(listing)
    return listing


async def _delete_version(client: SimulatedClient, operation: Operation) -> None:
    listing = await list_versions(client, attrs.evolve(operation, kind="versions"))
    if listing is None or not listing.etags:
        return
    version_id, etag = list(listing.etags.items())[operation.number % len(listing.etags)]
    removal = Removal(version_id, etag, client.now())
    client.history.removals.setdefault(listing.file, []).append(removal)
    headers = [(b"Idempotency-Key", b"r%d" % operation.number)] if operation.again else []
    request = requests.delete_version(*listing.file, version_id, headers)
    answer = await client.request(operation, request)
    removal.ended, removal.is_acked = client.now(), outcome_of(answer) == "acked"


async def _conditional(client: SimulatedClient, operation: Operation) -> None:
    """Send a conditional write to a bucket that does not support it, expecting 501.

    The body is not added to the history, so storing it would be detected.
    """
    headers = [(b"If-None-Match", b"*") if operation.number % 2 else (b"If-Match", b'"x"')]
    body = body_of(f"never{operation.number}", min(operation.size, 1000))
    request = requests.on_object(b"PUT", *operation.file, {}, headers, body)
    answer = await client.request(operation, request)
    if answer.status == 501:
        client.history.watcher.held("I14")
    elif 0 < answer.status < 500 and (operation.bucket in BUCKETS or answer.status != 404):
        told = f"{operation.entry} answered a conditional write of {where(operation)}"
        client.wrong("I14", f"{told} with {answer.status}")


async def _spoilt(client: SimulatedClient, operation: Operation) -> None:
    """Send a write with a wrong Content-MD5, which nodes must reject."""
    body = body_of(f"never{operation.number}", operation.size)
    headers = [(b"Content-MD5", b64encode(bytes(16)))]
    request = requests.on_object(b"PUT", *operation.file, {}, headers, body)
    answer = await client.request(operation, request)
    if 200 <= answer.status < 300:
        client.wrong("I2", f"{operation.entry} stored damaged bytes for {where(operation)}")


async def _bucket(client: SimulatedClient, operation: Operation) -> None:
    begun = client.now()
    name = operation.bucket
    if operation.kind == "bucket_put":
        request = requests.put_bucket(name, BUCKETS["plain"])
    else:
        path = b"/create/bucket/" if operation.kind == "bucket_create" else b"/delete/bucket/"
        request = requests.fields(path, name=name)
    client.history.begin_change(name)
    answer = await client.request(operation, request)
    deletes = operation.kind == "bucket_delete"
    outcome = outcome_of(answer)
    change = BucketChange(name, deletes, begun, client.now(), outcome, farewell=answer.farewell)
    client.history.change(change)


async def _set_code(client: SimulatedClient, operation: Operation) -> None:
    await client.request(operation, requests.put_code(operation.bucket, operation.options))


def outcome_of(answer: Response) -> Outcome:
    """Classify a write as acknowledged, rejected or indeterminate from its response."""
    if 200 <= answer.status < 300:
        return "acked"
    if not answer.sent:
        return "refused"
    # After a retry, an error may apply only to the second attempt.
    if not answer.again and (400 <= answer.status < 500 or answer.status == 501):
        return "refused"
    return "unknown"


def _write_request(history: History, operation: Operation, write: Write) -> bytes:
    bucket = operation.bucket
    key = operation.key
    options = operation.options
    given = {"bucket": bucket, "name": key}
    if operation.kind == "create":
        return requests.form(b"/create/file/", write.body, **given)
    if operation.kind in ("update", "erase"):
        if write.context:
            given["context"] = write.context
        if operation.kind == "erase":
            return requests.fields(b"/delete/file/", **given)
        return requests.form(b"/update/file/", write.body, **given)
    headers = [(b"X-Dynamo-Context", write.context.encode())] if write.context else []
    if write.needs:
        headers.append((b"If-Match", b'"%s"' % history.writes[write.needs].etag.encode()))
    elif write.needs is not None:
        headers.append((b"If-None-Match", b"*"))
    if operation.again and bucket in EXACT and operation.number % 2:
        headers += [(b"amz-sdk-invocation-id", write.id.encode()), requests.FIRST_ATTEMPT]
    elif operation.again:
        headers.append((b"Idempotency-Key", write.id.encode()))
    if write.deletes:
        return requests.on_object(b"DELETE", bucket, key, options, headers)
    headers.append((b"X-Dynamo-Meta-id", write.id.encode()))
    return requests.on_object(b"PUT", bucket, key, options, headers, write.body)


OPERATIONS: dict[str, Any] = {
    "create": _write,
    "update": _write,
    "erase": _write,
    "put": _write,
    "delete": _write,
    "create_if": _write_if,
    "replace_if": _write_if,
    "delete_if": _write_if,
    "repeat": _repeat,
    "repeat_late": _repeat,
    "versions": list_versions,
    "delete_version": _delete_version,
    "look": _look,
    "open": _open,
    "get": _get,
    "head": _head,
    "range": _range,
    "list": _list,
    "buckets": _buckets,
    "conditional": _conditional,
    "spoilt": _spoilt,
    "bucket_create": _bucket,
    "bucket_put": _bucket,
    "bucket_delete": _bucket,
    "set_code": _set_code,
}
