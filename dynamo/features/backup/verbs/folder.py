"""The files of a backup (docs/internals/features/backup.md).

No file is ever changed. Each is written under another name, synced, and then renamed. A state is
written last, when all that it names is on the disk.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from dynamo.client.failure import NOT_ALLOWED, NOT_THERE, TRY_LATER, WRONG_USE, Failure
from dynamo.features.backup.rules import cipher
from dynamo.features.backup.rules.saved import StoredPiece
from dynamo.features.backup.rules.states import BackupState, name_state, time_of_state

HEADERS = ("backup.json", "backup.json.copy")
PIECES, STATES, DAMAGED, TEMPORARY = "pieces", "states", "damaged", "tmp"
WRITERS, READERS = "writers.lock", "readers.lock"
UNFINISHED, DROPPED = "unfinished", ".dropped"

FSTAB, MOUNTS = Path("/etc/fstab"), Path("/proc/self/mounts")

_OF_EMPTY = {"lost+found", TEMPORARY, WRITERS, READERS}
"""The names that a folder without a backup may have."""

AskPassphrase = Callable[[bool], str]
"""Returns the passphrase. Its argument is True for a new backup."""


class PieceDamaged(Exception):
    """A file of a backup that is missing, or is not as it was written. The text has its name."""


class BackupFolder:
    """An open backup. Several threads may use it."""

    def __init__(self, path: Path, keys: cipher.BackupCipher) -> None:
        self.path, self._cipher = path, keys
        self.added = 0
        """The bytes of the pieces that were written."""

        self.damaged = set(_list(path / DAMAGED))
        """The names of the pieces that were found damaged."""

    def file_of(self, piece: StoredPiece) -> str:
        """Return the name of a piece's file."""
        return self._cipher.name(piece.digest)

    def _place(self, name: str) -> str:
        return f"{self.path}/{PIECES}/{name[:2]}/{name}"

    def has(self, piece: StoredPiece) -> bool:
        """Return True if a piece is there in its whole length, and is not known to be damaged."""
        name = self.file_of(piece)
        try:
            size = os.stat(self._place(name)).st_size
        except OSError:
            return False
        return size == piece.size + cipher.SEAL_BYTES and name not in self.damaged

    def put(self, data: bytes) -> StoredPiece:
        """Store a piece, unless it is there."""
        piece = StoredPiece(blake3(data).digest(), len(data))
        if not self.has(piece):
            name = self.file_of(piece)
            _write(self.path, Path(self._place(name)), self._cipher.seal(data, name))
            self.added += len(data)
            self._mark(name, is_damaged=False)
        return piece

    def get(self, piece: StoredPiece) -> bytes:
        """Return the content of a piece. Raises `PieceDamaged`."""
        return self.read_piece(self.file_of(piece))

    def read_piece(self, name: str) -> bytes:
        """Return the content of the piece in a file, and remember if it is damaged."""
        data = self._cipher.open(_read(Path(self._place(name))), name)
        if data is not None and self._cipher.name(blake3(data).digest()) != name:
            data = None
        self._mark(name, is_damaged=data is None)
        if data is None:
            raise PieceDamaged(f"{PIECES}/{name[:2]}/{name}")
        return data

    def _mark(self, name: str, *, is_damaged: bool) -> None:
        """Note if the next backup has to write a piece anew. The piece itself stays."""
        if is_damaged == (name in self.damaged):
            return
        mark = self.path / DAMAGED / name
        with suppress(OSError):  # The folder may be mounted for reading only.
            if is_damaged:
                self.damaged.add(name)
                mark.parent.mkdir(exist_ok=True)
                mark.touch()
            else:
                self.damaged.discard(name)
                mark.unlink()

    def list_pieces(self) -> Iterator[tuple[str, int]]:
        """Yield the name and the size of each file of a piece."""
        for first in range(256):
            with suppress(FileNotFoundError), os.scandir(self._place(f"{first:02x}")[:-2]) as found:
                for each in found:
                    if len(each.name) == 64 and each.name.startswith(f"{first:02x}"):
                        with suppress(OSError):
                            yield each.name, each.stat().st_size

    def delete_piece(self, name: str) -> None:
        """Delete a piece that no state needs."""
        os.unlink(self._place(name))
        self._mark(name, is_damaged=False)

    def list_states(self) -> list[int]:
        """Return the times of all states, the oldest first."""
        times = map(time_of_state, _list(self.path / STATES))
        return sorted(time_ms for time_ms in times if time_ms is not None)

    def read_state(self, time_ms: int) -> BackupState:
        """Return a state. Raises `PieceDamaged`."""
        return self._read_state(f"{STATES}/{name_state(time_ms)}")

    def read_unfinished(self) -> BackupState | None:
        """Return how far a run has come that did not end, or None."""
        try:
            return self._read_state(UNFINISHED)
        except PieceDamaged:
            return None

    def _read_state(self, name: str) -> BackupState:
        data = self._cipher.open(_read(self.path / name), "state")
        if data is None:
            raise PieceDamaged(name)
        return msgspec.msgpack.decode(data, type=BackupState)

    def write_state(self, state: BackupState, *, is_finished: bool) -> None:
        """Store the result of a run, or how far it has come."""
        name = f"{STATES}/{name_state(state.time_ms)}" if is_finished else UNFINISHED
        sealed = self._cipher.seal(msgspec.msgpack.encode(state), "state")
        with _writing(self.path):
            # A run that was killed may have left pieces whose names are not on the disk yet.
            for first in _list(self.path / PIECES):
                _sync(self.path / PIECES / first)
            _sync(self.path / PIECES)
            _write(self.path, self.path / name, sealed)
            _sync(self.path / STATES)
            _sync(self.path)
            if is_finished:
                (self.path / UNFINISHED).unlink(missing_ok=True)

    def has_dropped(self) -> bool:
        """Return True if a run has dropped states, and has not deleted all their pieces."""
        return any(name.endswith(DROPPED) for name in _list(self.path / STATES))

    @contextmanager
    def dropping(self, times: list[int]) -> Iterator[None]:
        """Take states out of the backup, while the caller deletes the pieces that they leave."""
        states = self.path / STATES
        with _writing(self.path):
            for name in map(name_state, times):
                (states / name).rename(states / f"{name}{DROPPED}")
            _sync(states)
            yield
            for dropped in states.glob(f"*{DROPPED}"):
                dropped.unlink()

    @contextmanager
    def without_readers(self) -> Iterator[bool]:
        """Yield True and keep checks and restores waiting, or yield False if one is running."""
        with _writing(self.path), open(self.path / READERS, "ab") as lock:
            yield _try_lock(lock.fileno())

    def damaged_headers(self) -> list[str]:
        """Return the names of the copies of the header that are missing or damaged."""
        return [name for name in HEADERS if name not in _read_headers(self.path)]


