"""Secrets that are in files of their own, so that the configuration can be shown to others.

A file has one secret. If it has several lines, each of them is a secret of a list, as in
`cluster.secret`. The line `null` stands for no secret.
"""

from __future__ import annotations

import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from dynamo.config.schema import Config, ConfigError
from dynamo.config.validation import check, is_secret

FILE_BYTES_MAX = 64 * 1024
NO_SECRET = "null"
_KEYS = ("secret", "admin_token", "metrics_token")


def read_secrets(config: Config) -> Config:
    """Return the configuration with the secrets from its files. Raise `ConfigError` if one cannot
    be used."""
    found: dict[str, Any] = {}
    for key in _KEYS:
        path = getattr(config.cluster, f"{key}_file")
        if path is None:
            continue
        try:
            found[key] = read_secret(path, is_list=key == "secret")
            check(f"cluster.{key}", found[key])
        except OSError as error:
            problem = f"{path} cannot be read ({error.strerror}); give the path of a readable file"
            raise ConfigError(f"cluster.{key}_file", problem) from None
        except ValueError as error:
            raise ConfigError(f"cluster.{key}_file", f"{path} {error}") from None
        except ConfigError as error:
            raise ConfigError(f"cluster.{key}_file", f"{path}: {error.problem}") from None
    return msgspec.structs.replace(config, cluster=msgspec.structs.replace(config.cluster, **found))


def read_secret(path: Path, *, is_list: bool) -> str | tuple[str | None, ...]:
    """Return the secret in a file, or a tuple if there are several.

    Raise `OSError` if the file cannot be read, and `ValueError` if it is no text with secrets.
    """
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX)
    try:
        lines = [line for each in data.decode().splitlines() if (line := each.strip())]
    except UnicodeDecodeError:
        raise ValueError("is not a text; give a file with the secret alone") from None
    if not lines or (len(lines) > 1 and not is_list):
        raise ValueError(f"has {len(lines)} lines with a secret; give a file with one")
    if lines == [NO_SECRET]:
        raise ValueError("says that there is no secret; leave the setting out instead")
    if len(lines) == 1:
        return lines[0]
    return tuple(None if line == NO_SECRET else line for line in lines)


def has_secrets(values: Any) -> bool:
    """Return True if a part of a configuration has a secret itself, and not in another file."""
    return isinstance(values, Mapping) and any(
        (is_secret(str(key)) and value) or has_secrets(value) for key, value in values.items()
    )


def files_open_to_others(config: Config) -> Iterator[Path]:
    """Yield the files with secrets that every user of this machine can read."""
    paths = [getattr(config.cluster, f"{key}_file") for key in _KEYS]
    for path in (*paths, config.tls.key, config.cluster.tls.key, config.file_with_secrets):
        try:
            if path is not None and path.stat().st_mode & stat.S_IROTH:
                yield path
        except OSError:
            continue  # It was there at the start, and is not needed any more.
