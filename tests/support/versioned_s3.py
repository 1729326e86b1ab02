"""A cluster with S3 for tests that need a new bucket with versions each."""

import itertools

from tests.support.s3 import Answer, S3Cluster

DAY_S = 2.0
FUTURE = "2999-01-01T00:00:00Z"
ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
SUSPENDED = ENABLED.replace(b"Enabled", b"Suspended")


class Store:
    """A cluster on which a day of the lifecycle rules lasts two seconds."""

    def __init__(self) -> None:
        self.s3 = S3Cluster(3, lifecycle={"day_seconds": DAY_S})
        self.ask = self.s3.ask
        self._numbers = itertools.count()

    def bucket(self, versioning: bytes = ENABLED, **headers: str) -> str:
        """Make a bucket and return its path. An underscore in a header stands for a hyphen."""
        path = f"/bucket{next(self._numbers)}"
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        assert self.ask("PUT", path, headers=fields).status == 200
        if versioning:
            assert self.ask("PUT", f"{path}?versioning", versioning).status == 200
        return path

    def put(self, path: str, body: bytes = b"x", **headers: str) -> str:
        """Store an object and return the id of its version, "" if the answer names none."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = self.ask("PUT", path, body, fields)
        assert answer.status == 200, answer
        return answer.headers.get("x-amz-version-id", "")


def keys_of(listing: Answer) -> list[str]:
    return listing.texts("Contents/Key")
