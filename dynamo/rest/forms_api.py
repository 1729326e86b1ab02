"""The form API: requests are HTML forms, answers are JSON such as `{"status": "Success", …}`.

A file is streamed to the coordinator if the fields that the write needs came before it in the form.
The coordinator sees the end of the file only after the rest of the form has been read. If the form
breaks off behind the file, nothing is stored.

If a needed field may still follow (the name, the bucket, or the context of an update), the
coordinator stages the file first. It is written once the form is complete.
"""

from __future__ import annotations

import mimetypes
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from typing import Literal

import msgspec

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    BucketExists,
    BucketFull,
    BucketLocked,
    FileExists,
    NoSuchBucket,
    NoSuchFile,
    Replaced,
    TooManyBuckets,
    TooManyVersions,
)
from dynamo.http.errors import JSON, Answer
from dynamo.http.openapi.operation import Returned, about, describe
from dynamo.http.query import (
    parse_query,
)
from dynamo.http.request import AuditNote, Request
from dynamo.http.request_body import BufferedBody
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, Upload, WriteResult
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.actors import short_names
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.names import (
    check_bucket,
    check_key,
    decode_bucket,
    decode_key,
    decode_text,
    encode_key,
    encode_segment,
)
from dynamo.kernel.model.record import Context
from dynamo.rest.client_rights import rights_of
from dynamo.rest.multipart_form import (
    Form,
    FormPart,
    add_field,
    multipart_boundary,
    read_field,
    read_fields,
    refuse_options,
)
from dynamo.rest.object_response import (
    FOUND,
    READ_ERRORS,
    READ_HEADERS,
    UNTYPED,
    Binary,
    context_token,
    describe_content,
    found_headers,
    serve_despite_replacement,
    serve_version,
)
from dynamo.rest.parameters import CONTENT_TYPE_CHARS_MAX, RETRY, BucketName, FileName, read_attempt
from dynamo.rest.reading.metadata import CONTENT_ENCODING
from dynamo.rest.write_headers import (
    FORM,
    META_PREFIX,
    check_digests,
    read_stored,
    refuse_unheeded,
)
from dynamo.runtime.byte_source import ByteSource

Fields = Mapping[str, bytes]

_OPTIONS = RequestOptions()
_TYPES = mimetypes.MimeTypes()
_PACKED = {
    "gzip": "application/gzip",
    "bzip2": "application/x-bzip2",
    "xz": "application/x-xz",
    "compress": "application/x-compress",
}
"""Media types of compressed files, by the name that `mimetypes` gives the compression."""


class _BucketForm(msgspec.Struct):
    name: BucketName


class _FileForm(msgspec.Struct):
    name: FileName
    bucket: BucketName


class _DeleteForm(_FileForm):
    context: str = ""
    """The context from `/read/file/`. Versions that this read has not seen stay."""


class _CreateForm(_FileForm):
    file: Binary
    """The content, as a part with a file name. Send it last, so that it can be streamed."""


class _UpdateForm(_DeleteForm, kw_only=True):
    file: Binary
    """The content, as a part with a file name. Send it last, so that it can be streamed."""


class _Success(msgspec.Struct):
    """The change is made."""

    status: Literal["Success"]
    node: str
    """The node that did the request."""


class _Written(_Success):
    """The file is stored."""

    vector_clocks: dict[str, dict[str, int]]
    """The vector clock of the file on each node that had answered by then."""


class _FoundFile(_Success):
    """The file exists."""

    url: str
    """The path of its content."""

    context: str
    """Send this with an update or a delete, to replace just what you have read."""

    vector_clocks: dict[str, dict[str, int]]
    """The vector clock of the file on each node that had answered by then."""


_MULTIPART = "multipart/form-data"
_WRITE_ERRORS = (NoSuchBucket, Replaced, TooManyVersions)
_SIBLINGS = {"X-Dynamo-Siblings": about(int, "The number of concurrent versions, if above 1.")}
_MEMBERS = {JSON.decode(): dict[str, Literal["Live", "Down"]]}


def _either_form(fields: type) -> dict[str, type]:
    return {"application/x-www-form-urlencoded": fields, _MULTIPART: fields}