@contextmanager
def open_to_read(path: Path, ask: AskPassphrase) -> Iterator[BackupFolder]:
    """Yield a backup, from which nothing is deleted meanwhile."""
    if not _has_header(path):
        raise Failure(f"{path} has no backup. Is its disk mounted?", NOT_THERE)
    keys = _unlock(path, ask)
    # A copy of the folder may lack this file, and its disk may take no writes.
    with open(
        path / READERS if (path / READERS).exists() else path / min(_read_headers(path))
    ) as lock:
        with suppress(OSError):
            fcntl.flock(lock, fcntl.LOCK_SH)
        yield BackupFolder(path, keys)


@contextmanager
def open_to_write(path: Path, ask: AskPassphrase) -> Iterator[BackupFolder]:
    """Yield a backup that nobody else writes meanwhile. Begin one in an empty or a new folder."""
    if not _has_header(path):
        _require_new_place(path)
    with _writing(path):
        path.mkdir(mode=0o700, exist_ok=True)
        (path / READERS).touch()
        lock = open(path / WRITERS, "ab")  # noqa: SIM115
    with lock:
        with _writing(path):
            if not _try_lock(lock.fileno()):
                text = (
                    f"Another `dynamo backup make` is writing to {path}. Wait until it has ended."
                )
                raise Failure(text, TRY_LATER)
            keys = _prepare(path, ask)
        yield BackupFolder(path, keys)


