"""The form of a rule that rejects a header or a query parameter."""

import re
from collections.abc import Callable

import attrs

from dynamo.features.s3.call import S3Call

CREATE_OPERATIONS = "PutObject|PostObject|CopyObject|CreateMultipartUpload"
"""Matches the operations that set the metadata of a new object."""

WRITE_OPERATIONS = "(?!Get|Head|List).*"


def is_enabled(call: S3Call, value: str) -> bool:
    return value not in ("", "0", "false", "no", "off")


def has_value(call: S3Call, value: str) -> bool:
    return value != ""


def is_present(call: S3Call, value: str) -> bool:
    return True


@attrs.frozen
class RejectionRule:
    """Names that some operations do not implement, and cannot ignore without a wrong result."""

    names: str
    """A regular expression for the names, in lower case."""

    operations: str
    """A regular expression for the AWS names of the operations."""

    applies: Callable[[S3Call, str], bool] = has_value
    """Takes the value in lower case, and returns False if it has no effect on this call."""

    def matches(self, name: str, operation: str) -> bool:
        return bool(re.fullmatch(self.names, name) and re.fullmatch(self.operations, operation))