class FormsApi:
    """The routes under `/create/`, `/update/`, `/delete/`, `/read/`, `/file/` and `/status/`.

    `status()` returns "Live" or "Down" for each known member, by name.
    """

    app = ApiRoutes()

    def __init__(self, coordinator: Coordinator, status: Callable[[], Mapping[str, str]]) -> None:
        self._coordinator = coordinator
        self._status = status

    @app.route("/create/bucket/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        headers=RETRY,
        body=_either_form(_BucketForm),
        answers={200: _Success},
        errors=(TooManyBuckets, BucketExists, Replaced),
    )
    async def create_bucket(self, request: Request) -> Answer:
        """Create a bucket."""
        name = _bucket(await _read(request), "name")
        request.audit_note = AuditNote(target=name, is_change=True)
        rights_of(request).require_making(name)
        properties = BucketProperties(owner=request.access.key_id)
        node, _ = await self._coordinator.create_bucket(
            name, properties, attempt=read_attempt(request), client_left=request.has_client_left
        )
        return _answer(_Success("Success", host_of(node)))

    @app.route("/delete/bucket/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        headers=RETRY,
        body=_either_form(_BucketForm),
        answers={200: _Success},
        errors=(NoSuchBucket, BucketLocked, Replaced),
    )
    async def remove_bucket(self, request: Request) -> Answer:
        """Delete a bucket with all its files."""
        name = _bucket(await _read(request), "name")
        request.audit_note = AuditNote(target=name, is_change=True)
        await rights_of(request).look_and_require("DeleteBucket", name)
        node, _ = await self._coordinator.delete_bucket(
            name, attempt=read_attempt(request), client_left=request.has_client_left
        )
        return _answer(_Success("Success", host_of(node)))

    @app.route("/create/file/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        headers=RETRY,
        body={_MULTIPART: _CreateForm},
        answers={200: _Written},
        errors=(FileExists, *_WRITE_ERRORS, BucketFull),
    )
    async def create_file(self, request: Request) -> Answer:
        """Store a file that does not exist yet."""
        return await self._store(request, "absent")

    @app.route("/update/file/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        headers=RETRY,
        body={_MULTIPART: _UpdateForm},
        answers={200: _Written},
        errors=(*_WRITE_ERRORS, NoSuchFile, BucketFull),
    )
    async def update_file(self, request: Request) -> Answer:
        """Replace a file that exists."""
        return await self._store(request, "present")

    @app.route("/delete/file/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        headers=RETRY,
        body=_either_form(_DeleteForm),
        answers={200: _Success},
        errors=(*_WRITE_ERRORS, NoSuchFile),
    )
    async def delete_file(self, request: Request) -> Answer:
        """Delete a file that exists."""
        fields = await _read(request)
        bucket, key = _bucket_and_key(fields)
        request.audit_note = AuditNote(target=f"{bucket}/{key}")
        await rights_of(request).look_and_require("DeleteObject", bucket, key)
        request.foreground = True
        context = await self._context(fields, bucket, key)
        written = await self._coordinator.delete(
            bucket,
            key,
            context=context,
            options=_OPTIONS,
            expect="present",
            condition=rights_of(request).guard_of(bucket, key),
            attempt=read_attempt(request),
            client_left=request.has_client_left,
        )
        return _answer(_Success("Success", host_of(written.coordinator)))

    @app.route("/read/file/", methods=["POST"])
    @describe(
        "Forms",
        needs="form",
        body=_either_form(_FileForm),
        answers={200: _FoundFile},
        errors=(NoSuchBucket, NoSuchFile),
    )
    async def read_file(self, request: Request) -> Answer:
        """Get the context, the vector clocks and the URL of a file."""
        bucket, key = _bucket_and_key(await _read(request))
        request.audit_note = AuditNote(target=f"{bucket}/{key}")
        await rights_of(request).look_and_require("read", bucket, key)
        request.foreground = True
        found = await self._coordinator.get(bucket, key, options=_OPTIONS)
        if not found.record.siblings():
            raise NoSuchFile(bucket, key)
        content = _FoundFile(
            status="Success",
            node=host_of(found.coordinator),
            url=f"/file/{encode_segment(bucket)}/{encode_key(key)}",
            context=context_token(self._coordinator, found),
            vector_clocks=_vector_clocks(found.clocks),
        )
        return _answer(content)

    @app.route("/file/<bucket>/<rest:key>", methods=["GET"])
    @describe(
        "Forms",
        needs="read",
        headers=READ_HEADERS,
        answers=describe_content({**FOUND, **_SIBLINGS}),
        errors=(NoSuchFile, *READ_ERRORS),
        has_head=True,
    )
    async def download_file(self, request: Request, bucket: str, key: str) -> Answer | None:
        """Download a file. Of concurrent versions, this is the newest."""
        name = decode_bucket(bucket)
        path = decode_key(key)
        _refuse_options(request)
        request.foreground = True
        return await serve_despite_replacement(lambda: self._answer(request, name, path))

    async def _answer(self, request: Request, name: str, path: str) -> Answer | None:
        found = await self._coordinator.get(name, path, options=_OPTIONS)
        live = found.record.siblings()
        if not live:
            raise NoSuchFile(name, path)
        headers = found_headers(self._coordinator, found)
        if len(live) > 1:
            headers.append((b"X-Dynamo-Siblings", b"%d" % len(live)))
        newest = live[0]
        rights_of(request).require_stored(name, path, newest)
        kind = newest.content_type
        if not kind or kind == UNTYPED:
            kind = _guess_type(
                path.rpartition("/")[2], newest.meta.get(CONTENT_ENCODING, "").lower()
            )
        return await serve_version(request, self._coordinator, found, newest, kind, headers)

    @app.route("/status/", methods=["GET", "POST"])
    @describe(
        "Forms",
        needs="any key",
        answers={200: Returned(_MEMBERS, "The state of each node, by name.")},
    )
    async def get_status(self, request: Request) -> Answer:
        """List the nodes, and say which are up."""
        return _answer(dict(self._status()))

    async def _store(self, request: Request, expect: Literal["absent", "present"]) -> Answer:
        """Store the file of a form. `expect` says if the file must be new or must exist."""
        refuse_unheeded(request.head.fields, FORM)
        _refuse_options(request)
        boundary = multipart_boundary(request)
        if boundary is None:
            _bucket_and_key(await read_fields(request))
            raise _missing("file")
        request.foreground = True
        form = Form(request.body, boundary, signed_in=request.head.fields)
        with ExitStack() as scope:
            written = await self._write_form(request, form, expect, scope)
        clocks = _vector_clocks(written.clocks)
        return _answer(_Written("Success", host_of(written.coordinator), clocks))

    async def _write_form(
        self, request: Request, form: Form, expect: Literal["absent", "present"], scope: ExitStack
    ) -> WriteResult:
        """Read a form and store its file. One that comes before its name is staged in `scope`."""
        upload = None
        fields: dict[str, bytes] = {}
        async for part in form.parts():
            if part.filename is None or part.name != "file":
                await _add_plain_field(fields, part)
                continue
            if upload is not None or not part.filename:
                raise _missing("file") if upload is None else _two_files()
            upload = _upload(request, part, part)
            if isinstance(request.body, BufferedBody):
                # The whole form is in memory already, so staging the file would only cost time.
                whole = BufferedBody(await part.read(request.body.length or 0))
                upload = _upload(request, part, whole)
            elif _can_write(fields, expect):
                last = _UntilFormEnds(part, lambda: _read_rest(form, fields))
                upload = _upload(request, part, last)
                return await self._put(request, fields, expect, upload)
            else:
                await self._require_sender(request, fields)
                upload = await self._coordinator.stage(upload, scope)
        _bucket_and_key(fields)
        if upload is None:
            raise _missing("file")
        return await self._put(request, fields, expect, upload)

    async def _put(
        self,
        request: Request,
        fields: Fields,
        expect: Literal["absent", "present"],
        upload: Upload,
    ) -> WriteResult:
        bucket, key = _bucket_and_key(fields)
        await rights_of(request).look_and_require("write", bucket, key)
        context: Context | None = {}
        if expect == "present":
            context = await self._context(fields, bucket, key)
        return await self._coordinator.put(
            bucket,
            key,
            upload,
            context=context,
            options=_OPTIONS,
            expect=expect,
            condition=rights_of(request).guard_of(bucket, key),
            attempt=read_attempt(request),
            client_left=request.has_client_left,
        )

    async def _require_sender(self, request: Request, fields: Fields) -> None:
        """Raise `AccessDenied` if a client may not send its file before the rest of the form.

        Otherwise anybody could fill the disk of this node with files that are refused in the end.
        """
        if "name" in fields and "bucket" in fields:
            await rights_of(request).look_and_require("write", *_bucket_and_key(fields))
        elif not rights_of(request).can_store():
            raise AccessDenied(
                "no_credentials" if request.access.kind == "nobody" else "access_denied",
                "Send the fields 'name' and 'bucket' before a large file. They can only come later "
                "with an access key that may store files in some bucket.",
            )

    async def _context(self, fields: Fields, bucket: str, key: str) -> Context | None:
        token = fields.get("context")
        if not token:
            return None
        found = await self._coordinator.find_bucket(bucket)
        return self._coordinator.tokens.decode(token.decode("latin-1"), found.bucket_id, key)


