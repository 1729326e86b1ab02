"""Runs `dynamo apply` against an in-memory cluster."""

from itertools import count

from click.testing import Result

from tests.support.s3_commands import CommandedS3Cluster

SECRET = "a-secret-that-must-stay-hidden"
_numbers = count(1)

PLAIN = "buckets: {BUCKET: }\nkeys: {KEY: {secret_env: APP_SECRET, read: [BUCKET]}}"


class Application:
    """A bucket name and a key ID that no other test uses. They replace BUCKET and KEY in texts."""

    def __init__(self, cluster: CommandedS3Cluster) -> None:
        self.cluster = cluster
        self.bucket = f"bucket{next(_numbers)}"
        self.key = f"key-of-{self.bucket}"

    def fill(self, text: str) -> str:
        return text.replace("BUCKET", self.bucket).replace("KEY", self.key)

    def run(self, line: str, stdin: str = "") -> Result:
        return self.cluster.succeed(self.fill(line), stdin)

    def apply(self, text: str, options: str = "", status: int = 0) -> Result:
        result = self.cluster.dynamo(f"apply - {options}", self.fill(text), APP_SECRET=SECRET)
        assert result.exit_code == status, result.output
        assert SECRET not in result.output
        return result

    def assert_matches(self, text: str) -> None:
        result = self.apply(text)
        assert result.stderr.endswith("The cluster matches the file.\n")
        assert list_writes(self.cluster) == []

    def can(self, method: str, path: str, secret: str = SECRET) -> bool:
        return self.cluster.s3(method, self.fill(path), token=f"{self.key}.{secret}").status < 300

    def grants(self) -> list[str]:
        (key,) = (key for key in self.cluster.read("/v1/keys")["keys"] if key["id"] == self.key)
        rights = (*key["rights"], *key["in_all_buckets"])
        texts = (f"{r['right']} {r.get('bucket', '*')}/{r['prefix'] or ''}" for r in rights)
        return sorted(text.replace(self.bucket, "BUCKET") for text in texts)


def is_write(method: str, body: bytes) -> bool:
    is_check = b'"dry_run": true' in body or body.startswith(b'{"steps":')
    return method != "GET" and not is_check


def list_writes(cluster: CommandedS3Cluster) -> list[str]:
    return [target for method, target, body in cluster.requests if is_write(method, body)]
