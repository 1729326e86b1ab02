"""Compatibility for settings that releases before 0.4.0 read literally.

Those releases did not expand `${NAME}`, and treated a byte order mark as part of a secret. A node's
identity may depend on that, so the first start after the upgrade lists such settings in the file
`verbatim` in the data directory. Unlisted settings, and all those of a new node, are read normally.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import exists, is_file
from dynamo.config.schema import ConfigError
from dynamo.config.validation import is_text_setting
from dynamo.config.variables import expand_variables, find_templates, find_unset_variable

VERBATIM_FILE = "verbatim"
FILE_HEADER = (
    "# These settings keep their pre-0.4.0 meaning. See docs/reference/earlier-releases.md.\n"
)

_IDENTITY = ("node.name", "node.zone", "node.data_dir", "cluster.name", "cluster.secret")
"""The settings whose change would separate a node from its data or its cluster."""


def needs_legacy_parsing(data_dir: Path, key: str) -> bool:
    """Return True if the node in `data_dir` may depend on the pre-0.4.0 parsing of `key`."""
    try:
        return key in (data_dir / VERBATIM_FILE).read_text("utf-8", "replace").split()
    except (OSError, ValueError) as error:
        if is_file(data_dir / VERBATIM_FILE, if_unknown=False):
            problem = f"has a file that cannot be read ({error}); check its owner and its disk"
            raise ConfigError("node.data_dir", problem) from None
        # A directory that cannot be examined is refused later.
        return any(exists(data_dir / part, if_unknown=False) for part in ("store", "chunks"))


def find_unexpanded_settings(
    values: Mapping[Any, Any], environ: Mapping[str, str], base: Path, host_name: str
) -> set[str]:
    """Return the settings whose variables must not be expanded, for pre-0.4.0 compatibility.

    Settings outside `_IDENTITY` are included only if an unset variable would prevent startup.
    """
    candidate_keys = {
        key
        for key, text in find_templates(values)
        if key in _IDENTITY
        or ((is_text_setting(key) or key.endswith(".url")) and find_unset_variable(text, environ))
    }
    if not candidate_keys:
        return candidate_keys
    node = values["node"] if isinstance(values.get("node"), Mapping) else {}
    folder_key = "data_dir" if node.get("data_dir") is not None else "name"

    def find_folder(node_section: Mapping[str, Any]) -> Path:
        return base / str(
            node_section.get("data_dir") or f"data/{node_section.get('name') or host_name}"
        )

    folder = find_folder(node)
    folder_setting = f"node.{folder_key}"
    if folder_setting in candidate_keys and not needs_legacy_parsing(folder, folder_setting):
        candidate_keys.remove(folder_setting)
        folder = find_folder(
            expand_variables({folder_key: node[folder_key]}, environ, prefix="node.")
        )
    return {key for key in candidate_keys if needs_legacy_parsing(folder, key)}


def format_verbatim_warning(data_dir: Path, key: str, *, is_bom: bool) -> str:
    """Return the warning about a listed setting, which has a byte order mark or a variable."""
    effect = "its byte order mark is part of the secret" if is_bom else "${…} is not replaced"
    return (
        f"{key}: {effect}, because this node has run with a release before 0.4.0. If it had this "
        "value then, its data and its cluster may depend on it. If the value is new, delete the "
        f"line {key} from {data_dir / VERBATIM_FILE}, and start the node again."
    )


def record_verbatim(data_dir: Path, keys: Iterable[str]) -> None:
    """Write the `verbatim` file if it is missing. Call this before the store is created."""
    path = data_dir / VERBATIM_FILE
    text = FILE_HEADER + "".join(f"{key}\n" for key in sorted(keys))
    # A node with a full disk must start. It reads the same settings verbatim again.
    with suppress(OSError):
        if not exists(path):
            replace_file(path, text.encode(), mode=None)
