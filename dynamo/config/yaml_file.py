"""Reads the configuration file. Each error is a `ConfigError` with a text of one line."""

import errno
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from dynamo.common.paths import exists, is_dir
from dynamo.config.container import (
    adopt_volume_name,
    advertise_host_name,
    is_in_container,
    restrict_added_pod,
)
from dynamo.config.default_directory import check_default_directory
from dynamo.config.environment import add_error_location, apply_overrides
from dynamo.config.first_start import other_seeds
from dynamo.config.parsing import build
from dynamo.config.schema import Config, ConfigError, Proxies
from dynamo.config.secret_files import (
    find_keys_with_bom,
    has_bom,
    has_literal_secrets,
    read_secrets,
)
from dynamo.config.seed_inquiry import probe_seeds
from dynamo.config.store_memory import with_store_memory
from dynamo.config.suspicious_values import (
    find_ambiguous_values,
    find_comments,
    find_suspicious_values,
    is_harmful_typo,
)
from dynamo.config.variables import expand_variables
from dynamo.config.verbatim import (
    find_unexpanded_settings,
    format_verbatim_warning,
    needs_legacy_parsing,
)
from dynamo.config.yaml_text import parse_yaml, read_text
from dynamo.kernel.storage.disk.files import suggest_remedy
from dynamo.runtime.systemd_sandbox import explain_protection

NO_FILE = os.devnull
"""The path that stands for a configuration taken entirely from the environment."""

_SHARED_SECTIONS = ("cluster.", "bootstrap.", "events.")
"""The sections whose values a new node may have to take from its running cluster."""


def load(
    path: str | os.PathLike[str], *, host_name: str, environ: Mapping[str, str] = frozendict()
) -> Config:
    """Load the configuration file at `path`, or raise `ConfigError`.

    `environ` provides overrides and `${NAME}` values. `host_name` is the default node name.
    """
    source = os.fspath(path)
    file = Path(path).absolute()
    base = Path.cwd() if source == NO_FILE else file.parent
    try:
        file_values, keys = parse_yaml(read_text(source))
        if not (values := apply_overrides(file_values, environ)):
            raise ConfigError("", "is empty; give at least listen.api and listen.cluster")
        config = read_secrets(resolve_config(values, environ, base, host_name))
        _require_writable_folder(config.node.data_dir)
        comments = list(find_comments(config, values, environ))
        typos = [*comments, *find_suspicious_values(config, values, keys, environ)]
        ambiguities = list(find_ambiguous_values(config, values, environ))
        harmful_typo = next(filter(is_harmful_typo, typos), None)
        is_in_use = bool(typos) and _has_data_or_cluster(config)
        for comment in comments:
            if not (is_in_use if comment.key.startswith(_SHARED_SECTIONS) else _has_data(config)):
                raise comment
        if harmful_typo and not is_in_use:
            raise harmful_typo
    except ConfigError as error:
        raise add_error_location(error, source, environ) from None
    locate = partial(add_error_location, source=source, environ=environ)
    warnings = [_format_typo_warning(locate(typo), is_in_use) for typo in typos]
    warnings += [_format_typo_warning(locate(ambiguity), False) for ambiguity in ambiguities]
    verbatim_warnings = (_verbatim_warning(config, key) for key in config.verbatim)
    config = msgspec.structs.replace(
        config,
        file=None if source == NO_FILE else file,
        proxies=Proxies.read(environ),
        file_with_secrets=file if has_literal_secrets(file_values) else None,
        doubts=(*config.doubts, *warnings, *verbatim_warnings),
    )
    return with_store_memory(config, environ)


def resolve_config(
    values: Mapping[Any, Any], environ: Mapping[str, str], base: Path, host_name: str
) -> Config:
    """Expand the variables in `values`, and build the `Config`."""
    verbatim = find_unexpanded_settings(values, environ, base, host_name)
    values = expand_variables(values, environ, verbatim)
    if is_in_container(environ):
        values = advertise_host_name(values, host_name)
    config = build(values, base=base, host_name=host_name)
    node = values.get("node") or {}
    if is_in_container(environ) and node.get("name") is None:
        config = adopt_volume_name(config, host_name)
    if "join_only" not in (values.get("cluster") or {}):
        config = restrict_added_pod(config, environ)
    if node.get("data_dir") is None:
        config = check_default_directory(config, is_named_by_host=node.get("name") is None)
    folder = config.node.data_dir
    stored_secrets = (f"secrets/{name}" for name in ("cluster", "admin"))
    keys_with_bom = (
        *find_keys_with_bom(config),
        *(name for name in stored_secrets if has_bom(folder / name)),
    )
    verbatim.update(key for key in keys_with_bom if needs_legacy_parsing(folder, key))
    return msgspec.structs.replace(config, verbatim=tuple(sorted(verbatim)))


def _verbatim_warning(config: Config, key: str) -> str:
    is_bom = key.startswith("secrets/") or key in find_keys_with_bom(config)
    return format_verbatim_warning(config.node.data_dir, key, is_bom=is_bom)


def _has_data_or_cluster(config: Config) -> bool:
    """Return True if the node has data, or joins a running cluster. This may probe the seeds."""
    return _has_data(config) or probe_seeds(other_seeds(config), config.cluster.name).is_running


def _has_data(config: Config) -> bool:
    """Return True if the data directory has a store, or the list of the disks with the stores."""
    folder = config.node.data_dir
    return any(exists(folder / name, if_unknown=True) for name in ("store", "disks.json"))


def _format_typo_warning(typo: ConfigError, is_in_use: bool) -> str:
    """Format a suspected typo as a warning.

    A value that is in use gets no suggested fix, which could lock the node out of its cluster.
    """
    if not is_in_use:
        return f"{typo}. The node starts with this value."
    bare_error = ConfigError(typo.key, typo.problem.rpartition("; ")[0], typo.source, typo.line)
    return (
        f"{bare_error}. The node starts with this value. Its data or its cluster may depend on it."
    )


def _require_writable_folder(folder: Path) -> None:
    """Raise `ConfigError` unless the directory is writable or can be created."""
    try:
        os.fsencode(folder)
        ancestor = next(path for path in (folder, *folder.parents) if exists(path))
    except UnicodeEncodeError:
        problem = (
            f"{str(folder)!a} has characters that this locale cannot encode; set LC_ALL=C.UTF-8"
        )
        raise ConfigError("node.data_dir", problem) from None
    except OSError as error:
        raise ConfigError(
            "node.data_dir", f"{folder} cannot be used ({error.strerror}); give another path"
        ) from None
    if not is_dir(ancestor):
        raise ConfigError(
            "node.data_dir",
            (f"{ancestor} is not a directory; give the path of a new or existing directory"),
        )
    if os.statvfs(ancestor).f_flag & os.ST_RDONLY:
        advice = explain_protection(str(folder)) or suggest_remedy(errno.EROFS)
        raise ConfigError("node.data_dir", f"{ancestor} is read-only; {advice}")
    if not os.access(ancestor, os.W_OK | os.X_OK):
        raise ConfigError(
            "node.data_dir",
            f"{ancestor} cannot be written to by this user, whose id is {os.geteuid()}; if its "
            "disk is not mounted, mount it, or else change its owner or give another path",
        )
