"""The files of a backup (docs/internals/features/backup.md).

Files are written atomically. A snapshot is written last, when all its blobs are on the disk.
"""

import errno
import fcntl
import os
import re
import secrets
import shlex
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from dynamo.cli.backup.rules import cipher
from dynamo.cli.backup.rules.snapshots import BackupState, snapshot_file_name, snapshot_time
from dynamo.client.failure import EXIT_DENIED, EXIT_NOT_FOUND, EXIT_TEMPFAIL, EXIT_USAGE, Failure
from dynamo.common.atomic_file import is_leftover_temp_file, replace_file, sync_directory
from dynamo.common.paths import exists, is_dir, list_matching
from dynamo.features.record_transfer.rules.records import StoredPiece

HEADERS = ("backup.json", "backup.json.copy")
PIECES = "pieces"
STATES = "states"
DAMAGED = "damaged"
TEMPORARY = "tmp"
WRITERS = "writers.lock"
READERS = "readers.lock"
UNFINISHED = "unfinished"
DIRTY = "dirty"
EXPECTED = "expected"
"""A directory with an empty file for each snapshot that has not been pruned."""

DROPPED = ".dropped"
"""The suffix of a snapshot that an interrupted prune has renamed, but not removed."""

DISK_FULL = "backup_disk_full"
"""The code of the `Failure` for a full disk or an exceeded quota."""

FSTAB = Path("/etc/fstab")
MOUNTS = Path("/proc/self/mounts")

_IGNORED_ENTRIES = {
    "lost+found",
    "@eaDir",
    "#recycle",
    "#snapshot",
    ".DS_Store",
    TEMPORARY,
    WRITERS,
    READERS,
}
"""Directory entries that are ignored when checking that a new backup directory is empty."""

NOT_UTF8_MESSAGE = (
    "The passphrase is not valid UTF-8. If your locale has another encoding, such as Latin-1, run "
    "the command with PYTHONUTF8=0."
)

PassphraseReader = Callable[[bool], str]
"""Returns the passphrase. Its argument is True for a new backup."""


class BackupFileDamaged(Exception):
    """A backup file is missing or corrupt. The message is its path."""


