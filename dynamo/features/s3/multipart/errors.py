"""The errors of multipart uploads. `dynamo.features.s3.errors` has their S3 codes."""

from dynamo.errors import CallersFault


class NoSuchUpload(CallersFault):
    """The upload was completed or aborted, or never existed."""

    code = "no_such_upload"
    http_status = 404

    def __init__(self) -> None:
        super().__init__("There is no such upload. It was completed or aborted.")


class InvalidPart(CallersFault):
    """A part is missing, or differs from the one that is listed."""

    code = "invalid_part"
    http_status = 400


class PartTooSmall(InvalidPart):
    """A part other than the last is smaller than 5 MiB."""

    code = "part_too_small"