class _UntilFormEnds:
    """A file inside a form, as a `ByteSource` that ends only when the whole form has been read.

    Before it returns the last bytes, it awaits `finish()`, which reads the rest of the form. If the
    rest is broken, the reader gets the error instead of the end, and stores nothing.
    """

    def __init__(self, part: FormPart, finish: Callable[[], Awaitable[None]]) -> None:
        self.length = part.length
        self._part = part
        self._finish: Callable[[], Awaitable[None]] | None = finish

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes of the file, or fewer at its end."""
        data = await self._part.read(size)
        finish = self._finish
        if len(data) < size and finish is not None:
            self._finish = None
            await finish()
        return data


async def _read_rest(form: Form, fields: dict[str, bytes]) -> None:
    """Read what follows the file in the form, and add its fields to `fields`."""
    async for part in form.parts():
        if part.name == "file" and part.filename is not None:
            raise _two_files()
        await _add_plain_field(fields, part)


async def _add_plain_field(fields: dict[str, bytes], part: FormPart) -> None:
    """Add a plain field to `fields`. Skip a file that has another name than "file"."""
    if part.filename is None:
        add_field(fields, part.name, await read_field(part))
    else:
        await part.skip()


def _can_write(fields: Fields, expect: str) -> bool:
    """Return True if the write can begin, because no later field of the form can change it."""
    return "name" in fields and "bucket" in fields and (expect == "absent" or "context" in fields)


def _answer(content: object) -> Answer:
    """Return JSON on a line of its own, because people read these answers in a terminal."""
    return Answer(200, [(b"Content-Type", JSON)], msgspec.json.encode(content) + b"\n")


def _upload(request: Request, part: FormPart, body: ByteSource) -> Upload:
    """Return the file with the metadata from its part's headers.

    The request's own headers describe the form, not the file, for example a browser's
    Cache-Control. Only its X-Dynamo-Meta-* headers are stored with the file.
    """
    content_type = part.fields.get(b"content-type", b"").decode()
    if len(content_type) > CONTENT_TYPE_CHARS_MAX:
        raise BadRequest("bad_form", "The file's Content-Type is too long.")
    fields = {k: v for k, v in request.head.fields.items() if k.startswith(META_PREFIX)}
    body = check_digests(body, part.fields)
    meta = read_stored({**fields, **part.fields})
    return Upload(body=body, content_type=content_type, meta=meta)


async def _read(request: Request) -> dict[str, bytes]:
    """Read a form that needs no file, and return its fields."""
    refuse_unheeded(request.head.fields)
    _refuse_options(request)
    return await read_fields(request)


def _refuse_options(request: Request) -> None:
    """Refuse query parameters that only have an effect under `/v1`."""
    if request.head.query:
        refuse_options(name.decode("latin-1") for name, _ in parse_query(request.head.query))


def _guess_type(name: str, encoding: str) -> str:
    """Guess a file's media type from its name. `encoding` is its stored Content-Encoding.

    `a.tar.gz` is a tar file only for a client that is told to decompress it. Without that
    Content-Encoding it is a gzip file.
    """
    kind, packed = _TYPES.guess_type(name)
    if packed is not None and packed != encoding:
        return _PACKED.get(packed, UNTYPED)
    return kind or UNTYPED


def _bucket_and_key(fields: Fields) -> tuple[str, str]:
    """Return the bucket and the key that the fields name."""
    key = fields.get("name")
    if not key:
        raise _missing("name")
    return _bucket(fields, "bucket"), check_key(decode_text(key))


def _bucket(fields: Fields, field: str) -> str:
    name = fields.get(field)
    if not name:
        raise _missing(field)
    return check_bucket(decode_text(name))


def _vector_clocks(clocks: Mapping[str, Context]) -> dict[str, dict[str, int]]:
    """Return the clock of each replica, with short names for the actors."""
    names = short_names({actor for clock in clocks.values() for actor in clock})
    return {
        replica: {names[actor]: count for actor, count in clock.items()}
        for replica, clock in clocks.items()
    }


def _missing(field: str) -> BadRequest:
    kind = "as a file with a file name" if field == "file" else "and not empty"
    return BadRequest("missing_field", f"The form field {field!r} must be sent, {kind}.")


def _two_files() -> BadRequest:
    return BadRequest("bad_form", "There is more than one file in the form.")
