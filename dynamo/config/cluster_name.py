"""The name that `dynamo init` gives a cluster, if the user gives none.

A configuration without a name means the cluster `demo`. So `dynamo init` writes any other name into
the file. Only a new node whose seeds have a derived name takes that one, and stores it.

The name of a new cluster is derived from its secret. So a node that joins with the secret alone can
guess the name, and check it against a member's certificate. Members never tell it to strangers.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import msgspec

from dynamo.config.first_start import other_seeds, with_secret
from dynamo.config.schema import Config
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.seed_inquiry import is_certified_by, open_cluster_name
from dynamo.kernel.settings import Address, ClusterConfig
from dynamo.kernel.wire.member_certificates import authority

ADOPTED = "adopted_name"
"""The file in the folder of secrets with the name that a node has taken from its seeds."""

_COLOURS = (
    "amber azure birch bronze cedar chalk cobalt copper coral crimson ebony fern flint golden "
    "granite hazel indigo ivory jade lilac maple misty olive pearl pine russet sandy silver slate "
    "sunny teal willow"
)
_PLACES = (
    "bay beacon bridge brook canyon cape cliff cove creek delta dune field fjord forest garden "
    "glade grove harbour heath hill island lagoon lake meadow orchard peak reef ridge river shore "
    "tower valley"
)


def derive_name(text: str) -> str:
    """Return a name such as "amber-harbour". It tells ten bits of a hash of `text`, and no more."""
    digest = hashlib.blake2b(text.encode(errors="replace"), person=b"cluster name").digest()
    lists = (_COLOURS.split(), _PLACES.split())
    return "-".join(words[byte % len(words)] for words, byte in zip(lists, digest, strict=False))


def ask_name(seeds: Sequence[Address], secret: str) -> str | None:
    """Return the name of the seeds' cluster, or None if they neither tell nor confirm one.

    `secret` is "" if the cluster may have none. This blocks for a few seconds at most.
    """
    if not secret:
        return open_cluster_name(seeds)
    guess = derive_name(secret)
    return guess if is_certified_by(seeds, authority(secret, guess)) else None


def adopt_name(config: Config, host_name: str) -> Config:
    """Return the configuration with the derived name of its seeds' cluster, if it names none.

    So a file that names no cluster still joins one that `dynamo init` has begun. Only a new node
    asks. Raise `ConfigError` if the name cannot be stored.
    """
    seeds, folder = other_seeds(config), config.node.data_dir
    if seeds and config.cluster.name == ClusterConfig().name and not (folder / "store").exists():
        secret = next(iter(with_secret(config).cluster.secrets), "")
        if (name := ask_name(seeds, secret)) == derive_name(secret or host_name):
            SecretFolder(folder).write(ADOPTED, f"{name}\n")
    return with_adopted_name(config)


def with_adopted_name(config: Config) -> Config:
    """Return the configuration with the name that its node has once taken from its seeds."""
    is_default = config.cluster.name == ClusterConfig().name
    name = SecretFolder(config.node.data_dir).read(ADOPTED) if is_default else None
    if not isinstance(name, str):
        return config
    cluster = msgspec.structs.replace(config.cluster, name=name)
    return msgspec.structs.replace(config, cluster=cluster)
