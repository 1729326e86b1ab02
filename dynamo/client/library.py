"""`Client`: buckets and files for Python programs, built on the command line's `NodeClient`."""

from __future__ import annotations

import builtins
import os
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from io import BytesIO, TextIOBase
from threading import Lock
from typing import Any, BinaryIO, Self

from dynamo.client.download import Download, FileReplaced
from dynamo.client.failure import NOT_THERE, TRY_LATER, WRONG_USE, Failure
from dynamo.client.login import check_credential, present_login, read_ca
from dynamo.client.node_client import ANSWER_S, Advice, NodeAnswer, NodeClient, Timing, quoted
from dynamo.client.node_list import NodeList, node_url
from dynamo.client.paths import StoredPath, files_in
from dynamo.client.results import (
    ConditionFailed,
    Conflict,
    FetchedFile,
    FileInfo,
    NotFound,
    parse_multipart,
    parse_sibling,
)
from dynamo.client.session import DEFAULT_NODE, REAL_TIME
from dynamo.client.upload import upload_file

RACES_MAX = 100
"""How often a read or an update starts over because another client has changed the file."""

BUCKET_CACHE_S = 10.0
"""How long `update` remembers whether a bucket keeps siblings."""

_ADVICE = Advice(
    other_node="give the client more addresses.",
    first_node="",
    log_in="Set DYNAMO_KEY to ID.SECRET, or pass key= to the client.",
    use_tls="Use https://{node}.",
    trust="set DYNAMO_CA or pass ca=",
)
_ERRORS: dict[str, type[Failure]] = {
    **dict.fromkeys(("no_such_bucket", "no_such_file", "no_such_version"), NotFound),
    "precondition_failed": ConditionFailed,
    "siblings": Conflict,
}