class BackupRepository:
    """An open backup repository. It is thread-safe."""

    def __init__(self, path: Path, backup_cipher: cipher.BackupCipher) -> None:
        self.path = path
        self._cipher = backup_cipher
        self.added_bytes = 0
        """Bytes of new blobs written."""

        self.damaged_blobs = set(_list_directory(path / DAMAGED))
        """The names of the blobs that were found damaged."""

    def blob_name(self, piece: StoredPiece) -> str:
        return self._cipher.name(piece.digest)

    def _blob_path(self, name: str) -> str:
        return f"{self.path}/{PIECES}/{name[:2]}/{name}"

    def has_blob(self, piece: StoredPiece) -> bool:
        """Return True if a blob exists, has the right size, and is not marked as damaged."""
        name = self.blob_name(piece)
        try:
            size = os.stat(self._blob_path(name)).st_size
        except OSError:
            return False
        return size == piece.size + cipher.SEAL_BYTES and name not in self.damaged_blobs

    def put_blob(self, data: bytes) -> StoredPiece:
        """Store a blob, unless it already exists."""
        piece = StoredPiece(blake3(data).digest(), len(data))
        if not self.has_blob(piece):
            name = self.blob_name(piece)
            _write_file(self.path, Path(self._blob_path(name)), self._cipher.seal(data, name))
            self.added_bytes += len(data)
            self._mark_damage(name, is_damaged=False)
        return piece

    def get_blob(self, piece: StoredPiece) -> bytes:
        """Return the content of a blob. Raises `BackupFileDamaged`."""
        return self.read_blob(self.blob_name(piece))

    def read_blob(self, name: str) -> bytes:
        """Read and verify a blob by file name, and update its damage marker."""
        data = self._cipher.open(_read_file(Path(self._blob_path(name))), name)
        if data is not None and self._cipher.name(blake3(data).digest()) != name:
            data = None
        self._mark_damage(name, is_damaged=data is None)
        if data is None:
            raise BackupFileDamaged(f"{PIECES}/{name[:2]}/{name}")
        return data

    def _mark_damage(self, name: str, *, is_damaged: bool) -> None:
        """Set or clear the marker that makes the next backup rewrite a blob."""
        if is_damaged == (name in self.damaged_blobs):
            return
        marker = self.path / DAMAGED / name
        with suppress(OSError):  # The backup may be mounted read-only.
            if is_damaged:
                self.damaged_blobs.add(name)
                marker.parent.mkdir(exist_ok=True)
                marker.touch()
            else:
                self.damaged_blobs.discard(name)
                marker.unlink()

    def list_blobs(self) -> Iterator[tuple[str, int]]:
        """Yield the file name and size of every blob."""
        for prefix in range(256):
            for name in _list_directory(self.path / PIECES / f"{prefix:02x}"):
                if re.fullmatch("[0-9a-f]{64}", name) and name.startswith(f"{prefix:02x}"):
                    try:
                        size = os.stat(self._blob_path(name)).st_size
                    except OSError:
                        size = 0  # A check must still try to read it.
                    yield name, size

    def delete_blob(self, name: str) -> None:
        """Delete a blob that no snapshot references."""
        os.unlink(self._blob_path(name))
        self._mark_damage(name, is_damaged=False)

    def list_snapshots(self) -> list[int]:
        """Return the times of all snapshots, the oldest first."""
        return _list_snapshot_times(self.path / STATES)

    def list_missing_snapshots(self, times: Iterable[int] | None = None) -> list[int]:
        """Return the times of the snapshots that have disappeared without being pruned."""
        # List the markers first, because a concurrent backup writes its marker last.
        expected = set(_list_snapshot_times(self.path / EXPECTED))
        return sorted(expected.difference(self.list_snapshots() if times is None else times))

    def _write_expected_markers(self) -> None:
        markers_dir = self.path / EXPECTED
        markers_dir.mkdir(exist_ok=True)
        for time_ms in set(self.list_snapshots()).difference(_list_snapshot_times(markers_dir)):
            (markers_dir / snapshot_file_name(time_ms)).touch()

    def read_snapshot(self, time_ms: int) -> BackupState:
        """Return a snapshot. Raises `BackupFileDamaged`."""
        name = f"{STATES}/{snapshot_file_name(time_ms)}"
        snapshot = self._read_snapshot(name)
        # Encryption authenticates the content only, so the name has to be checked against it.
        if snapshot.time_ms != time_ms or snapshot.is_checkpoint:
            raise BackupFileDamaged(name)
        return snapshot

    def read_newest(self) -> BackupState | None:
        """Return the newest readable snapshot, or None."""
        return next(self.read_newest_first(), None)

    def read_newest_first(self) -> Iterator[BackupState]:
        """Yield the readable snapshots."""
        for time_ms in reversed(self.list_snapshots()):
            with suppress(BackupFileDamaged):
                yield self.read_snapshot(time_ms)

    def read_checkpoint(self) -> BackupState | None:
        """Return the checkpoint of an unfinished run, or None."""
        try:
            return self._read_snapshot(UNFINISHED)
        except BackupFileDamaged:
            return None

    def _read_snapshot(self, name: str) -> BackupState:
        data = self._cipher.open(_read_file(self.path / name), "state")
        if data is None:
            raise BackupFileDamaged(name)
        return msgspec.msgpack.decode(data, type=BackupState)

    def write_snapshot(self, snapshot: BackupState, *, is_finished: bool) -> None:
        """Durably write a finished snapshot or a checkpoint."""
        name = f"{STATES}/{snapshot_file_name(snapshot.time_ms)}" if is_finished else UNFINISHED
        snapshot = msgspec.structs.replace(snapshot, is_checkpoint=not is_finished)
        ciphertext = self._cipher.seal(msgspec.msgpack.encode(snapshot), "state")
        with _convert_write_errors(self.path):
            # A killed run may have left blobs whose directory entries are not yet synced.
            for prefix in _list_directory(self.path / PIECES):
                if re.fullmatch("[0-9a-f]{2}", prefix):
                    _sync(self.path / PIECES / prefix)
            _sync(self.path / PIECES)
            _write_file(self.path, self.path / name, ciphertext)
            _sync(self.path / STATES)
            _sync(self.path)
            self._write_expected_markers()
            if is_finished:
                (self.path / UNFINISHED).unlink(missing_ok=True)

    def is_dirty(self) -> bool:
        """Return True if an interrupted run may have left unreferenced blobs."""
        has_dropped = any(name.endswith(DROPPED) for name in _list_directory(self.path / STATES))
        return has_dropped or not {DIRTY, UNFINISHED}.isdisjoint(_list_directory(self.path))

    def mark_dirty(self) -> None:
        """Make the next run collect garbage, unless `mark_clean` follows."""
        with _convert_write_errors(self.path):
            (self.path / DIRTY).touch()
            self._write_expected_markers()

    def mark_clean(self) -> None:
        """Record that there is no garbage to collect."""
        with _convert_write_errors(self.path):
            for file in (*list_matching(self.path / STATES, f"*{DROPPED}"), self.path / DIRTY):
                file.unlink(missing_ok=True)

    def delete_snapshots(self, times: Iterable[int]) -> None:
        """Durably delete snapshots and the checkpoint, which must precede deleting their blobs."""
        with suppress(Failure):  # Pruning has to work on a full disk.
            self.mark_dirty()
        with _convert_write_errors(self.path):
            (self.path / UNFINISHED).unlink(missing_ok=True)
            for time_ms in times:
                for directory in (EXPECTED, STATES):
                    (self.path / directory / snapshot_file_name(time_ms)).unlink(missing_ok=True)
            _sync(self.path / STATES)
            _sync(self.path)

    @contextmanager
    def try_lock_out_readers(self) -> Iterator[bool]:
        """Try to lock out checks and restores. Yield False if one is already running."""
        with _convert_write_errors(self.path), open(self.path / READERS, "ab") as lock:
            yield _try_lock(lock.fileno())

    def upgrade_format_version(self, version: int) -> None:
        """Durably lock out the commands that do not read this format."""
        for name, header in _read_headers(self.path).items():
            if header.format < version:
                new_header = msgspec.structs.replace(header, format=version)
                _write_file(self.path, self.path / name, cipher.encode_header(new_header))
                with _convert_write_errors(self.path):
                    _sync(self.path)

    def damaged_headers(self) -> list[str]:
        """Return the names of the copies of the header that are missing or damaged."""
        return [name for name in HEADERS if name not in _read_headers(self.path)]