def _require_new_place(path: Path) -> None:
    """Raise `Failure` unless a new backup may begin in a folder."""
    whole = path.resolve()
    if not whole.parent.is_dir():
        raise Failure(f"There is no folder {path.parent}. Is its disk mounted?", NOT_THERE)
    for point in _list_mount_points(FSTAB) - _list_mount_points(MOUNTS):
        if whole.is_relative_to(point) and not os.path.ismount(point):
            text = f"The disk for {point} is not mounted. Mount it, so that no other one fills up."
            raise Failure(text, NOT_THERE)
    if others := set(_list(path)) - _OF_EMPTY:
        if PIECES in others:
            raise _without_header(path)
        raise Failure(f"{path} has other files. Give an empty or a new folder.", WRONG_USE)


def _list_mount_points(table: Path) -> set[str]:
    try:
        rows = map(str.split, table.read_text(errors="replace").splitlines())
    except OSError:
        return set()
    points = (row[1] for row in rows if len(row) > 1 and not row[0].startswith("#"))
    return {point.replace("\\040", " ") for point in points if point.startswith("/")}


def _prepare(path: Path, ask: AskPassphrase) -> cipher.BackupCipher:
    """Return the keys of a backup, when it has its folders and both copies of its header."""
    sound = _read_headers(path)
    if _has_header(path):
        keys, header = _unlock(path, ask), _read(path / min(sound, default=""))
    else:
        header, keys = cipher.make_header(ask(True), secrets.token_bytes)
    for name in _list(path / TEMPORARY):
        (path / TEMPORARY / name).unlink()
    (path / TEMPORARY).mkdir(exist_ok=True)
    for name in HEADERS:
        if name not in sound:
            _write(path, path / name, header)
    for name in (PIECES, STATES):
        (path / name).mkdir(exist_ok=True)
    _sync(path)
    return keys


def _has_header(path: Path) -> bool:
    return any((path / name).exists() for name in HEADERS)


def _read_headers(path: Path) -> dict[str, cipher.BackupHeader]:
    """Return the copies of the header that are sound, by name."""
    found, newer = {}, None
    for name in HEADERS:
        try:
            if (header := cipher.read_header(_read(path / name))) is not None:
                found[name] = header
        except cipher.NewerFormat as error:
            newer = error
    if newer is not None and not found:
        raise Failure(
            f"The backup in {path} has format {newer}, and this release reads formats up to "
            f"{cipher.FORMAT}. Install a later release."
        )
    return found


def _unlock(path: Path, ask: AskPassphrase) -> cipher.BackupCipher:
    header = next(iter(_read_headers(path).values()), None)
    if header is None:
        raise _without_header(path)
    keys = cipher.unlock(header, ask(False), secrets.token_bytes)
    if keys is None:
        raise Failure(f"This is not the passphrase of the backup in {path}.", NOT_ALLOWED)
    return keys


def _without_header(path: Path) -> Failure:
    return Failure(
        f"{path / HEADERS[0]} and its copy are missing, damaged or not readable for this user. "
        "Nothing in the backup opens without one of them. The file from any copy of the folder "
        "will do."
    )


def _list(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:
        return []


def _read(file: Path) -> bytes:
    """Return the content of a file, or nothing if it is missing or the disk cannot read it."""
    try:
        return file.read_bytes()
    except PermissionError:
        raise Failure(f"This user may not read {file}.", NOT_ALLOWED, ends_all=True) from None
    except OSError:
        return b""


def _write(root: Path, file: Path, data: bytes) -> None:
    temporary = root / TEMPORARY / secrets.token_hex(8)
    with _writing(root):
        try:
            with open(temporary, "xb") as out:
                out.write(data)
                out.flush()
                os.fsync(out.fileno())
                if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
                    # A later check must read the disk, not the cache.
                    os.posix_fadvise(out.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            file.parent.mkdir(exist_ok=True)
            temporary.replace(file)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise


def _sync(folder: Path) -> None:
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    except OSError as error:
        if error.errno != errno.EINVAL:  # Some network file systems do not sync folders.
            raise
    finally:
        os.close(handle)


def _try_lock(handle: int) -> bool:
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def _writing(root: Path) -> Iterator[None]:
    """Turn an error of the disk into a `Failure` that ends the run."""
    try:
        yield
    except OSError as error:
        text = f"{root} cannot be written: {error.strerror}. Its earlier states are unharmed."
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            text += " Make room on its disk, and run the command again. It goes on where it was."
        raise Failure(text, ends_all=True) from None
