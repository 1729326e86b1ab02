"""An archive: the folders that a release has written, and a manifest of what they contain."""

import errno
import os
import tarfile
from pathlib import Path

import lmdb
import msgspec

from tests.live.archives.responses import Exchange

MANIFEST = "manifest.json"
ATTRIBUTE_PREFIX = "DYNAMO.xattr."


class Manifest(msgspec.Struct):
    commit: str
    stopped_at: float = 0.0
    """The time at which the last node had stopped."""
    credentials: dict[str, str] = {}
    """The bearer token of each user."""
    tokens: dict[str, str] = {}
    """What clients have kept for later requests, such as a causal context."""
    stored: list[Exchange] = []
    """The release's last responses."""
    files: dict[str, int | None] = {}
    """In the archive of a state, the size of each file by its path, or None if it was deleted."""
    backed_up: list[Exchange] = []
    """Its responses about the contents of the backup."""


def archive_of(name: str) -> Path:
    """`name` is that of a release, as in "0.7.0", or of a state, as in "0.7.0-eviction"."""
    return Path(__file__).with_name("files") / f"{name}.tar.xz"


def pack(name: str, folder: Path, manifest: Manifest) -> None:
    """Archive the subfolders of `folder`, with the extended attributes that hold checksums."""

    def describe(member: tarfile.TarInfo) -> tarfile.TarInfo:
        path = folder / member.name
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        for key in os.listxattr(path):
            if key.startswith("user."):
                member.pax_headers[ATTRIBUTE_PREFIX + key] = os.getxattr(path, key).hex()
        return member

    (folder / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(manifest)))
    with tarfile.open(archive_of(name), "w:xz", preset=9) as archive:
        for path in (folder / MANIFEST, *sorted(filter(Path.is_dir, folder.iterdir()))):
            archive.add(path, path.name, filter=describe)


def unpack(name: str, folder: Path) -> Manifest:
    with tarfile.open(archive_of(name)) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(folder)
        for member in archive:
            for key, value in member.pax_headers.items():
                if key.startswith(ATTRIBUTE_PREFIX):
                    _set_attribute(folder / member.name, key.removeprefix(ATTRIBUTE_PREFIX), value)
    return read_manifest(name)


def _set_attribute(path: Path, name: str, hex_value: str) -> None:
    try:
        os.setxattr(path, name, bytes.fromhex(hex_value))
    except OSError as error:
        if error.errno != errno.ENOTSUP:  # A node also runs on file systems without attributes.
            raise


def read_manifest(name: str) -> Manifest:
    with tarfile.open(archive_of(name)) as archive:
        return msgspec.json.decode(archive.extractfile(archive.next()).read(), type=Manifest)


def list_empty_tables(folder: Path) -> set[str]:
    """Return the tables that have no row in any of the stores in `folder`."""
    tables, filled = set(), set()
    for path in folder.rglob("data.mdb"):
        store = lmdb.open(str(path.parent), readonly=True, lock=False, max_dbs=100)
        with store, store.begin() as txn:
            for name in list(txn.cursor().iternext(values=False)):
                tables.add(name.decode())
                if txn.stat(store.open_db(name, txn, create=False))["entries"]:
                    filled.add(name.decode())
    assert filled, f"{folder} has no store."
    return tables - filled
