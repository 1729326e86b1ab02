"""Keeps a node from silently starting empty beside its own data.

The default data directory is `data/NAME`, and the default name is the host's. After a change of
either name, a node without seeds would create a new store beside its old one.
"""

from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from dynamo.config.first_start import has_store, is_data_dir_unused, other_seeds
from dynamo.config.schema import Config, ConfigError
from dynamo.text.phrases import format_names


def check_default_directory(config: Config, *, is_named_by_host: bool) -> Config:
    """Refuse or warn if a node without seeds would create its store beside another.

    Raise `ConfigError` if the node takes its name from the host. A configured name is deliberate,
    so the returned configuration only has a warning.
    """
    node = config.node
    if other_seeds(config) or config.cluster.join_only:
        return config
    if not (stores := _list_neighbor_stores(node.data_dir)):
        return config
    finding = (
        f"{node.name} has no store in {node.data_dir}, but another node name has one in "
        f"{format_names(map(str, stores))}"
    )
    old_name = stores[0].name if len(stores) == 1 else "the name of that directory"
    advice = (
        f"To serve those files, set node.name to {old_name}, and cluster.name to what it was. If "
        "`dynamo init` created that store, delete this configuration instead, and run that command "
        "with the old name in --name"
    )
    if is_named_by_host:
        raise ConfigError(
            "node.name",
            f"is not set, and the host {finding}. {advice}. To create an empty store, set "
            f"node.name to {node.name}",
        )
    warning = f"{finding}. {node.name} starts empty. {advice}."
    return replace(config, doubts=(*config.doubts, warning))


def _list_neighbor_stores(data_dir: Path) -> list[Path]:
    """Return the stores beside an unused directory. This user cannot own an unreadable one."""
    stores = []
    with suppress(OSError):
        for folder in sorted(data_dir.parent.iterdir()) if is_data_dir_unused(data_dir) else ():
            with suppress(OSError):
                if has_store(folder):
                    stores.append(folder)
    return stores
