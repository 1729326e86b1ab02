"""Checks the body of a request that deletes, restores or purges a whole bucket.

These routes take no options from the body. A client that sends `{"prefix": …}` or `{"id": …}` means
to change less than the route does, and is rejected. Other fields are ignored.
"""

import json
import re

from dynamo.errors import BadRequest
from dynamo.http.request import Request
from dynamo.rest.queries import parse_urlencoded
from dynamo.rest.write_headers import read_small_body, reject_unsupported_headers

BODY_BYTES_MAX = 64 * 1024

_RESTRICTING_FIELD = re.compile(
    "(prefix|suffix)(es)?|(key|object|file|path|folder|filter|pattern|tag|version|id)s?|versionid"
    "|include|exclude|before|olderthan|dryrun|purge|as|to|newname|(only)?if.+"
)
_FIELD_NAME = re.compile(r"""(?:[{,]\s*|; name=)["']?([\w-]+)""")
_FORCE_FIELDS = ("force", "recursive")
"""If these are false, the client means to delete only an empty bucket."""


async def reject_bucket_options(request: Request, bucket: str) -> None:
    """Raise `BadRequest` if the body or a header has an option that must not be ignored."""
    reject_unsupported_headers(request.head.fields)
    for name, value in _read_fields(await read_small_body(request, BODY_BYTES_MAX)).items():
        if _is_restricting(re.sub("[-_]", "", name.lower()), value, bucket):
            reason = (
                f"The field {name[:60]!r} is not supported: this request affects a whole bucket."
            )
            raise BadRequest("bad_body", f"{reason} Send its options in the query.")
        request.site.ignored.record("field", name, request.route)
    request.access.confirm()


def _is_restricting(name: str, value: object, bucket: str) -> bool:
    if name in _FORCE_FIELDS:
        return value in (False, "false", "0")
    if name in ("id", "name"):
        return value not in (bucket, None, "")
    if name in ("objects", "versions") and isinstance(value, int):
        return False  # These are counts, which a client sends back from a GET of the bucket.
    return bool(value) and value != "false" and bool(_RESTRICTING_FIELD.fullmatch(name))


def _read_fields(body: bytes) -> dict[str, object]:
    """Return the fields of a JSON object or a form. A list, in JSON or S3's XML, names keys."""
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        if b"<Key>" in body or body.lstrip().startswith(b"["):
            return {"keys": body}
        # Malformed JSON and multipart forms still show their field names.
        if body.lstrip().startswith((b"{", b"--")):
            return dict.fromkeys(_FIELD_NAME.findall(body.decode("latin-1")), True)
        pairs = parse_urlencoded(body, "bad_body")
        return {name.decode("latin-1"): value.decode("latin-1") for name, value in pairs}
    if isinstance(document, list):
        return {"keys": document}
    return document if isinstance(document, dict) else {}
