"""The work that every S3 client can do, as one job that all clients run."""

from collections.abc import Sequence
from pathlib import Path
from urllib.request import Request, urlopen

import attrs

from tests.clients.s3_server import S3Server

ODD_NAMES = (
    "odd/a b+c.txt",
    "odd/100%25 & more=less;.txt",
    "odd/it's (1) [2] {3} ~!@$^,.txt",
    "odd/Zoë/日本/😀.txt",
    "odd/plain.txt",
)
"""Names that all clients accept. Signatures and listings often get some of them wrong."""

START, STOP = 8 * 1024 * 1024 - 7, 8 * 1024 * 1024 + 1000
"""A range of the large file that crosses the border between two parts and two chunks."""


@attrs.frozen
class Samples:
    """Files to upload."""

    large: Path

    folder: Path
    """A folder with small files that have the names in `ODD_NAMES`. Their content is their name."""


class FileClient:
    """A client that works in one bucket. It returns None for what it does not offer.

    `folder` is empty, and the client may write there.
    """

    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        self.server, self.bucket, self.folder = server, bucket, folder

    def upload(self, path: Path, key: str) -> None:
        """Store a file. Large ones are sent in several parts."""
        raise NotImplementedError

    def download(self, key: str) -> bytes:
        raise NotImplementedError

    def upload_folder(self, folder: Path) -> None:
        """Store all files below a folder under their relative names."""
        for path in sorted(folder.rglob("*.txt")):
            self.upload(path, str(path.relative_to(folder)))

    def download_folder(self, prefix: str, keys: Sequence[str]) -> list[bytes]:
        """Return the content of `keys`, which are all that begin with `prefix`."""
        return [self.download(key) for key in keys]

    def names(self, prefix: str) -> list[str]:
        """Return the keys that begin with `prefix`."""
        raise NotImplementedError

    def delete(self, keys: Sequence[str]) -> None:
        """Delete objects, in one request if the client can do that."""
        raise NotImplementedError

    def read_range(self, key: str, start: int, stop: int) -> bytes | None:
        return None

    def copy(self, source: str, target: str) -> bool | None:
        """Copy an object without a download. Return True if the client can do it."""
        return None

    def link(self, key: str) -> str | None:
        """Return a URL that lets anybody download an object."""
        return None

    def upload_link(self, key: str) -> str | None:
        """Return a URL that lets anybody upload an object."""
        return None


def do_usual_work(client: FileClient, samples: Samples) -> None:
    """Move files in all ways that the client offers, and compare their content."""
    large = samples.large.read_bytes()
    client.upload(samples.large, "large.bin")
    assert client.download("large.bin") == large
    assert client.read_range("large.bin", START, STOP) in (None, large[START:STOP])

    client.upload_folder(samples.folder)
    assert sorted(client.names("odd/")) == sorted(ODD_NAMES)
    found = client.download_folder("odd/", ODD_NAMES)
    assert found == [name.encode() for name in ODD_NAMES]

    name, other, *_, last = ODD_NAMES
    if client.copy("large.bin", "copy 1") and client.copy(name, "copy 2"):
        assert client.download("copy 1") == large
        assert client.download("copy 2") == name.encode()
        client.delete(["copy 1", "copy 2"])

    url = client.link(name)
    assert url is None or fetch(url) == name.encode()
    url = client.upload_link(other)
    if url is not None:
        fetch(url, b"by link")
        assert client.download(other) == b"by link"

    client.delete(ODD_NAMES[:-1])
    assert client.names("") == ["large.bin", last]


def fetch(url: str, body: bytes | None = None) -> bytes:
    """Send a request without any credentials but those in the URL, and return the answer's body.

    With a `body` it is a PUT.
    """
    request = Request(
        url, body, {"Content-Type": ""} if body else {}, method="PUT" if body else None
    )
    with urlopen(request, timeout=60) as answer:
        found: bytes = answer.read()
    return found
