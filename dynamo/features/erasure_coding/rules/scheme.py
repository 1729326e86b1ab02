"""Parses a bucket's erasure coding setting, and selects the files that it applies to."""

import re
from typing import NamedTuple

from dynamo.errors import BadRequest
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import Record, Version

CODE = "code"
"""The bucket configuration entry with the scheme. It is never deleted, only set to `OFF`."""

OFF = "off"

K_MAX = 16
"""The maximum number of data fragments. Decoding one chunk reads k others."""

M_MAX = 2
"""The maximum number of parity fragments. With more, ISA-L's matrix cannot decode every loss."""

AFTER_S = 3600
"""The default age at which a file is encoded, in seconds."""


_CODE = re.compile(r"([0-9]{1,3})\+([0-9]{1,3})")
_DOCUMENT = re.compile(r"([0-9]{1,2})\+([12]) ([0-9]{1,10})")


class CodeSetting(NamedTuple):
    """A configured scheme: up to `k` data and exactly `m` parity fragments.

    It applies to files older than `after_s` seconds. k = 1 means replication.
    """

    k: int = 1
    m: int = 0
    after_s: int = AFTER_S

    @property
    def code(self) -> str:
        """The scheme as text, such as "4+2" or "off"."""
        return f"{self.k}+{self.m}" if self.k > 1 else OFF

    @property
    def text(self) -> str:
        """The value stored in the bucket configuration."""
        return f"{self.code} {self.after_s}" if self.k > 1 else OFF


def parse_code_setting(text: str, after_s: int = AFTER_S) -> CodeSetting:
    """Parse a scheme such as "4+2" or "off". Raises `BadRequest`."""
    if text == OFF:
        return CodeSetting()
    match = _CODE.fullmatch(text)
    if match is None or not (2 <= int(match[1]) <= K_MAX and 1 <= int(match[2]) <= M_MAX):
        raise BadRequest(
            "bad_code",
            "An erasure coding scheme is K+M, such as 4+2, or `off`. K is the number of "
            f"data fragments, from 2 to {K_MAX}. M is the number of nodes that may be "
            f"lost, 1 or {M_MAX}.",
        )
    return CodeSetting(int(match[1]), int(match[2]), after_s)


def code_setting_of(properties: BucketProperties) -> CodeSetting:
    match = _DOCUMENT.fullmatch(properties.document(CODE))
    if match is None or not 2 <= int(match[1]) <= K_MAX:
        return CodeSetting()
    return CodeSetting(*map(int, match.groups()))


def large_versions(key: bytes, record: Record) -> list[Version]:
    """Return the versions of a record that are eligible for erasure coding.

    Single-chunk files would save nothing. Multipart upload parts are excluded because completing
    the upload needs their chunks on the owners.
    """
    versions = [v for v in record.versions if v.chunks and v.size > v.chunk_size]
    return versions if versions and version_id_of(key.decode(errors="replace")) else []
