"""A copy of a recipe on a host, and the checks that all recipes share."""

import json
import shutil
from collections.abc import Callable, Mapping, Set
from contextlib import ExitStack, closing

import yaml

from tests.recipes.host import WAIT_S, Host, Shell
from tests.recipes.page import EXAMPLES, HEADINGS, read_blocks

INSPECT = 'curl -fsS --cacert $DYNAMO_CA -H "Authorization: Bearer $INSPECTOR_KEY"'


class Recipe:
    """Its bucket and key exist. The program's shell lacks the admin token."""

    def __init__(self, name: str, host: Host, login: Mapping[str, str], stack: ExitStack) -> None:
        self.host = host
        self.folder = shutil.copytree(EXAMPLES / name, host.folder / name)
        declaration = yaml.safe_load((self.folder / "apply.yaml").read_text())
        (self.bucket,) = declaration["buckets"]
        (self.key,) = declaration["keys"]
        self._stack = stack
        self._blocks = read_blocks(HEADINGS[name])
        self._unused_blocks = set(self._blocks)
        self.admin = stack.enter_context(closing(Shell(host, self.folder, login)))
        self.admin.run("".join(read_blocks("Before you begin")))
        self.log_in("root")

    def log_in(self, user: str, **variables: str) -> None:
        """Replace the program's shell."""
        shell = Shell(self.host, self.folder, variables, user)
        self.shell = self._stack.enter_context(closing(shell))

    def follow(self, text: str) -> str:
        """Run the page's block that contains this text, and return its output."""
        (block,) = (block for block in self._blocks if text in block)
        self._unused_blocks.discard(block)
        return self.shell.run(block)

    def list_objects(self, prefix: str = "") -> dict[str, int]:
        """Return the sizes of the bucket's objects, by key."""
        url = f"$DYNAMO_NODE/v1/buckets/{self.bucket}/objects?prefix={prefix}"
        listing = json.loads(self.admin.run(f'{INSPECT} "{url}"'))
        return {entry["key"]: entry["size"] for entry in listing["objects"]}

    def wait_for_objects(self, is_expected: Callable[[Set[str]], bool]) -> None:
        """Wait until the keys of the bucket's objects are as expected."""
        for _ in range(WAIT_S):
            keys = self.list_objects().keys()
            if is_expected(keys):
                return
            self.admin.run("sleep 1")
        raise AssertionError(f"The bucket still has {sorted(keys)}.")

    def check_completion(self) -> None:
        """Check that the test ran the whole section, and that the key's permissions fit."""
        assert self._unused_blocks == set()
        # Some programs only log a refusal, for example of a delete.
        audit = json.loads(self.admin.run(f"dynamo audit --json --limit 1000 --key {self.key}"))
        assert [entry for entry in audit["entries"] if entry["status"] == 403] == []

        other = f"{self.bucket}-other"
        self.admin.run(f"dynamo bucket make {other}")
        self.admin.run(f"{INSPECT} -T apply.yaml $DYNAMO_NODE/v1/buckets/{other}/objects/file")
        requests = [("GET", ""), ("PUT", "/file"), ("GET", "/file"), ("DELETE", "/file")]
        for bucket, statuses in ((self.bucket, [200, 200, 200, 204]), (other, [403] * 4)):
            assert [self._request(method, bucket + path) for method, path in requests] == statuses
        assert self._request("DELETE", f"{self.bucket}?lifecycle=") == 403

    def _request(self, method: str, path: str) -> int:
        """Return the status of an S3 request with the recipe's key."""
        return int(
            self.admin.run(
                f"curl -sS --cacert $DYNAMO_CA -o /dev/null -w '%{{http_code}}' -X {method} "
                f"--aws-sigv4 aws:amz:us-east-1:s3 --user {self.key}:$(cat secret) "
                "-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -H 'Content-Length: 0' "
                f"'https://s3.example.com:9001/{path}'"
            )
        )
