"""`Client`: buckets and files for Python programs, built on `NodeClient`."""

import builtins
import os
import secrets
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Literal, Self, Unpack, overload

from .. import api
from ..api.fields import WriteQuery
from ..api.files import LimitedPutQuery
from ..api.route import Call
from .balanced_client import BalancedClient
from .balanced_nodes import BalancedNodeList
from .bucket_properties import find_differences
from .calls import Answer, NodeAnswer, encode_body
from .derived_metadata import headers_for_update
from .download import Download, FileReplaced
from .failure import EXIT_USAGE, Failure
from .keepalive import with_idempotency_key
from .login import check_credential, effective_login, read_ca
from .multipart import UploadTarget
from .network_errors import ErrorAdvice
from .node_client import REAL_TIME, NodeClient, RequestOptions, Timing
from .node_list import DEFAULT_NODE, node_url
from .open_file import OpenFile
from .partition_aware import PartitionAwareClient
from .paths import Quorum, StoredPath, list_pages, with_w
from .put_content import ExactLengthReader, as_readable, read_bytes
from .reads import RACES_MAX, fetch_file, stat_file
from .request_headers import (
    check_version,
    content_headers,
    format_range,
    metadata_headers,
    require_value,
    write_condition_headers,
)
from .results import (
    CommonPrefix,
    FetchedFile,
    FileInfo,
    FileStat,
    FileVersion,
    NotFound,
    PutResult,
    contention_error,
    parse_entry,
    parse_put_result,
    parse_version,
    specific_errors,
)
from .stored_copy import StoredCopy
from .stored_move import require_source_deleted, send_move
from .upload import Uploader
from .upload_source import ProgressCallback, Readable
from .versions import delete_version, list_file_versions, list_versions

BUCKET_CACHE_S = 10.0
"""How long `update` remembers whether a bucket keeps siblings."""

_ADVICE = ErrorAdvice(
    other_node="give the client more addresses.",
    first_node="",
    log_in="Set DYNAMO_KEY to ID.SECRET, or pass key= to the client.",
    use_tls="Use https://{node}.",
    trust="set DYNAMO_CA or pass ca=",
)
_REPLACED = PutResult("", "", 0, is_replaced=True)