class Client:
    """A blocking client for one cluster. Threads may share it. Requests raise `Failure`."""

    def __init__(
        self,
        nodes: str | Sequence[str] = (),
        *,
        key: str = "",
        ca: str | os.PathLike[str] = "",
        timeout: float = ANSWER_S,
        timing: Timing = REAL_TIME,
    ) -> None:
        """`nodes` are the addresses of nodes or load balancers, in order of preference.

        `key` is an access key as ID.SECRET, and `ca` the path of the cluster's CA certificate. The
        defaults are DYNAMO_NODE, DYNAMO_KEY and DYNAMO_CA, and then what `dynamo login` has stored.
        `timeout` is the number of seconds for which a node may be silent.
        """
        given = nodes or os.environ.get("DYNAMO_NODE") or ()
        urls = [node_url(each) for each in ([given] if isinstance(given, str) else given)]
        login = present_login(urls[0] if urls else "")
        if key:
            login = login._replace(key=check_credential(key, "The key"), admin_token="")
        self._login = login._replace(ca=read_ca(os.fspath(ca))) if ca else login
        self._urls = urls or [node_url(login.node or DEFAULT_NODE)]
        self._timeout, self._timing = timeout, timing
        self._lock, self._pid = Lock(), os.getpid()
        self._idle: list[NodeClient] = []
        self._conflict_modes: dict[str, tuple[str, float]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle connections. A later request opens a new one."""
        with self._lock:
            while self._idle:
                self._idle.pop().close()

    def buckets(self) -> builtins.list[str]:
        """Return the names of the buckets that this client may see."""
        return [each["name"] for each in self.request("GET", "/v1/buckets").json()["buckets"]]

    def create_bucket(self, bucket: str, **properties: Any) -> None:
        """Create a bucket with properties such as `conflicts="latest"`, unless it exists.

        An existing bucket with other properties is an error: a change could discard its siblings.
        """
        path = _bucket_path(bucket)
        found = self.request("GET", path, accept=(403, 404))
        if found.status != 200:
            with self._connection() as node:
                node.ask("PUT", path, body=properties)
        elif other := [name for name in properties if found.json().get(name) != properties[name]]:
            text = f"The bucket {bucket!r} exists with another value for {', '.join(other)}."
            raise Failure(f"{text} `dynamo bucket set` changes it.", code="bucket_exists")

    def delete_bucket(self, bucket: str) -> None:
        """Delete a bucket with all its files, if it exists."""
        self._conflict_modes.pop(bucket, None)
        with _accept_replaced(), suppress(NotFound):
            self.request("DELETE", _bucket_path(bucket))

    def list(self, bucket: str, prefix: str = "") -> Iterator[FileInfo]:
        """Yield the files whose keys begin with `prefix`, in order. Pages are fetched as needed."""
        with self._connection() as node:
            for each in files_in(node, StoredPath(_required(bucket, "bucket"), prefix)):
                modified, count = datetime.fromisoformat(each["modified"]), each.get("versions", 1)
                yield FileInfo(each["key"], each["size"], each["etag"], modified, count)

    def get(self, bucket: str, key: str) -> FetchedFile:
        """Read a file with all its siblings into memory. Raise `NotFound` if it does not exist."""
        with self._connection() as node:
            for _ in range(RACES_MAX):
                if file := _read(node, _file(bucket, key).url):
                    return file
        raise _contended(bucket, key)

    def stream(self, bucket: str, key: str, *, version: str | None = None) -> Iterator[bytes]:
        """Yield a file of any size in blocks. A broken download resumes on the next node.

        Raise `Conflict` if the file has several siblings, unless `version` selects one.
        """
        with self._connection() as node:
            try:
                yield from Download(node, _file(bucket, key), version, option="version=")
            except FileReplaced:
                raise _contended(bucket, key) from None

    def put(
        self,
        bucket: str,
        key: str,
        data: bytes | BinaryIO,
        *,
        context: str | None = None,
        content_type: str = "",
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> None:
        """Store bytes, or stream the rest of a binary file object.

        With the `context` of a read, this replaces only what that read returned. `if_match` (an
        ETag) and `if_absent` are conditions, which raise `ConditionFailed`.
        """
        source = BytesIO(data) if isinstance(data, bytes | bytearray | memoryview) else data
        if isinstance(source, TextIOBase) or not hasattr(source, "read"):
            raise TypeError(f"The data must be bytes or a binary file, not {type(data).__name__}.")
        headers = _write_headers(context, if_match)
        if if_absent:
            headers["If-None-Match"] = "*"
        if content_type:
            headers["Content-Type"] = content_type
        with _accept_replaced(), self._connection() as node:
            upload_file(node, source, _file(bucket, key), lambda _: None, headers)

    def delete(
        self, bucket: str, key: str, *, context: str | None = None, if_match: str | None = None
    ) -> None:
        """Delete a file, if it exists. `context` and `if_match` work as in `put`."""
        with _accept_replaced():
            self.request("DELETE", _file(bucket, key).url, None, _write_headers(context, if_match))

    def update(
        self,
        bucket: str,
        key: str,
        change: Callable[[bytes | None], bytes],
        merge: Callable[[builtins.list[bytes]], bytes] | None = None,
    ) -> bytes:
        """Read, change and write a file without losing concurrent writes. Return what was written.

        `change` gets the content, or None if there is no file. If there are several siblings,
        `merge` first combines them; without it they raise `Conflict`. A bucket that keeps no
        siblings gets a conditional write. Both functions may be called more than once.
        """
        has_siblings = self._conflict_mode(bucket) == "siblings"
        for attempt in range(RACES_MAX):
            try:
                file = self.get(bucket, key)
            except NotFound as missing:
                if missing.code != "no_such_file":
                    raise
                old, context, etag, kind = None, missing.context, None, ""
            else:
                contents, newest = [each.data for each in file.siblings], file.siblings[0]
                old = merge(contents) if merge and len(contents) > 1 else file.data
                context, etag, kind = file.context, newest.etag, newest.content_type
            new = change(old)
            try:
                if has_siblings:
                    self.put(bucket, key, new, content_type=kind, context=context)
                else:
                    self.put(bucket, key, new, content_type=kind, if_match=etag, if_absent=not etag)
                return new
            except Failure as failure:
                if failure.code not in ("precondition_failed", "no_such_file", "too_many_versions"):
                    raise
            self._timing.sleep(secrets.randbelow(10 * (attempt + 1)) / 1000)
        raise _contended(bucket, key)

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

        An error status raises `Failure` unless it is in `accept`. A POST that a node may have
        received is not repeated after a broken connection.
        """
        length = {} if body is None else {"Content-Length": str(len(body))}
        with self._connection() as node:
            return node.ask(
                method,
                path,
                blocks=None if body is None else lambda: (body,),
                headers={**(headers or {}), **length},
                accept=accept,
                repeat=method != "POST",
            )

    def _conflict_mode(self, bucket: str) -> str:
        mode, expires = self._conflict_modes.get(bucket, ("", 0.0))
        if not mode or self._timing.now() >= expires:
            mode = self.request("GET", _bucket_path(bucket)).json()["conflicts"]
            self._conflict_modes[bucket] = mode, self._timing.now() + BUCKET_CACHE_S
        return mode

    @contextmanager
    def _connection(self) -> Iterator[NodeClient]:
        """Borrow a connection from the pool, and raise its failures as their specific classes."""
        if self._pid != os.getpid():  # After a fork, the connections belong to the parent.
            self._pid, self._lock, self._idle = os.getpid(), Lock(), []
        with self._lock:
            node = self._idle.pop() if self._idle else self._new_connection()
        try:
            yield node
        except NotFound:
            raise
        except BaseException as error:
            node.close()  # A response may be partly read.
            if isinstance(error, Failure) and error.code in _ERRORS:
                raise _ERRORS[error.code](error.message, error.exit_code, error.code) from None
            raise
        finally:
            self._idle.append(node)  # No lock: the garbage collector may close a generator here.

    def _new_connection(self) -> NodeClient:
        nodes = NodeList.fixed(self._urls)
        return NodeClient(nodes, self._timing, self._login, answer_s=self._timeout, advice=_ADVICE)


def _read(node: NodeClient, url: str) -> FetchedFile | None:
    """Return a file with all its siblings, or None if one was replaced during the read."""
    answer = _get(node, url)
    context = answer.headers.get("X-Dynamo-Context", "")
    if answer.status == 404:
        failure = node.failure(answer)
        missing = NotFound(failure.message, NOT_THERE, failure.code)
        missing.context = context
        raise missing if failure.code in _ERRORS else failure
    if answer.status == 200:
        return FetchedFile((parse_sibling(answer.headers, answer.body),), context)
    if boundary := answer.headers.get_boundary():
        return FetchedFile(parse_multipart(answer.body, boundary), context)
    # Nodes before release 0.5.0 only list the siblings.
    parts = [_get(node, f"{url}?version={quoted(v['id'])}") for v in answer.json()["versions"]]
    if any(part.status != 200 for part in parts):
        return None
    return FetchedFile(tuple(parse_sibling(part.headers, part.body) for part in parts), context)


def _get(node: NodeClient, url: str) -> NodeAnswer:
    accept = {"Accept": "multipart/mixed, */*;q=0.5"}
    answer = node.exchange("GET", url, accept, lambda r: NodeAnswer(r.status, r.headers, r.read()))
    if answer.status not in (200, 300, 404):
        raise node.failure(answer)
    return answer


@contextmanager
def _accept_replaced() -> Iterator[None]:
    """Treat `replaced` as success: an earlier attempt took effect, and another write followed."""
    try:
        yield
    except Failure as failure:
        if failure.code != "replaced":
            raise


def _write_headers(context: str | None, if_match: str | None) -> dict[str, str]:
    headers = {} if context is None else {"X-Dynamo-Context": _required(context, "context")}
    if if_match is not None:
        headers["If-Match"] = '"' + _required(if_match, "ETag").strip('"') + '"'
    return headers


def _bucket_path(bucket: str) -> str:
    return f"/v1/buckets/{quoted(_required(bucket, 'bucket'))}"


def _file(bucket: str, key: str) -> StoredPath:
    return StoredPath(_required(bucket, "bucket"), _required(key, "key"))


def _required(value: str, what: str) -> str:
    if not value:
        raise Failure(f"The {what} must not be empty.", WRONG_USE, "missing_field")
    return value


def _contended(bucket: str, key: str) -> Failure:
    text = f"Other clients changed {StoredPath(bucket, key)} during the request. Try again."
    return Failure(text, TRY_LATER, "contended")
