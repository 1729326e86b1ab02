"""The client of a combined run.

Before it replaces or deletes a write, it reads that write through the same node. Its request then
supersedes exactly that write, in every kind of bucket and whatever the clocks show.
"""

from base64 import b64encode
from collections import Counter
from hashlib import md5
from random import Random

import attrs
from twisted.internet.task import deferLater

from dynamo.text.xml_tree import parse_xml_tree
from sim.clients.http_client import Response, request_bytes
from sim.clients.requests import Headers
from sim.combined.cluster import OperatedCluster
from sim.combined.ledger import WRITE_META, ClientFile, Excuse, Ledger, Write
from sim.combined.plan import CHUNK_BYTES
from sim.world.plan import Plan, PlannedBucket

INLINE_SHARE = 0.4
INLINE_BYTES = 100
CHUNKS_MAX = 4
EXPIRING_PREFIX = "expiring/"
TRANSIENT_PREFIX = "expiring/transient/"
"""Below it, noncurrent versions and incomplete uploads expire too."""

PART_PAUSE_MAX_S = 4.0
HOLD_OFF = b"<LegalHold><Status>OFF</Status></LegalHold>"


def list_served(file: ClientFile, response: Response) -> list[Write]:
    """Return the writes that the response to a read contains."""
    if response.status == 300:
        return [write for write in file.writes if write.body in response.body]
    return [write for write in file.writes if write.body == response.body]


