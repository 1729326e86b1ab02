"""Checksums that S3 clients send with a body, and that S3 stores and returns with the object."""

import base64
from collections.abc import Callable, Iterable, Mapping
from typing import Literal

from awscrt import checksums as aws

from dynamo.features.s3.checksum_algorithms import new_checksum
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.errors import S3Error, invalid_request
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.kernel.model.record import Version
from dynamo.rest.digests import decode_digest

DEFAULT_ALGORITHM = "crc64nvme"
"""Algorithm of the checksum that an object gets if its client sent none."""

CHECKSUM_HEADER_PREFIX = "x-amz-checksum-"

_ALGORITHMS_BY_HEADER = {
    f"{CHECKSUM_HEADER_PREFIX}{name}".encode(): name for name in CHECKSUM_SIZES
}

ChecksumType = Literal["FULL_OBJECT", "COMPOSITE"]
"""Whether a checksum covers the object's bytes or the checksums of its parts."""

_CRC_COMBINERS: dict[str, Callable[[int, int, int], int]] = {
    "crc32": aws.combine_crc32,
    "crc32c": aws.combine_crc32c,
    "crc64nvme": aws.combine_crc64nvme,
}


def encode_digest(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


def presigned_checksums(parameters: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Return the checksums among the parameters of a presigned URL.

    SDKs add the checksum of an empty body when they do not know the content, so that is left out.
    """
    return {
        name: value
        for name, value in parameters.items()
        if name in _ALGORITHMS_BY_HEADER
        and value
        not in (b"", encode_digest(new_checksum(_ALGORITHMS_BY_HEADER[name]).digest()).encode())
    }


def read_algorithm(name: str) -> str:
    """Normalize a checksum algorithm name. Raise `S3Error` if it is unknown."""
    if name.lower() not in CHECKSUM_SIZES:
        supported_names = ", ".join(CHECKSUM_SIZES).upper()
        raise invalid_request(
            f"The checksum algorithm is not supported. Use one of {supported_names}."
        )
    return name.lower()


def claimed_checksums(fields: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the checksum in a request's headers, by its algorithm, in base64.

    Raise `S3Error` if there are several, or if it is malformed.
    """
    checksums = {}
    for field, algorithm in _ALGORITHMS_BY_HEADER.items():
        if field not in fields:
            continue
        checksums[algorithm] = checksum = fields[field].decode("latin-1").strip()
        # A multipart checksum may end in a hyphen and the part count.
        if decode_digest(checksum.partition("-")[0], CHECKSUM_SIZES[algorithm]) is None:
            raise S3Error(
                400,
                "BadDigest",
                f"{CHECKSUM_HEADER_PREFIX}{algorithm} is not a valid base64 checksum.",
            )
    if len(checksums) > 1:
        raise invalid_request(
            f"Send a single {CHECKSUM_HEADER_PREFIX} header, not {len(checksums)}."
        )
    return checksums


def checksum_type(checksum: str) -> ChecksumType:
    """Return the type of a checksum. A composite one ends in the number of parts."""
    return "COMPOSITE" if "-" in checksum else "FULL_OBJECT"


def is_valid_for_multipart(algorithm: str, checksum_type: ChecksumType) -> bool:
    """Return True if multipart uploads support this checksum algorithm and type."""
    return (
        algorithm in _CRC_COMBINERS
        if checksum_type == "FULL_OBJECT"
        else algorithm != DEFAULT_ALGORITHM
    )


def combine_checksums(
    algorithm: str, checksum_type: ChecksumType, parts: Iterable[tuple[bytes, int]]
) -> str:
    """Combine the (checksum, size) pairs of the parts into the object's base64 checksum."""
    part_checksums = list(parts)
    if checksum_type == "COMPOSITE":
        composite = new_checksum(algorithm)
        composite.update(b"".join(digest for digest, _ in part_checksums))
        return f"{encode_digest(composite.digest())}-{len(part_checksums)}"
    crc = int.from_bytes(part_checksums[0][0], "big")
    for digest, size in part_checksums[1:]:
        crc = _CRC_COMBINERS[algorithm](crc, int.from_bytes(digest, "big"), size)
    return encode_digest(crc.to_bytes(CHECKSUM_SIZES[algorithm], "big"))


def checksums_of(version: Version) -> dict[str, str]:
    """Return the checksums that were stored with an object, by algorithm, in base64."""
    return {
        name.removeprefix(CHECKSUM_META_PREFIX): value
        for name, value in version.meta.items()
        if name.startswith(CHECKSUM_META_PREFIX)
    }