@contextmanager
def open_to_read(path: Path, read_passphrase: PassphraseReader) -> Iterator[BackupRepository]:
    """Open a backup with a shared lock that blocks pruning."""
    backup_cipher = _unlock(path, read_passphrase)
    # A copy of the backup may lack the lock file and be read-only.
    with open(
        path / READERS if exists(path / READERS) else path / min(_read_headers(path))
    ) as lock:
        with suppress(OSError):
            fcntl.flock(lock, fcntl.LOCK_SH)
        yield BackupRepository(path, backup_cipher)


@contextmanager
def open_to_write(path: Path, read_passphrase: PassphraseReader) -> Iterator[BackupRepository]:
    """Open a backup as its only writer, initializing it if the directory is new or empty."""
    if not _has_header(path):
        _require_new_directory(path)
    with _as_only_writer(path):
        with _convert_write_errors(path):
            backup_cipher = _unlock_or_create(path, read_passphrase)
        yield BackupRepository(path, backup_cipher)


@contextmanager
def open_to_prune(path: Path, read_passphrase: PassphraseReader) -> Iterator[BackupRepository]:
    """Open an existing backup as its only writer, without needing free space."""
    backup_cipher = _unlock(path, read_passphrase)
    with _as_only_writer(path):
        yield BackupRepository(path, backup_cipher)


@contextmanager
def _as_only_writer(path: Path) -> Iterator[None]:
    """Hold the writers' lock, and delete the temporary files of killed runs."""
    with _convert_write_errors(path):
        path.mkdir(mode=0o700, exist_ok=True)
        (path / READERS).touch()
        lock = open(path / WRITERS, "ab")  # noqa: SIM115
    with lock:
        with _convert_write_errors(path):
            if not _try_lock(lock.fileno()):
                message = (
                    f"Another `dynamo backup make` or `prune` is using {path}. Try again later."
                )
                raise Failure(message, EXIT_TEMPFAIL)
            for name in _list_directory(path / TEMPORARY):
                # Both naming schemes.
                if re.fullmatch("[0-9a-f]{16}", name) or is_leftover_temp_file(name):
                    (path / TEMPORARY / name).unlink()
        yield


def _require_new_directory(path: Path) -> None:
    """Raise `Failure` unless the directory is suitable for a new backup."""
    absolute_path = path.resolve()
    if not is_dir(absolute_path.parent):
        raise Failure(
            t"The directory {path.parent} does not exist. Is its disk mounted?", EXIT_NOT_FOUND
        )
    for mount_point in _list_mount_points(FSTAB) - _list_mount_points(MOUNTS):
        if absolute_path.is_relative_to(mount_point) and not os.path.ismount(mount_point):
            message = (
                f"The disk for {mount_point} is not mounted. Mount it, or the backup would "
                "fill another disk."
            )
            raise Failure(message, EXIT_NOT_FOUND)
    if foreign_files := set(_list_directory(path)) - _IGNORED_ENTRIES:
        if PIECES in foreign_files:
            raise _missing_header_error(path)
        raise Failure(
            t"{path} has other files, such as {min(foreign_files)!r}. "
            t"Use an empty or a new directory.",
            EXIT_USAGE,
        )


