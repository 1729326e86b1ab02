"""The paths that a configuration makes the service use, and whether its user may use them."""

import os
import socket
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from dynamo.cli.support.session import warn
from dynamo.common.paths import exists
from dynamo.runtime.systemd_service import read_service_variables
lazy from dynamo.config import ConfigError
lazy from dynamo.config.environment import apply_overrides
lazy from dynamo.config.yaml_file import resolve_config
lazy from dynamo.config.yaml_text import parse_yaml, read_text
lazy from dynamo.features.disks.folders import read_disk_list
lazy from dynamo.kernel.storage.directory.store_link import STORE, read_link


class ServicePaths(NamedTuple):
    data_dir: str
    written_folders: tuple[str, ...] = ()
    """The data directory, the disks, the metadata directory, and the folder of the audit log."""

    read_files: tuple[str, ...] = ()
    metadata_dir: str = ""


class ServiceUser(NamedTuple):
    name: str
    user_id: int | None = None
    """None if the user does not exist yet, or is dynamic."""

    group_ids: tuple[int, ...] = ()

    def can_access(self, path: str, mode: int) -> bool:
        """Return True if the permission bits allow `mode`, as in `os.access`. Raise `OSError`."""
        status = os.stat(path)
        shift = (
            6 if status.st_uid == self.user_id else (3 if status.st_gid in self.group_ids else 0)
        )
        return stat.S_IMODE(status.st_mode) >> shift & mode == mode


def find_service_paths(conf: str, default_data_dir: str) -> ServicePaths:
    """Return the paths of a configuration. It need not exist yet, and errors only warn."""
    if not exists(conf, if_unknown=True):
        return ServicePaths(default_data_dir)
    environ = read_service_variables()
    try:
        values = apply_overrides(parse_yaml(read_text(conf))[0], environ)
        config = resolve_config(values, environ, Path(conf).parent, socket.gethostname())
    except ConfigError as error:
        problem = ": ".join(filter(None, (error.key, error.problem)))
        warn(t"The unit ignores the paths in {conf}: {problem:lines}.")
        return ServicePaths(default_data_dir)
    folders = [config.node.data_dir, *config.node.disks]
    # A store that leaves its metadata directory is deleted there.
    with suppress(OSError):
        linked_store = read_link(config.node.data_dir / STORE)
        folders += filter(None, (config.node.metadata_dir, linked_store and linked_store.parent))
    with suppress(OSError):
        if disk_list := read_disk_list(config.node.data_dir):
            folders += [Path(disk.folder) for disk in disk_list.disks if disk.folder]
    folders += [config.log.audit.parent] if config.log.audit else []
    cluster = config.cluster
    files = (
        *(conf, config.tls.cert, config.tls.key, config.bootstrap.key_secret_file),
        *(cluster.tls.ca, cluster.tls.cert, cluster.tls.key),
        *(cluster.secret_file, cluster.admin_token_file, cluster.metrics_token_file),
    )
    return ServicePaths(
        str(config.node.data_dir),
        tuple(dict.fromkeys(map(str, folders))),
        tuple(dict.fromkeys(str(file) for file in files if file)),
        str(config.node.metadata_dir or ""),
    )


def list_access_problems(paths: ServicePaths, user: ServiceUser) -> Iterator[str]:
    """Yield advice for each path that the user cannot use."""
    for path in (*paths.written_folders, *paths.read_files):
        is_written = path in paths.written_folders
        with suppress(OSError):  # The node reports what is missing.
            if private_folder := find_private_ancestor(os.path.realpath(path), user):
                yield f"The service cannot enter {private_folder}. Move {path} elsewhere."
            elif is_written and not user.can_access(path, os.W_OK | os.X_OK):
                yield (
                    f"The service cannot write to {path}. Unless other programs use that folder, "
                    f"run: chown -R {user.name}: {quote(path)}"
                )
            elif not user.can_access(path, os.R_OK):
                yield f"The service cannot read {path}. Run: chown {user.name} {quote(path)}"


def find_private_ancestor(path: str, user: ServiceUser) -> str:
    """Return the outermost ancestor of `path` that the user cannot enter, or ""."""
    ancestors = map(str, reversed(Path(path).parents))
    return next((folder for folder in ancestors if not user.can_access(folder, os.X_OK)), "")
