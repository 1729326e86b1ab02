"""Finds the access key that a refused request has named, for the audit log.

Nothing here is verified, and any text may be a misplaced secret. So a text counts only if it is the
ID of a present or former key. Parsing is lenient, because an expired link names its key too.
"""

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

import msgspec

from dynamo.features.access.rules.entries import decode_key, key_entry_name
from dynamo.features.access.rules.signature_v4 import Fields
from dynamo.http.query import parse_query
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.text.keys import decode_credential, is_key_id

SPLITS_MAX = 8
"""The number of dots and colons at which an ID may end. Each costs a lookup."""

_CREDENTIAL = re.compile(rb"Credential=([^,]*)")
_END_OF_ID = re.compile(r"[.:]|\Z")


def find_key_name(table: BucketTable, key_id: str) -> str | None:
    """Return the name of a key, also of a revoked one. Return None if no key has had this ID."""
    if not is_key_id(key_id):
        return None
    entry = table.get(key_entry_name(key_id))
    with suppress(msgspec.MsgspecError):
        return decode_key(entry.properties.entry).name
    return "" if entry.generation else None


def list_possible_ids(fields: Fields, query: bytes) -> Iterator[str]:
    """Yield the texts of a request that stand where a key's ID belongs."""
    scheme, _, credential = fields.get(b"authorization", b"").partition(b" ")
    credential = credential.strip()
    if scheme.lower() == b"bearer":
        yield from _list_starts(decode_credential(credential))
    elif scheme.lower() == b"basic":
        with suppress(ValueError):
            user_password = decode_credential(base64.b64decode(credential))
            yield from _list_starts(user_password.removeprefix("admin:"))
            yield user_password.partition(":")[0]
    elif scheme == b"AWS":
        yield decode_credential(credential.rpartition(b":")[0])
    elif match := _CREDENTIAL.search(credential):
        yield _remove_scope(match[1])
    for name, value in parse_query(query):
        if name == b"X-Amz-Credential":
            yield _remove_scope(value)
        elif name == b"AWSAccessKeyId":
            yield decode_credential(value)


def _remove_scope(credential: bytes) -> str:
    return decode_credential(credential.rsplit(b"/", 4)[0])


def _list_starts(credential: str) -> Iterator[str]:
    """Yield what may be the ID in ID.SECRET or ID:SECRET, the longest first."""
    for match in reversed(list(islice(_END_OF_ID.finditer(credential), SPLITS_MAX))):
        yield (start := credential[: match.start()])
        yield start.replace("%2E", ".")
