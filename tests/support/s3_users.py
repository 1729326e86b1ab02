"""A cluster in one process with several users of S3."""

from collections.abc import Mapping

from tests.support.s3 import BUCKET, WITH_KEYS, Answer, S3Cluster


class Users:
    """A node with `access: keys`, and users called `main`, `alt` and `third`."""

    def __init__(self) -> None:
        self.s3 = S3Cluster(2, **WITH_KEYS)
        self.keys = {
            name: self.s3.make_key(name, email=f"{name}@example.com")
            for name in ("main", "alt", "third")
        }
        self._buckets = 0

    def make_bucket(self, **headers: str) -> str:
        """Make a bucket of `main`, and return its path. An underscore stands for a hyphen."""
        self._buckets += 1
        path = f"/{BUCKET}{self._buckets}"
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = self.ask("main", "PUT", path, headers=fields)
        assert answer.status == 200, answer
        return path

    def ask(
        self,
        user: str,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        port: int = 9001,
    ) -> Answer:
        """Send a request of a user. The user "" has no access key."""
        fields = dict(headers or {})
        if user:
            key = self.keys[user]
            fields["Authorization"] = f"Bearer {key['id']}.{key['secret']}"
        return self.s3.ask(method, path, body, fields, port=port)

    def can(self, method: str, path: str, body: bytes = b"") -> str:
        """Return the names of the users who may send a request. "-" is one without a key."""
        names = ("main", "alt", "third", "")
        return " ".join(n or "-" for n in names if self.ask(n, method, path, body).status < 300)
