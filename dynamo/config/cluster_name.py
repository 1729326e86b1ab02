"""Generates and discovers default cluster names.

`cluster.name` defaults to `demo`, so `dynamo init` writes a generated name into the file. A new
node without this setting adopts and stores its seeds' generated name.

The name is derived from the cluster secret. Members never reveal it to unauthenticated peers, but a
joining node can derive it and verify it against a member's certificate.
"""

import hashlib
from collections.abc import Sequence

import msgspec

from dynamo.common.paths import lexists
from dynamo.config.first_start import other_seeds, with_effective_secret
from dynamo.config.schema import Config
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.seed_inquiry import is_certified_by, probe_cluster_name
from dynamo.kernel.settings import Address, ClusterConfig
from dynamo.kernel.wire.member_certificates import make_ca_certificate

ADOPTED_NAME_FILE = "adopted_name"
"""The file under `secrets/` with the cluster name adopted from the seeds."""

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


def derive_name(seed: str) -> str:
    """Return a name such as "amber-harbour". It reveals only ten bits of a hash of `seed`."""
    digest = hashlib.blake2b(seed.encode(errors="replace"), person=b"cluster name").digest()
    word_lists = (_COLOURS.split(), _PLACES.split())
    return "-".join(
        words[byte % len(words)] for words, byte in zip(word_lists, digest, strict=False)
    )


def discover_name(seeds: Sequence[Address], secret: str) -> str | None:
    """Return the seeds' cluster name, or None if it cannot be determined.

    `secret` is "" if the cluster may have none. This blocks for a few seconds at most.
    """
    if not secret:
        return probe_cluster_name(seeds)
    guess = derive_name(secret)
    return guess if is_certified_by(seeds, make_ca_certificate(secret, guess)) else None


def adopt_name(config: Config, host_name: str, folder: SecretFolder | None = None) -> Config:
    """Let a new node without a cluster name adopt its seeds' generated name.

    This lets an unnamed configuration join a cluster created by `dynamo init`. Raise `ConfigError`
    if the name cannot be stored.
    """
    seeds = other_seeds(config)
    folder = folder or SecretFolder(config.node.data_dir)
    if (
        seeds
        and config.cluster.name == ClusterConfig().name
        and not lexists(folder.data_dir / "store")
    ):
        secret = next(iter(with_effective_secret(config).cluster.secrets), "")
        if (name := discover_name(seeds, secret)) == derive_name(secret or host_name):
            folder.write(ADOPTED_NAME_FILE, f"{name}\n")
    return with_adopted_name(config, folder)


def with_adopted_name(config: Config, folder: SecretFolder | None = None) -> Config:
    """Apply the previously adopted cluster name, if any."""
    is_default = config.cluster.name == ClusterConfig().name
    folder = folder or SecretFolder(config.node.data_dir)
    name = folder.read(ADOPTED_NAME_FILE) if is_default else None
    if not isinstance(name, str):
        return config
    cluster = msgspec.structs.replace(config.cluster, name=name)
    return msgspec.structs.replace(config, cluster=cluster)
