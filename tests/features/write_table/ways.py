"""The rows of the table: every way in which a client can write a file.

A way does all that it can in advance, such as storing a source or parts, and returns its last
request. A second actor can then get in between, so that the written file has the older content.
"""

from collections.abc import Callable
from functools import partial

import attrs

from tests.features.file_operations.store import Rest
from tests.support.keyed_store import NOBODY, form, signed_form

CREATE = "create"
REPLACE = "replace"


@attrs.frozen
class Way:
    route: str
    prepare: Callable
    effects: tuple[str, ...] = (CREATE, REPLACE)
    is_conditional: bool = False
    """True if the write is ordered directly after the version that it has seen."""

    needs_versions: bool = False
    removes_source: bool = False


@attrs.frozen
class File:
    """A file that one way creates or replaces."""

    bucket: Rest
    key: str
    content: bytes
    way: Way
    effect: str

    @property
    def source(self):
        return f"sources/{self.key}"

    def read_s3_condition(self):
        if self.effect == CREATE:
            return {"if_none_match": "*"}
        return {"if_match": self.bucket.s3.get(self.key).headers["etag"]}

    def read_rest_condition(self):
        if self.effect == CREATE:
            return {"if_none_match": "*"}
        return {"if_match": self.bucket.get(self.key).headers["etag"]}


WAYS: dict[str, Way] = {}


def way(route, **traits):
    def register(prepare):
        WAYS[prepare.__name__] = Way(route, prepare, **traits)
        return prepare

    return register


@way("PUT /v1/buckets/box/objects/open")
def rest_put(file):
    return partial(file.bucket.put, file.key, file.content)


@way("PUT /v1/buckets/box/objects/open", is_conditional=True)
def rest_conditional_put(file):
    return lambda: file.bucket.put(file.key, file.content, **file.read_rest_condition())


@way("PUT /v1/buckets/box/uploads/open")
def rest_stream(file):
    return partial(file.bucket.stream, file.key, file.content)


@way("POST /v1/buckets/box/parts/open")
def rest_multipart(file):
    return partial(file.bucket.complete, file.key, *file.bucket.send_parts(file.key, file.content))


@way("POST /v1/buckets/box/parts/open", is_conditional=True)
def rest_conditional_multipart(file):
    complete = rest_multipart(file)
    return lambda: complete(**file.read_rest_condition())


@way("POST /v1/buckets/box/copy/open")
def rest_copy(file):
    file.bucket.put(file.source, file.content)
    return partial(file.bucket.copy, file.source, file.key)


@way("POST /v1/buckets/box/copy/open", effects=(CREATE,))
def rest_copy_without_overwrite(file):
    return partial(rest_copy(file), overwrite=False)


@way("POST /v1/buckets/box/move/open", removes_source=True)
def move(file):
    file.bucket.put(file.source, file.content)
    return partial(file.bucket.move, file.source, file.key)


@way("POST /v1/buckets/box/move/open", effects=(CREATE,), is_conditional=True, removes_source=True)
def move_without_overwrite(file):
    file.bucket.put(file.source, file.content)
    body = {"bucket": file.bucket.name, "key": file.source, "overwrite": False}
    return partial(file.bucket.call, f"POST move/{file.key}", body)


def store_old_version(file):
    version = file.bucket.version_id(file.bucket.put(file.key, file.content))
    file.bucket.delete(file.key)
    return version


@way("POST /v1/buckets/box/restore", needs_versions=True)
def restored_version(file):
    body = {"key": file.key, "version": store_old_version(file)}
    return partial(file.bucket.call, "POST restore", body)


@way("POST /v1/buckets/box/copy/open", needs_versions=True)
def rest_copy_of_own_version(file):
    return partial(file.bucket.copy, file.key, file.key, store_old_version(file))


@way("POST /create/file/", effects=(CREATE,))
def form_create(file):
    body = form(bucket=file.bucket.name, name=file.key, file=file.content.decode())
    return partial(file.bucket.store.call, file.way.route, body)


@way("POST /update/file/", effects=(REPLACE,))
def form_update(file):
    return form_create(file)


@way("PUT /box/open")
def s3_put(file):
    return partial(file.bucket.s3.put, file.key, file.content)


@way("PUT /box/open", is_conditional=True)
def s3_conditional_put(file):
    return lambda: file.bucket.s3.put(file.key, file.content, **file.read_s3_condition())


@way("POST /box")
def s3_form(file):
    bucket = file.bucket
    body = signed_form("root", file.key, bucket=bucket.name, content=file.content.decode())
    return partial(bucket.store.call, f"POST /{bucket.name}", body, NOBODY)


@way("POST /box/open?uploadId")
def s3_multipart(file):
    s3 = file.bucket.s3
    return partial(s3.complete, file.key, *s3.send_parts(file.key, file.content))


@way("POST /box/open?uploadId", is_conditional=True)
def s3_conditional_multipart(file):
    complete = s3_multipart(file)
    return lambda: complete(**file.read_s3_condition())


@way("POST /box/open?uploadId")
def s3_multipart_copy(file):
    s3 = file.bucket.s3
    s3.put(file.source, file.content)
    upload = s3.upload_id(s3.begin(file.key))
    line = f"PUT {file.key}?uploadId={upload}&partNumber=1"
    part = s3.call(line, x_amz_copy_source=f"{s3.name}/{file.source}")
    return partial(s3.complete, file.key, upload, [part.text("ETag")])


@way("PUT /box/open")
def s3_copy(file):
    s3 = file.bucket.s3
    s3.put(file.source, file.content)
    return partial(s3.call, f"PUT {file.key}", x_amz_copy_source=f"{s3.name}/{file.source}")


@way("PUT /box/open", is_conditional=True)
def s3_conditional_copy(file):
    copy = s3_copy(file)
    return lambda: copy(**file.read_s3_condition())


@way("PUT /box/open", needs_versions=True)
def s3_copy_of_own_version(file):
    return partial(file.bucket.s3.copy, file.key, file.key, store_old_version(file))
