"""The code that a bucket asks for, and the files that it concerns."""

from __future__ import annotations

import re
from typing import NamedTuple

from dynamo.errors import BadRequest
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import Record, Version

CODE = "code"
"""Name of the bucket's document with its code. Once set it is never deleted, but says `OFF`."""

OFF = "off"

K_MAX = 16
"""Most data fragments. To compute one chunk takes so many others."""

M_MAX = 2
"""Most parity fragments. With more, some losses could not be made up for by ISA-L's matrix."""

AFTER_S = 3600
"""The usual age from which a file is coded, in seconds."""

AFTER_S_MAX = 3650 * 86400

_CODE = re.compile(r"([0-9]{1,3})\+([0-9]{1,3})")
_DOCUMENT = re.compile(r"([0-9]{1,2})\+([12]) ([0-9]{1,10})")


class Setting(NamedTuple):
    """At most `k` data fragments and exactly `m` parity fragments, for files of `after_s` seconds.

    With k = 1 the bucket keeps full copies.
    """

    k: int = 1
    m: int = 0
    after_s: int = AFTER_S

    @property
    def code(self) -> str:
        """Return the code as people write it."""
        return f"{self.k}+{self.m}" if self.k > 1 else OFF

    @property
    def text(self) -> str:
        """Return the text of the bucket's document."""
        return f"{self.code} {self.after_s}" if self.k > 1 else OFF


def read_code(text: str, after_s: int = AFTER_S) -> Setting:
    """Return the setting for a code such as "4+2", or "off". Raises `BadRequest`."""
    if text == OFF:
        return Setting()
    found = _CODE.fullmatch(text)
    if found is None or not (2 <= int(found[1]) <= K_MAX and 1 <= int(found[2]) <= M_MAX):
        raise BadRequest(
            "bad_code",
            f"A code is K+M, such as 4+2, or `off`. K is the number of data fragments, from 2 to "
            f"{K_MAX}. M is the number of nodes that may be lost, 1 or {M_MAX}.",
        )
    return Setting(int(found[1]), int(found[2]), after_s)


def setting_of(properties: BucketProperties) -> Setting:
    """Return the setting of a bucket."""
    found = _DOCUMENT.fullmatch(properties.document(CODE))
    if found is None or not 2 <= int(found[1]) <= K_MAX:
        return Setting()
    return Setting(*map(int, found.groups()))


def large_versions(key: bytes, record: Record) -> list[Version]:
    """Return the versions of a record that a code concerns.

    A single chunk would gain nothing. The parts of uploads are soon gone, and a completed upload
    needs their chunks on its owners.
    """
    large = [v for v in record.versions if v.chunks and v.size > v.chunk_size]
    return large if large and version_id_of(key.decode(errors="replace")) else []
