"""Maps object keys to zip paths that cannot escape the extraction directory on any OS.

An unsafe path component is renamed with a hash suffix: `..` becomes `__~5ec1f7e7`. The hash avoids
collisions without tracking earlier names.
"""

import hashlib
import re

NAME_BYTES_MAX = 255
"""The file name limit of common file systems."""

_STEM_BYTES = 200
_FORBIDDEN_CHARS = re.compile(
    r"[\\\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"  # Backslash, control and bidi characters
    r"|(?<=\A[A-Za-z]):"  # Windows drive letter
)
_ONLY_DOTS = re.compile(r"[. ]*")
_DEVICE = re.compile(r"(?i)\A(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³])(?= *([.:]|\Z))")
_EXTENSION = re.compile(r"\.[A-Za-z0-9]{1,10}\Z")
_HASH_SUFFIX = re.compile(r"~[0-9a-f]{8}(\.[A-Za-z0-9]{1,10})?\Z")


def safe_name(name: str, salt: str = "") -> str:
    """Return a safe file name for a key component. A non-empty `salt` forces a distinct name."""
    sanitized_name = (
        "_" * len(name) or "_" if _ONLY_DOTS.fullmatch(name) else _FORBIDDEN_CHARS.sub("_", name)
    )
    sanitized_name = _DEVICE.sub(r"_\1", sanitized_name)
    is_short = len(name.encode()) <= NAME_BYTES_MAX
    if sanitized_name == name and is_short and not salt and not _HASH_SUFFIX.search(name):
        return name
    extension = match[0] if (match := _EXTENSION.search(sanitized_name)) else ""
    stem = sanitized_name.removesuffix(extension).encode()[:_STEM_BYTES].decode(errors="ignore")
    digest = hashlib.sha256(f"{name}\0{salt}".encode()).hexdigest()[:8]
    return f"{stem}~{digest}{extension}"


class ZipPathMapper:
    """Assigns zip paths to keys, which must arrive in sorted order."""

    def __init__(self) -> None:
        self._files: list[str] = []
        """Earlier keys that are prefixes of the last one. A directory must not reuse their
        names."""

    def path_of(self, key: str, *, is_empty: bool, sibling: str = "") -> str:
        """Return a key's zip path. An empty file with a trailing slash becomes a directory.

        `sibling` is the sibling's ID, or "" for the newest.
        """
        self._files = [*(file for file in self._files if key.startswith(file) and file != key), key]
        *folders, name = key.split("/")
        path = ""
        end = -1
        for folder in folders:
            end += len(folder) + 1
            path += safe_name(folder, "folder" if key[:end] in self._files else "") + "/"
        return path if is_empty and not name and not sibling else path + safe_name(name, sibling)