def _list_mount_points(table: Path) -> set[str]:
    try:
        rows = map(str.split, table.read_text(errors="replace").splitlines())
    except OSError:
        return set()
    points = (row[1] for row in rows if len(row) > 1 and not row[0].startswith("#"))
    return {point.replace("\\040", " ") for point in points if point.startswith("/")}


def _unlock_or_create(path: Path, read_passphrase: PassphraseReader) -> cipher.BackupCipher:
    """Unlock or initialize a backup, creating any missing directories and header copies."""
    intact_headers = _read_headers(path)
    if _has_header(path):
        backup_cipher = _unlock(path, read_passphrase)
        header = _read_file(path / min(intact_headers, default=""))
    else:
        header, backup_cipher = cipher.make_header(read_passphrase(True), secrets.token_bytes)
    (path / TEMPORARY).mkdir(exist_ok=True)
    for name in HEADERS:
        if name not in intact_headers:
            _write_file(path, path / name, header)
    for name in (PIECES, STATES):
        (path / name).mkdir(exist_ok=True)
    _sync(path)
    return backup_cipher


def _has_header(path: Path) -> bool:
    return any(exists(path / name) for name in HEADERS)


def _read_headers(path: Path) -> dict[str, cipher.BackupHeader]:
    """Return the intact copies of the header, by file name."""
    headers = {}
    newer_format = None
    for name in HEADERS:
        try:
            if (header := cipher.read_header(_read_file(path / name))) is not None:
                headers[name] = header
        except cipher.NewerFormat as error:
            newer_format = error
    if newer_format is not None and not headers:
        raise Failure(
            t"The backup in {path} has format {newer_format}, and this release reads formats up to "
            t"{cipher.FORMAT}. Install a later release."
        )
    return headers


def _unlock(path: Path, read_passphrase: PassphraseReader) -> cipher.BackupCipher:
    if not _has_header(path):
        raise Failure(t"{path} has no backup. Is its disk mounted?", EXIT_NOT_FOUND)
    header = next(iter(_read_headers(path).values()), None)
    if header is None:
        raise _missing_header_error(path)
    passphrase = read_passphrase(False)
    backup_cipher = cipher.unlock(header, passphrase, secrets.token_bytes)
    if backup_cipher is None:
        message = f"This is not the passphrase of the backup in {path}."
        if any("\udc80" <= char <= "\udcff" for char in passphrase):
            message += f" {NOT_UTF8_MESSAGE}"
        raise Failure(message, EXIT_DENIED)
    return backup_cipher


def _missing_header_error(path: Path) -> Failure:
    return Failure(
        t"{path / HEADERS[0]} and its copy are missing, damaged or not readable by this user. The "
        t"backup cannot be decrypted without one of them. Recover the file from any copy of the "
        t"backup."
    )


def _list_directory(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:
        return []
    except OSError as error:
        raise Failure(t"{folder} cannot be read: {error.strerror}.", ends_all=True) from None


def _list_snapshot_times(folder: Path) -> list[int]:
    return sorted(
        time_ms for time_ms in map(snapshot_time, _list_directory(folder)) if time_ms is not None
    )


def _read_file(file: Path) -> bytes:
    """Return a file's content, or b"" if it is missing or has an I/O error."""
    try:
        return file.read_bytes()
    except PermissionError:
        raise Failure(t"This user may not read {file}.", EXIT_DENIED, ends_all=True) from None
    except OSError:
        return b""


def _write_file(root: Path, file: Path, data: bytes) -> None:
    with _convert_write_errors(root):
        file.parent.mkdir(exist_ok=True)
        replace_file(file, data, mode=None, temporary_dir=root / TEMPORARY, sync_parent=False)


def _sync(folder: Path) -> None:
    sync_directory(folder, if_supported=True)


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def _convert_write_errors(root: Path) -> Iterator[None]:
    """Convert an `OSError` to a `Failure` that aborts the run."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            message = f"{error.filename or root} cannot be written: {error.strerror}."
            raise Failure(
                t"{message:lines} The remaining snapshots are intact.", ends_all=True
            ) from None
        raise Failure(
            t"{root} cannot be written: {error.strerror}. Earlier snapshots are intact. Free some "
            t"space, and run the command again. To delete old snapshots, use "
            t"`dynamo backup prune {shlex.quote(str(root))}`, if necessary with a shorter --keep.",
            code=DISK_FULL,
            ends_all=True,
        ) from None
