"""Keeps a node from silently starting empty beside its own data.

The default data directory is `data/NAME`, and the default name is the host's. After a change of
either name, or of the directory's, a node without seeds would create a new store beside its old
one.
"""

from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from dynamo.config.first_start import has_store, is_data_dir_unused, other_seeds
from dynamo.config.schema import Config, ConfigError
from dynamo.kernel.storage.disk.label import read_label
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
        f"{node.name} has no store in {node.data_dir}, but there is one in "
        f"{format_names(map(str, stores))}"
    )
    advice = _advise_on_serving(stores)
    if is_named_by_host:
        raise ConfigError(
            "node.name",
            f"is not set, and the host {finding}. {advice}. To create an empty store, set "
            f"node.name to {node.name}",
        )
    warning = f"{finding}. {node.name} starts empty. {advice}."
    return replace(config, doubts=(*config.doubts, warning))


def _advise_on_serving(stores: list[Path]) -> str:
    """Return how to use a store. If its directory was renamed, the node's name does not find it."""
    owners = [_find_owner(store) for store in stores]
    settings = f"node.name to {owners[0] if len(stores) == 1 else 'the name of its node'}"
    options = "the old name in --name"
    if owners != [store.name for store in stores]:
        settings = f"node.data_dir to that directory, {settings}"
        options += ", and with --set node.data_dir=DIRECTORY"
    return (
        f"To serve those files, set {settings}, and cluster.name to what it was. If `dynamo init` "
        f"created that store, delete this configuration instead, and run that command with "
        f"{options}"
    )


def _find_owner(store: Path) -> str:
    label = read_label(store)
    return label.node if label and label.node and label.node.isprintable() else store.name


def _list_neighbor_stores(data_dir: Path) -> list[Path]:
    """Return the stores beside an unused directory. This user cannot own an unreadable one."""
    stores = []
    with suppress(OSError):
        for folder in sorted(data_dir.parent.iterdir()) if is_data_dir_unused(data_dir) else ():
            with suppress(OSError):
                if has_store(folder):
                    stores.append(folder)
    return stores
