"""Reads the configuration file. Each error is a `ConfigError` with a text of one line."""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from dynamo.config.doubts import find_doubts
from dynamo.config.environment import locate, override
from dynamo.config.parsing import build
from dynamo.config.schema import Config, ConfigError
from dynamo.config.secret_files import has_secrets, read_secrets
from dynamo.config.yaml_text import parse, read_text
from dynamo.core.delivery.proxies import Proxies
from dynamo.storage.disk.files import remedy


def load(
    path: str | os.PathLike[str], *, host_name: str, environ: Mapping[str, str] = {}
) -> Config:
    """Return the configuration in the file at `path`, or raise `ConfigError`.

    The settings in `environ` take the place of those in the file. `host_name` becomes the name of
    the node if neither gives one.
    """
    source, file = os.fspath(path), Path(path).absolute()
    try:
        values, keys = parse(read_text(source))
        config = build(override(values, environ), base=file.parent, host_name=host_name)
        config = read_secrets(config)
        _check_folder(config.node.data_dir)
        doubts = list(find_doubts(config, keys, environ))
        if doubts and not (config.node.data_dir / "store").exists():
            raise doubts[0]
    except ConfigError as error:
        raise locate(error, source, environ) from None
    return msgspec.structs.replace(
        config,
        file=file,
        proxies=Proxies.read(environ),
        file_with_secrets=file if has_secrets(values) else None,
        doubts=tuple(_as_warning(locate(doubt, source, environ)) for doubt in doubts),
    )


def _as_warning(doubt: ConfigError) -> str:
    """Return the warning for a node with data. It leaves out the remedy, which could lock the node
    out of its data or its cluster."""
    told = ConfigError(doubt.key, doubt.problem.rpartition("; ")[0], doubt.source, doubt.line)
    return (
        f"{told}. The node starts with this value. If it has run with it before, its data and its "
        "cluster may depend on it."
    )


def _check_folder(folder: Path) -> None:
    """Raise `ConfigError` if `folder` does not exist and cannot be made, or is not writable."""
    try:
        os.fsencode(folder)
        nearest = next(path for path in (folder, *folder.parents) if path.exists())
    except UnicodeEncodeError:
        problem = f"{str(folder)!a} has letters that this locale lacks; set LC_ALL=C.UTF-8"
        raise ConfigError("node.data_dir", problem) from None
    except OSError as error:
        raise ConfigError(
            "node.data_dir", f"{folder} cannot be used ({error.strerror}); give another path"
        ) from None
    if not nearest.is_dir():
        raise ConfigError(
            "node.data_dir", f"{nearest} is not a folder; give the path of a folder, new or not"
        )
    if os.statvfs(nearest).f_flag & os.ST_RDONLY:
        raise ConfigError("node.data_dir", f"{nearest} is read-only; {remedy(errno.EROFS)}")
    if not os.access(nearest, os.W_OK | os.X_OK):
        raise ConfigError(
            "node.data_dir",
            f"{nearest} cannot be written to by this user; change its owner or give another path",
        )
