"""The clients that are commands."""

import json
import re
from collections.abc import Sequence
from pathlib import Path

from tests.clients.s3_server import S3Server, run, run_bytes
from tests.clients.usual_work import FileClient


def save_settings(server: S3Server, client: str) -> None:
    """Write the settings of a client into the file that their first line names."""
    text = server.settings(client)
    found = re.search(r"~/([\w./]*\w)", text)
    assert found is not None, text
    path = Path.home() / found[1]
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


class Aws(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        save_settings(server, "aws")

    def url(self, key: str) -> str:
        return f"s3://{self.bucket}/{key}"

    def run(self, *words: str | Path) -> str:
        return run("aws", "--profile", "dynamo", *words)

    def call(self, operation: str, *words: str | Path) -> str:
        return self.run("s3api", operation, "--bucket", self.bucket, *words)

    def upload(self, path: Path, key: str) -> None:
        self.run("s3", "cp", path, self.url(key))

    def download(self, key: str) -> bytes:
        self.run("s3", "cp", self.url(key), self.folder / "got")
        return (self.folder / "got").read_bytes()

    def upload_folder(self, folder: Path) -> None:
        self.run("s3", "cp", "--recursive", "--exclude=*.bin", folder, self.url(""))

    def download_folder(self, prefix: str, keys: Sequence[str]) -> list[bytes]:
        self.run("s3", "cp", "--recursive", self.url(prefix), self.folder / prefix)
        return [(self.folder / key).read_bytes() for key in keys]

    def names(self, prefix: str) -> list[str]:
        words = "--prefix", prefix, "--page-size", "2", "--query", "Contents[].Key"
        return json.loads(self.call("list-objects-v2", *words))

    def delete(self, keys: Sequence[str]) -> None:
        asked = {"Objects": [{"Key": key} for key in keys]}
        assert "Errors" not in self.call("delete-objects", "--delete", json.dumps(asked))

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        span = f"bytes={start}-{stop - 1}"
        self.call("get-object", "--key", key, "--range", span, self.folder / "range")
        return (self.folder / "range").read_bytes()

    def copy(self, source: str, target: str) -> bool:
        self.run("s3", "cp", self.url(source), self.url(target))
        return True

    def link(self, key: str) -> str:
        return self.run("s3", "presign", self.url(key)).strip()


class Rclone(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        save_settings(server, "rclone")

    def path(self, key: str) -> str:
        return f"dynamo:{self.bucket}/{key}"

    def run(self, *words: str | Path) -> str:
        # Without these two options, rclone sends files of up to 200 MiB in one piece.
        return run("rclone", *words, "--s3-upload-cutoff=8M", "--s3-copy-cutoff=8M")

    def upload(self, path: Path, key: str) -> None:
        self.run("copyto", path, self.path(key))

    def download(self, key: str) -> bytes:
        return run_bytes("rclone", "cat", self.path(key))

    def upload_folder(self, folder: Path) -> None:
        self.run("copy", "--include=*.txt", folder, self.path(""))

    def download_folder(self, prefix: str, keys: Sequence[str]) -> list[bytes]:
        self.run("copy", self.path(prefix), self.folder / prefix)
        return [(self.folder / key).read_bytes() for key in keys]

    def names(self, prefix: str) -> list[str]:
        found = self.run("lsf", "--recursive", "--files-only", self.path(prefix))
        return sorted(prefix + line for line in found.splitlines())

    def delete(self, keys: Sequence[str]) -> None:
        names = self.folder / "names"
        names.write_text("".join(f"{key}\n" for key in keys))
        self.run("delete", "--files-from-raw", names, self.path(""))

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        span = f"--offset={start}", f"--count={stop - start}"
        return run_bytes("rclone", "cat", *span, self.path(key))

    def copy(self, source: str, target: str) -> bool:
        self.run("copyto", self.path(source), self.path(target))
        return True

    def link(self, key: str) -> str:
        return self.run("link", self.path(key)).strip()


class S3Cmd(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        save_settings(server, "s3cmd")

    def url(self, key: str) -> str:
        return f"s3://{self.bucket}/{key}"

    def upload(self, path: Path, key: str) -> None:
        run("s3cmd", "put", path, self.url(key))

    def download(self, key: str) -> bytes:
        run("s3cmd", "get", "--force", self.url(key), self.folder / "got")
        return (self.folder / "got").read_bytes()

    def upload_folder(self, folder: Path) -> None:
        run("s3cmd", "put", "--recursive", "--exclude=*.bin", f"{folder}/", self.url(""))

    def download_folder(self, prefix: str, keys: Sequence[str]) -> list[bytes]:
        (self.folder / prefix).mkdir()
        run("s3cmd", "get", "--recursive", self.url(prefix), f"{self.folder}/{prefix}")
        return [(self.folder / key).read_bytes() for key in keys]

    def names(self, prefix: str) -> list[str]:
        found = run("s3cmd", "ls", "--recursive", self.url(prefix))
        return [line.partition(self.url(""))[2] for line in found.splitlines()]

    def delete(self, keys: Sequence[str]) -> None:
        run("s3cmd", "del", *(self.url(key) for key in keys))

    def copy(self, source: str, target: str) -> bool:
        run("s3cmd", "cp", self.url(source), self.url(target))
        return True

    def link(self, key: str) -> str:
        return run("s3cmd", "signurl", self.url(key), "+300").strip()
