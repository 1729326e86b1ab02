"""The defaults of a node in the container image.

They are applied while the configuration is read, so the node and each command in its container
agree on them.

Unless it is given one, a container has a new host name each time it is created. A node without
peers therefore keeps the name in its volume. A member of a cluster does not, because its volume may
be a clone, whose original still runs.

A pod that the Helm chart has added to an existing store gets `cluster.join_only`.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from dynamo.config.environment import SOURCE
from dynamo.config.first_start import other_seeds
from dynamo.config.schema import Config, ConfigError
from dynamo.config.secret_folder import SecretFolder
from dynamo.errors import Corrupt
from dynamo.kernel.hosts import host_of
from dynamo.kernel.settings import Address
from dynamo.kernel.storage.disk.label import read_label, read_members
from dynamo.kernel.storage.row_codec import MEMBER_LIST

MARKER_VARIABLE = "_DYNAMO_CONTAINER"

INITIAL_NODES_VARIABLE = "_DYNAMO_INITIAL_NODES"
"""The chart's number of pods before it grew. A DYNAMO_ variable would count as a setting."""

HOST_FILE = "container"
"""The file under `secrets/` with the host name of the container that has taken over the volume."""

_CONTAINER_ID = re.compile(r"[0-9a-f]{12}")
_NUMBER = re.compile(r"[0-9]{1,9}")


def is_in_container(environ: Mapping[str, str]) -> bool:
    return bool(environ.get(MARKER_VARIABLE))


def advertise_host_name(values: Mapping[Any, Any], host_name: str) -> Mapping[Any, Any]:
    """Advertise the host name, which other containers resolve, for each wildcard address."""
    listen = values.get("listen")
    advertise = values.get("advertise") or {}
    if not (isinstance(listen, Mapping) and isinstance(advertise, Mapping)):
        return values  # Validation rejects these.
    defaults = {}
    for key in ("api", "cluster", "s3"):
        with suppress(ValueError):
            address = Address.parse(str(listen.get(key)))
            if address.is_wildcard and advertise.get(key) is None:
                defaults[key] = str(Address(host_name, address.port))
    return {**values, "advertise": {**advertise, **defaults}}


def adopt_volume_name(config: Config, host_name: str) -> Config:
    """Name a node without a configured name after its volume, or warn if that is not possible."""
    label = read_label(config.node.data_dir)
    name = label.node if label else host_name
    has_peers = _has_peers(config, name)
    if name != host_name and (not has_peers or _read_recorded_host(config) == host_name):
        config = replace(config, node=replace(config.node, name=name))
    if has_peers and name == config.node.name and _CONTAINER_ID.fullmatch(host_name):
        warning = (
            "This node is named after a container, so it will refuse its volume when the "
            f"container is created again. Set DYNAMO_NAME={name} then, and give the container a "
            "host name that the other nodes resolve (--hostname)."
        )
        config = replace(config, doubts=(*config.doubts, warning))
    return config


def restrict_added_pod(config: Config, environ: Mapping[str, str]) -> Config:
    """Set `cluster.join_only` if the node's ordinal is beyond those of the initial pods."""
    if not (count := environ.get(INITIAL_NODES_VARIABLE)):
        return config
    if not _NUMBER.fullmatch(count):
        raise ConfigError(INITIAL_NODES_VARIABLE, "is not a whole number", SOURCE)
    ordinal = config.node.name.rpartition("-")[2]
    is_added = bool(_NUMBER.fullmatch(ordinal)) and int(ordinal) >= int(count)
    return replace(config, cluster=replace(config.cluster, join_only=is_added))


def record_host(config: Config, host_name: str) -> None:
    """Let this container keep the name in its volume, also after other nodes have joined."""
    name = config.node.name
    label = read_label(config.node.data_dir)
    if label and label.node == name != host_name and not _has_peers(config, name):
        with suppress(ConfigError):  # A node with a full disk must start.
            SecretFolder(config.node.data_dir).write(HOST_FILE, f"{host_name}\n")


def _read_recorded_host(config: Config) -> object:
    return SecretFolder(config.node.data_dir).read(HOST_FILE)


def _has_peers(config: Config, name: str) -> bool:
    """Return True unless the seeds and the stored member list show that the node is alone."""
    encoded_members = read_members(config.node.data_dir)
    try:
        members = MEMBER_LIST.decode(encoded_members) if encoded_members else ()
    except Corrupt:
        return True
    hosts = {host_of(member.name) for member in members if not member.has_left}
    return bool(other_seeds(config) or hosts - {name})