class Client:
    """A blocking client for one cluster. Threads may share it. Requests raise `Failure`."""

    def __init__(
        self,
        nodes: str | Sequence[str] = (),
        *,
        key: str = "",
        ca: str | os.PathLike[str] = "",
        timeout: float | None = None,
        partition_aware: bool = False,
        timing: Timing = REAL_TIME,
    ) -> None:
        """`nodes` are the addresses of nodes or load balancers. Files are spread over them.

        `key` is an access key as ID.SECRET, and `ca` the path of the cluster's CA certificate. The
        defaults are DYNAMO_NODE, DYNAMO_KEY and DYNAMO_CA, and then what `dynamo login` has stored.
        `timeout` is the number of seconds for which an attempt may make no progress. By default it
        is 15, and longer while the node is busy. With `partition_aware`, requests for a file go
        directly to one of its owners, if the client can reach one.
        """
        addresses = nodes or os.environ.get("DYNAMO_NODE") or ()
        urls = [
            node_url(address)
            for address in ([addresses] if isinstance(addresses, str) else addresses)
        ]
        login = effective_login(urls[0] if urls else "")
        if nodes == [] and not login.node:
            raise Failure("The list of nodes is empty. Give at least one address.", EXIT_USAGE)
        if key:
            login = login._replace(key=check_credential(key, "The key"), admin_token="")
        self._login = login._replace(ca=read_ca(os.fspath(ca))) if ca else login
        self._urls = urls or [node_url(login.node or DEFAULT_NODE)]
        self._timeout = timeout
        self._timing = timing
        self._is_partition_aware = partition_aware
        self._clients_by_pid: dict[int, NodeClient] = {}
        """After a fork, the parent's connections and locks must not be touched."""
        self._conflict_modes: dict[str, tuple[str, float]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle connections. A later request opens a new one."""
        with self._node_client() as client:
            client.close()

    def buckets(self) -> builtins.list[str]:
        """Return the names of the buckets that this client may see."""
        return [bucket.name for bucket in self._call(api.buckets.list_buckets()).value.buckets]

    def create_bucket(self, bucket: str, **properties: Any) -> None:
        """Create a bucket with properties such as `conflicts="latest"`, unless it exists.

        An existing bucket with other properties is an error: a change could discard its siblings.
        """
        require_value(bucket, "bucket")
        response = self._call(api.buckets.get_bucket(bucket), accept=(403, 404))
        if response.status != 200:
            # The node checks the names and the values, and its errors have advice.
            creation = api.buckets.put_bucket(bucket, api.buckets.BucketChangeJson())
            self._call(creation, json_body=encode_body(properties))
        elif differences := find_differences(properties, response.json()):
            message = (
                f"The bucket {bucket!r} exists with another value for {', '.join(differences)}."
            )
            raise Failure(f"{message} `dynamo bucket set` changes it.", code="bucket_exists")

    def delete_bucket(self, bucket: str) -> None:
        """Delete a bucket with all its files, if it exists."""
        self._conflict_modes.pop(bucket, None)
        with _suppress_replaced_error(), suppress(NotFound):
            self._call(
                api.buckets.delete_bucket(require_value(bucket, "bucket"), {"recursive": True})
            )

    @overload
    def list(
        self, bucket: str, prefix: str = "", *, page_size: int | None = None, r: Quorum = None
    ) -> Iterator[FileInfo]: ...

    @overload
    def list(
        self,
        bucket: str,
        prefix: str = "",
        *,
        delimiter: str,
        page_size: int | None = None,
        r: Quorum = None,
    ) -> Iterator[FileInfo | CommonPrefix]: ...

    def list(
        self,
        bucket: str,
        prefix: str = "",
        *,
        delimiter: str = "",
        page_size: int | None = None,
        r: Quorum = None,
    ) -> Iterator[FileInfo | CommonPrefix]:
        """Yield the files whose keys begin with `prefix`, in order. Pages are fetched as needed.

        Keys that contain `delimiter` after the prefix are grouped into a `CommonPrefix`.
        `page_size` limits the entries of one request, as a policy on `s3:max-keys` may require.
        """
        folder = StoredPath(require_value(bucket, "bucket"), prefix)
        query: api.files.ListQuery = {"delimiter": delimiter} if delimiter else {}
        if page_size is not None:
            query["limit"] = page_size
        if r is not None:
            query["r"] = r
        with self._node_client() as client:
            for response in list_pages(client, folder, query, recursive=True):
                page = response.value
                entries: builtins.list[FileInfo | CommonPrefix]
                entries = [*map(parse_entry, page.objects), *map(CommonPrefix, page.prefixes)]
                yield from sorted(entries, key=lambda entry: entry.key)

    def stat(
        self, bucket: str, key: str, *, version: str | None = None, r: Quorum = None
    ) -> FileStat:
        """Describe a file without reading it. Raise `NotFound` if it does not exist."""
        file = _file_path(bucket, key)
        with self._node_client() as client:
            return stat_file(client, file, version, r)

    def exists(
        self, bucket: str, key: str, *, version: str | None = None, r: Quorum = None
    ) -> bool:
        """Return True if a file exists. A missing bucket raises `NotFound`."""
        try:
            self.stat(bucket, key, version=version, r=r)
        except NotFound as not_found:
            if not_found.code == "no_such_bucket":
                raise
            return False
        return True

    def get(
        self,
        bucket: str,
        key: str,
        *,
        version: str | None = None,
        offset: int = 0,
        length: int | None = None,
        r: Quorum = None,
    ) -> FetchedFile:
        """Read a file with all its siblings into memory. Raise `NotFound` if it does not exist.

        `offset` and `length` select a byte range as in `stream`, of a file without siblings.
        `version` selects one version or sibling.
        """
        file = _file_path(bucket, key)
        check_version(version)
        byte_range = format_range(offset, length)
        with self._node_client() as client:
            return fetch_file(client, file, version, byte_range, r)

    def open(
        self, bucket: str, key: str, *, version: str | None = None, r: Quorum = None
    ) -> OpenFile:
        """Open a file of any size for reading. A broken download resumes on the next node.

        Unlike `stream`, this raises errors such as `NotFound` and `Conflict` at once.
        """
        file = _file_path(bucket, key)
        check_version(version)
        with self._node_client() as client:
            return OpenFile(Download(client, file, version, "version=", r=r))

    def stream(
        self,
        bucket: str,
        key: str,
        *,
        version: str | None = None,
        offset: int = 0,
        length: int | None = None,
        r: Quorum = None,
    ) -> Generator[bytes]:
        """Yield a file of any size in blocks. A broken download resumes on the next node.

        Read at most `length` bytes from `offset` on. A negative offset counts from the end.
        Raise `Conflict` if the file has several siblings, unless `version` selects one.
        """
        file = _file_path(bucket, key)
        byte_range = format_range(offset, length)
        with self._node_client() as client:
            try:
                yield from Download(client, file, version, "version=", byte_range=byte_range, r=r)
            except FileReplaced:
                raise contention_error(file) from None

    def put(
        self,
        bucket: str,
        key: str,
        data: bytes | bytearray | memoryview | Readable | Iterable[bytes],
        *,
        context: str | None = None,
        length: int | None = None,
        content_type: str | None = "",
        cache_control: str | None = None,
        content_disposition: str | None = None,
        metadata: Mapping[str, str] | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
        w: Quorum = None,
        part_size: int | None = None,
        progress: ProgressCallback | None = None,
    ) -> PutResult:
        """Store bytes, or stream an iterable of bytes or the rest of a binary file object.

        With the `context` of a read, this replaces only what that read returned. `if_match` (an
        ETag) and `if_absent` are conditions, which raise `ConditionFailed`. Content that is shorter
        or longer than `length` bytes is not stored, and raises a `Failure` with `wrong_length`.

        Content above `part_size` bytes, or too large for one request, is sent in parallel parts.
        `progress` is called with the bytes sent so far, perhaps from another thread.
        """
        headers = write_condition_headers(context, if_match, if_absent) | metadata_headers(
            metadata or {}
        )
        headers |= content_headers(content_type, cache_control, content_disposition)
        if length is not None:
            data = ExactLengthReader(as_readable(data), length)
        target = UploadTarget(_file_path(bucket, key), headers, with_w(LimitedPutQuery(), w))
        return self._upload(target, data, part_size, progress)

    def copy(
        self,
        bucket: str,
        key: str,
        to_bucket: str,
        to_key: str,
        *,
        version: str | None = None,
        tags: bool = True,
        context: str | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
        w: Quorum = None,
    ) -> PutResult:
        """Copy a file, or one `version` of it, on the server, with its metadata and `tags`.

        The other arguments concern the target, as in `put`. If the server cannot make the copy and
        no tags would be lost, the content passes through this client.
        """
        source = _file_path(bucket, key)
        headers = write_condition_headers(context, if_match, if_absent)
        target = UploadTarget(_file_path(to_bucket, to_key), headers, with_w(LimitedPutQuery(), w))
        check_version(version)
        with _suppress_replaced_error(), self._node_client() as client:
            copy = StoredCopy(Uploader(client), source, target, version, "version=")
            return parse_put_result(copy.run(_ignore_progress, tags=tags).value)
        return _REPLACED

    def move(
        self, bucket: str, key: str, to_bucket: str, to_key: str, *, overwrite: bool = True
    ) -> PutResult:
        """Copy a file on the server, without its ACL, and then delete what was copied.

        If both files exist after an interruption, a repeat finishes the move. A source that is
        written meanwhile stays, and raises a `Failure` with `source_changed`. Without `overwrite`,
        an existing target raises one with `file_exists`.
        """
        source, target = _file_path(bucket, key), _file_path(to_bucket, to_key)
        with self._node_client() as client:
            response = send_move(client, source, target, overwrite=overwrite)
        require_source_deleted(response, target)
        return parse_put_result(response.value)

    def delete(
        self,
        bucket: str,
        key: str,
        *,
        context: str | None = None,
        if_match: str | None = None,
        w: Quorum = None,
    ) -> None:
        """Delete a file, if it exists. `context` and `if_match` work as in `put`."""
        deletion = api.files.delete_object(*_file_path(bucket, key), with_w(WriteQuery(), w))
        with _suppress_replaced_error():
            self._call(deletion, headers=write_condition_headers(context, if_match))

    def versions(self, bucket: str, key: str) -> Iterator[FileVersion]:
        """Yield the versions of a file, newest first. Raise `NotFound` if it has none."""
        with self._node_client() as client:
            yield from map(parse_version, list_file_versions(client, _file_path(bucket, key)))

    def list_versions(self, bucket: str, prefix: str = "") -> Iterator[FileVersion]:
        """Yield the versions of all files whose keys begin with `prefix`, even of deleted ones."""
        folder = StoredPath(require_value(bucket, "bucket"), prefix)
        with self._node_client() as client:
            yield from map(parse_version, list_versions(client, folder))

    def delete_version(
        self, bucket: str, key: str, version: str, *, bypass_governance: bool = False
    ) -> None:
        """Erase a version or a delete marker for good, if it exists. "null" includes all siblings.

        A sibling's id erases only that one, or raises `NotFound`. The others may get new ids.
        """
        file = _file_path(bucket, key)
        require_value(version, "version")
        with _suppress_replaced_error(), self._node_client() as client:
            delete_version(client, file, version, bypass_governance=bypass_governance)

    def tags(self, bucket: str, key: str) -> dict[str, str]:
        """Return the tags of a file. Raise `Conflict` if it has several siblings."""
        return self._call(api.files.get_tags(*_file_path(bucket, key))).value.tags

    def set_tags(self, bucket: str, key: str, tags: Mapping[str, str]) -> None:
        """Replace all tags of a file. Raise `Conflict` if it has several siblings."""
        file = _file_path(bucket, key)
        with _suppress_replaced_error():
            self._call(api.files.put_tags(*file, api.files.FileTags(dict(tags))))

    def presign(
        self,
        bucket: str,
        key: str,
        *,
        method: Literal["GET", "PUT"] = "GET",
        seconds: int = 3600,
        public_url: str | None = None,
        download_name: str | None = None,
        content_type: str | None = None,
        max_bytes: int | None = None,
    ) -> str:
        """Return a URL with which anyone can read or write one file, for up to 7 days.

        `public_url` is the store's address for the URL's holder. A browser saves a GET as
        `download_name`. A PUT must have the `content_type`, and at most `max_bytes`.
        """
        link = api.access.NewLinkJson(
            bucket, key, None, method, seconds, public_url, download_name, content_type, max_bytes
        )
        signed_link = self._call(api.access.create_link(link)).value
        if signed_link.warning:
            warnings.warn(signed_link.warning, stacklevel=2)
        return signed_link.url

    def update(
        self,
        bucket: str,
        key: str,
        change: Callable[[bytes | None], bytes],
        merge: Callable[[builtins.list[bytes]], bytes] | None = None,
        *,
        r: Quorum = None,
        w: Quorum = None,
    ) -> bytes:
        """Read, change and write a file without losing concurrent writes. Return what was written.

        `change` gets the content, or None if there is no file. If there are several siblings,
        `merge` first combines them; without it they raise `Conflict`. A bucket that keeps no
        siblings gets a conditional write. Both functions may be called more than once. The file
        keeps its stored headers, metadata, tags and encryption, except what describes the old
        content, such as its digest or rclone's `mtime`.
        """
        has_siblings = self._conflict_mode(bucket) == "siblings"
        for attempt in range(RACES_MAX):
            try:
                file = self.get(bucket, key, r=r)
            except NotFound as not_found:
                if not_found.code != "no_such_file":
                    raise
                old_content = etag = newest_sibling = None
                context = not_found.context
            else:
                contents = [sibling.data for sibling in file.siblings]
                old_content = merge(contents) if merge and len(contents) > 1 else file.data
                newest_sibling = file.siblings[0]
                etag = newest_sibling.etag
                context = file.context
            new_content = change(old_content)
            data = read_bytes(new_content)
            headers = (
                headers_for_update(newest_sibling.headers, newest_sibling.data, data)
                if newest_sibling
                else {}
            )
            if has_siblings:
                headers |= write_condition_headers(context, None)
            else:
                headers |= write_condition_headers(None, etag, if_absent=not etag)
            try:
                self._replace_content(_file_path(bucket, key), data, headers, r, w)
                return new_content
            except Failure as failure:
                if failure.code not in ("precondition_failed", "no_such_file", "too_many_versions"):
                    raise
            self._timing.sleep(secrets.randbelow(10 * (attempt + 1)) / 1000)
        raise contention_error(_file_path(bucket, key))

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        accept: tuple[int, ...] = (),
    ) -> NodeAnswer:
        """Send any request of the HTTP API. `path` is percent-encoded, and may have a query.

        An error status raises `Failure` unless it is in `accept`. A POST that may have taken
        effect is not repeated.
        """
        if not path.startswith("/") or "#" in path:
            raise Failure(
                f"The path {path!r} must begin with / and be percent-encoded.", EXIT_USAGE
            )
        length_header = {} if body is None else {"Content-Length": str(len(body))}
        with self._node_client() as client:
            return client.request(
                method,
                path,
                blocks=None if body is None else lambda: (body,),
                headers={**(headers or {}), **length_header},
                accept=accept,
                repeat=method != "POST",
            )

    def _call[R](self, call: Call[R], **options: Unpack[RequestOptions]) -> Answer[R]:
        with self._node_client() as client:
            return client.call(call, **options)

    def _upload(
        self,
        target: UploadTarget,
        data: object,
        part_size: int | None = None,
        progress: ProgressCallback | None = None,
    ) -> PutResult:
        file = as_readable(data)
        with _suppress_replaced_error(), self._node_client() as client:
            uploader = Uploader(client, part_size)
            response = uploader.upload_file(file, target, progress or _ignore_progress)
            return parse_put_result(response.value)
        return _REPLACED

    def _replace_content(
        self, file: StoredPath, data: bytes, headers: Mapping[str, str], r: Quorum, w: Quorum
    ) -> None:
        query = with_w(LimitedPutQuery(keep_attributes=True), w)
        if r is not None:
            query["r"] = r
        self._upload(UploadTarget(file, with_idempotency_key(headers), query), data)

    def _conflict_mode(self, bucket: str) -> str:
        mode, expires_at = self._conflict_modes.get(bucket, ("", 0.0))
        if not mode or self._timing.now() >= expires_at:
            mode = self._call(
                api.buckets.get_bucket(require_value(bucket, "bucket"))
            ).value.conflicts
            self._conflict_modes[bucket] = mode, self._timing.now() + BUCKET_CACHE_S
        return mode

    @contextmanager
    def _node_client(self) -> Iterator[NodeClient]:
        """Provide this process's `NodeClient`, and raise its failures as their specific classes."""
        pid = os.getpid()
        with specific_errors():
            yield self._clients_by_pid.get(pid) or self._clients_by_pid.setdefault(
                pid, self._new_client()
            )

    def _new_client(self) -> NodeClient:
        nodes = BalancedNodeList(self._urls, self._timing.now)
        factory = PartitionAwareClient if self._is_partition_aware else BalancedClient
        return factory(nodes, self._timing, self._login, timeout_s=self._timeout, advice=_ADVICE)


def _ignore_progress(sent_bytes: int) -> None:
    pass


@contextmanager
def _suppress_replaced_error() -> Iterator[None]:
    """Treat `replaced` as success: an earlier attempt took effect, and another write followed."""
    try:
        yield
    except Failure as failure:
        if failure.code != "replaced":
            raise


def _file_path(bucket: str, key: str) -> StoredPath:
    return StoredPath(require_value(bucket, "bucket"), require_value(key, "key"))
