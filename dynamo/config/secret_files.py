"""Reads the `*_file` settings, which keep secrets out of the configuration file.

A file has one secret per line; only `cluster.secret` allows several. `null` means no secret.
"""

import codecs
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec

from dynamo.common.paths import is_file
from dynamo.config.schema import Config, ConfigError
from dynamo.config.validation import check_setting, is_secret
from dynamo.config.variables import VARIABLE, Template
from dynamo.text.decoding import decode_text

FILE_BYTES_MAX = 64 * 1024
NO_SECRET = "null"
_KEYS = ("cluster.secret", "cluster.admin_token", "cluster.metrics_token", "bootstrap.key_secret")


def read_secrets(config: Config) -> Config:
    """Load the `*_file` secrets into the configuration, or raise `ConfigError`."""
    for key in _KEYS:
        path = _secret_path(config, key)
        if path is None:
            continue
        try:
            keeps_bom = f"{key}_file" in config.verbatim
            secret = read_secret(path, is_list=key == "cluster.secret", keeps_bom=keeps_bom)
            check_setting(key, secret)
        except OSError as error:
            problem = f"{path} cannot be read ({error.strerror}); give the path of a readable file"
            raise ConfigError(f"{key}_file", problem) from None
        except ValueError as error:
            raise ConfigError(f"{key}_file", f"{path} {error}") from None
        except ConfigError as error:
            raise ConfigError(f"{key}_file", f"{path}: {error.problem}") from None
        name, _, field = key.partition(".")
        section = msgspec.structs.replace(getattr(config, name), **{field: secret})
        config = msgspec.structs.replace(config, **{name: section})
    return config


def _secret_path(config: Config, key: str) -> Path | None:
    path: Path | None = attrgetter(f"{key}_file")(config)
    return path


def find_keys_with_bom(config: Config) -> Iterator[str]:
    """Yield the `cluster.*_file` keys whose files start with a byte order mark."""
    for key in _KEYS:
        if key.startswith("cluster.") and has_bom(_secret_path(config, key)):
            yield f"{key}_file"


def has_bom(path: Path | None) -> bool:
    """Return True if a file begins with the byte order mark of UTF-8."""
    # A pipe can only be read once.
    with suppress(OSError):
        if path is not None and is_file(path):
            with path.open("rb") as file:
                return file.read(3) == codecs.BOM_UTF8
    return False


def read_secret(
    path: Path, *, is_list: bool, keeps_bom: bool = False
) -> str | tuple[str | None, ...]:
    """Return the secret in a file, or a tuple if there are several.

    With `keeps_bom`, a byte order mark is part of the secret (`dynamo.config.verbatim`). Raise
    `OSError` if the file cannot be read, and `ValueError` if its content is invalid.
    """
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX)
    try:
        # A secret may contain NUL bytes, so valid UTF-8 is never taken for UTF-16.
        is_raw = keeps_bom or (b"\0" in data and _is_utf8(data))
        text = data.decode() if is_raw else decode_text(data)
    except ValueError:
        raise ValueError("is not text; give a UTF-8 file that contains only the secret") from None
    lines = [line for raw_line in text.splitlines() if (line := raw_line.strip())]
    if not lines or (len(lines) > 1 and not is_list):
        raise ValueError(f"has {len(lines)} lines with a secret; give a file with one")
    if lines == [NO_SECRET]:
        raise ValueError("contains only null; omit the setting instead")
    if len(lines) == 1:
        return lines[0]
    return tuple(None if line == NO_SECRET else line for line in lines)


def _is_utf8(data: bytes) -> bool:
    return data.decode(errors="ignore").encode() == data


def has_literal_secrets(values: Any) -> bool:
    """Return True if a configuration mapping contains a literal secret."""
    return isinstance(values, Mapping) and any(
        (is_secret(str(key)) and _is_literal(value)) or has_literal_secrets(value)
        for key, value in values.items()
    )


def _is_literal(secret: object) -> bool:
    if isinstance(secret, list):
        return any(map(_is_literal, secret))
    return bool(VARIABLE.sub(r"\2", secret) if isinstance(secret, Template) else secret)


def world_readable_secrets(config: Config) -> Iterator[Path]:
    """Yield the world-readable files that contain secrets."""
    paths = [_secret_path(config, key) for key in _KEYS]
    for path in (*paths, config.tls.key, config.cluster.tls.key, config.file_with_secrets):
        with suppress(OSError):  # The file was only needed at startup.
            if path is not None and path.stat().st_mode & stat.S_IROTH:
                yield path