class FileClient:
    """Sends the requests for files, and enters their outcomes into the ledger."""

    def __init__(
        self, cluster: OperatedCluster, ledger: Ledger, plan: Plan, stream: str = "files"
    ) -> None:
        self._cluster = cluster
        self._ledger = ledger
        self._features = plan.features
        self._rng = Random(f"{plan.seed}:{stream}")
        self.response_counts: Counter[str] = Counter()
        self.pending_count = 0

    async def run_random_operation(self) -> None:
        """Create, overwrite or delete a file through a random host."""
        rng = self._rng
        ledger = self._ledger
        buckets = ledger.list_open_buckets()
        writes = ledger.list_changeable()
        choice = rng.random()
        self.pending_count += 1
        if choice < 0.55 or not writes:
            await self.create(rng.choice(buckets))
        elif choice < 0.7:
            await self.overwrite(self._cluster.pick_host(), rng.choice(writes))
        else:
            await self.delete(rng.choice(writes))
        self.pending_count -= 1

    async def create(self, bucket: PlannedBucket) -> None:
        rng = self._rng
        is_expiring = "lifecycle" in self._features and rng.random() < 0.2
        number = len(self._ledger.files)
        is_transient = is_expiring and number % 2 == 0
        prefix = TRANSIENT_PREFIX if is_transient else (EXPIRING_PREFIX if is_expiring else "")
        file = self._ledger.add_file(bucket, prefix)
        file.has_marker = is_expiring
        write = self.add_write(file)
        if "multipart" in self._features and rng.random() < 0.3:
            response = await self._upload_parts(write)
        else:
            response = await self._put(self._cluster.pick_host(), write, "")
        if not is_expiring or bucket.is_versioned:
            self._record_upload(write, response)
        if is_transient and not write.is_held:
            write.state = "uncertain"
        file.is_changeable &= not is_transient

    async def upload(self, host: str, file: ClientFile, query: str = "") -> None:
        """Write a file that has no content."""
        await self.store(host, self.add_write(file), "", query)

    async def store(self, host: str, write: Write, context: str, query: str = "") -> None:
        self._record_upload(write, await self._put(host, write, context, query))

    async def erase(self, host: str, write: Write, context: str = "") -> bool:
        """Delete a write without a marker, and leave it uncertain. Return True on success."""
        write.state = "uncertain"
        query = write.version_id and f"versionId={write.version_id}"
        response = await self._request(host, "DELETE", write.file, query, _with_context(context))
        return response.status == 204

    async def delete(self, write: Write) -> None:
        """Delete a write. In a versioned bucket, sometimes add a delete marker instead."""
        file = write.file
        host = self._cluster.pick_host()
        if (context := await self._claim(host, write)) is None:
            return
        if write.version_id and self._rng.random() < 0.3:
            file.has_marker = True
            if (await self._request(host, "DELETE", file)).status != 204:
                return  # Without versioning, a late marker would replace the next write.
        elif write.is_held:
            await self._request(host, "DELETE", file, f"versionId={write.version_id}")
        else:
            if not await self.erase(host, write, context):
                return
            write.state = "removed"
        file.is_changeable = bool(write.version_id)

    async def discard(self, damaged_write: Write) -> bool:
        """Try to delete a write's version, or else its file, even if that is unreadable."""
        file = damaged_write.file
        host = self._cluster.pick_host()
        file.is_changeable = False
        if damaged_write.version_id:
            damaged_write.loss_excuse = Excuse.DELETED_ON_ADVICE
            query = f"versionId={damaged_write.version_id}"
            if damaged_write.is_held:
                damaged_write.is_held = False
                await self._request(host, "PUT", file, f"legal-hold&{query}", body=HOLD_OFF)
            return (await self._request(host, "DELETE", file, query)).status == 204
        file.has_marker = True
        for write in file.writes:
            if write.state == "stored" and not write.version_id:
                write.loss_excuse = Excuse.DELETED_ON_ADVICE
        context = (await self._request(host, "HEAD", file)).context
        query = "versionId=null" if file.bucket.is_versioned else ""
        response = await self._request(host, "DELETE", file, query, _with_context(context))
        return response.status == 204

    async def read(self, host: str, write: Write, query: str = "") -> Response:
        """Read a write's version if it has one, and otherwise all siblings of its file."""
        if write.file.bucket.is_versioned:
            query = f"versionId={write.version_id or 'null'}"
        return await self._request(
            host, "GET", write.file, query, [(b"Accept", b"multipart/mixed")]
        )

    async def read_current(self, host: str, file: ClientFile) -> Response:
        return await self._request(host, "GET", file, "", [(b"Accept", b"multipart/mixed")])

    async def overwrite(self, host: str, old_write: Write) -> Write | None:
        """Return the new write, or None if the host does not serve the old one."""
        if (context := await self._claim(host, old_write)) is None:
            return None
        write = self.add_write(old_write.file)
        if not old_write.version_id:
            old_write.successor = write
        await self.store(host, write, context)
        if write.state == "stored" and not old_write.version_id:
            old_write.state = "removed"
            old_write.successor = None
        return write

    async def _claim(self, host: str, write: Write) -> str | None:
        """Reserve a file for a change, and return its context, if a host serves just this write."""
        write.file.is_changeable = False
        response = await self.read(host, write)
        if response.body != write.body:
            write.file.is_changeable = True
            return None
        return response.context

    def add_write(self, file: ClientFile) -> Write:
        rng = self._rng
        size = rng.randint(CHUNK_BYTES + 1, CHUNKS_MAX * CHUNK_BYTES)
        body = rng.randbytes(INLINE_BYTES if rng.random() < INLINE_SHARE else size)
        return self._ledger.add_write(file, body)

    def _record_upload(self, write: Write, response: Response) -> None:
        file = write.file
        if response.status in (200, 201) and b"<Error>" not in response.body:
            write.state = "stored"
            write.stored_at = self._cluster.world.elapsed()
            write.version_id = response.header(b"x-amz-version-id").removeprefix("null")
            if file.key.startswith(EXPIRING_PREFIX) and not write.version_id:
                write.state = "uncertain"
            elif file.trial_hosts and not write.version_id:
                write.state = "uncertain"
                self._ledger.trial_writes.append(write)
            # An interim cluster has no versioning.
            file.is_changeable = bool(write.version_id) == file.bucket.is_versioned

    async def _put(self, host: str, write: Write, context: str, query: str = "") -> Response:
        bucket = write.file.bucket
        headers = [_describe_write(write, is_s3=bucket.is_versioned), *_with_context(context)]
        if bucket.has_locks and self._rng.random() < 0.4:
            write.is_held = True
            headers.append((b"x-amz-object-lock-legal-hold", b"ON"))
            headers.append((b"Content-MD5", b64encode(md5(write.body).digest())))
        return await self._request(host, "PUT", write.file, query, headers, write.body)

    async def _upload_parts(self, write: Write) -> Response:
        """Upload two parts through different hosts, with pauses in which faults can strike."""

        async def send(method: str, query: str, headers: Headers, body: bytes = b"") -> Response:
            host = self._cluster.pick_host()
            return await self._request(host, method, write.file, query, headers, body, is_s3=True)

        response = await send("POST", "uploads", [_describe_write(write, is_s3=True)])
        if response.status != 200:
            return response
        upload = f"uploadId={parse_xml_tree(response.body).findtext('UploadId')}"
        cut = self._rng.randrange(1, len(write.body))
        parts = ""
        for number, part in enumerate((write.body[:cut], write.body[cut:]), 1):
            response = await send("PUT", f"{upload}&partNumber={number}", [], part)
            if response.status != 200:
                return response
            parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{response.etag}</ETag></Part>"
            await self._pause_after_part(is_last=number == 2)
        if write.file.key.startswith(TRANSIENT_PREFIX):
            return attrs.evolve(response, status=0)  # The client abandons the upload.
        completion = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        return await send("POST", upload, [], completion.encode())

    async def _pause_after_part(self, *, is_last: bool) -> None:
        await deferLater(self._cluster.reactor, self._rng.uniform(0, PART_PAUSE_MAX_S))

    async def _request(
        self,
        host: str,
        method: str,
        file: ClientFile,
        query: str = "",
        headers: Headers | None = None,
        body: bytes = b"",
        *,
        is_s3: bool = False,
    ) -> Response:
        """Send a request for a file. Versioned buckets are always used through S3."""
        cluster = self._cluster
        is_s3 = is_s3 or file.bucket.is_versioned
        path = f"/{file}" if is_s3 else f"/v1/buckets/{file.bucket.name}/objects/{file.key}"
        target = f"{path}?{query}" if query else path
        request = request_bytes(method.encode(), target.encode(), headers or [], body)
        is_upload = method in ("PUT", "POST")
        is_on_trial = is_upload and self._has_trial_rule(host, file)
        response = await cluster.send(host, request)
        if is_on_trial or (is_upload and self._has_trial_rule(host, file)):
            file.trial_hosts.add(host)
        while response.stale and method in ("GET", "HEAD"):
            response = await cluster.send(host, request)
        outcome = response.failed or response.status
        self.response_counts[f"{method.lower()} {outcome}"] += 1
        error = response.body.decode() if response.status >= 400 else ""
        cluster.world.trace.add("client", f"{host} {method} {target}: {outcome} {error}".strip())
        return response

    def _has_trial_rule(self, host: str, file: ClientFile) -> bool:
        """Return True if a host is in the store of a trial machine that expires the file."""
        directory = self._cluster.directory_of(host)
        lineage = directory.last_node.view.layout.lineage if directory.last_node else 0
        rule = lineage, file.bucket.name
        return rule in self._ledger.trial_rules and not directory.is_established


def _describe_write(write: Write, *, is_s3: bool) -> tuple[bytes, bytes]:
    prefix = "x-amz-meta-" if is_s3 else "x-dynamo-meta-"
    return (prefix + WRITE_META).encode(), b"%d" % write.number


def _with_context(context: str) -> Headers:
    return [(b"X-Dynamo-Context", context.encode())] if context else []
