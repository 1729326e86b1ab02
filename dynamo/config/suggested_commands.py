"""Builds ready-to-paste shell commands for adding a node and for accessing the cluster.

They appear in the output of `dynamo invite` and in the log of a cluster's first node.
"""

from __future__ import annotations

import json
from operator import attrgetter
from pathlib import Path
from shlex import quote

from dynamo.config.first_start import Preparation
from dynamo.config.schema import Config
from dynamo.config.secret_folder import SecretFolder
from dynamo.kernel.settings import ClusterConfig, GossipConfig, ReplicationConfig

_SHARED = {
    "cluster.name": ClusterConfig().name,
    "cluster.partitions": ClusterConfig().partitions,
    "replication.n": ReplicationConfig().n,
    "replication.r": ReplicationConfig().r,
    "replication.w": ReplicationConfig().w,
    "replication.quorum": ReplicationConfig().quorum,
    "gossip.profile": GossipConfig().profile,
    "access": None,
}
"""The settings that members have in common, with their defaults."""


def invitation(config: Config) -> str:
    """Return the command that adds a node to this node's cluster, on another machine.

    The configuration must have the secret of the cluster, if there is one.
    """
    cluster, words = config.cluster, ["dynamo", "init", "--join", str(config.advertise.cluster)]
    if len(cluster.listed_secrets) > 1 or cluster.secret == (None,):
        words += ["--set", quote(f"cluster.secret={json.dumps(cluster.listed_secrets)}")]
    elif cluster.secrets:
        words.insert(0, f"DYNAMO_CLUSTER_SECRET={quote(cluster.secrets[0])}")
    for key, default in _SHARED.items():
        if (value := attrgetter(key)(config)) != default:
            words += ["--set", quote(f"{key}={value}")]
    return " ".join(words)


def credential(secret: str, file: Path | None) -> str:
    """Return a shell expression for a secret, which reads it from `file` if that is given."""
    return quote(secret) if file is None else f'"$(cat {quote(str(file))})"'


def login(preparation: Preparation, variable: str, word: str) -> str:
    """Return the `dynamo login` command, with `variable` set to the shell expression `word`."""
    words = [f"{variable}={word}", "dynamo", "login", quote(node_url(preparation))]
    if preparation.certificate_secrets:
        words += ["--ca", quote(str(_authority_file(preparation)))]
    return " ".join(words)


def curl(preparation: Preparation, word: str, method: str, path: str) -> str:
    """Return a curl command that authenticates with the shell expression `word`."""
    words = ["curl", "-X", method, "-H", f"'Authorization: Bearer '{word}"]
    if not word.startswith(("'", '"')):
        words[-1] = f"'Authorization: Bearer {word}'"
    if preparation.certificate_secrets:
        words += ["--cacert", quote(str(_authority_file(preparation)))]
    return " ".join([*words, quote(node_url(preparation) + path)])


def node_url(preparation: Preparation) -> str:
    config = preparation.config
    is_secured = bool(preparation.certificate_secrets) or config.tls.cert is not None
    return f"http{'s' if is_secured else ''}://{config.advertise.api}"


def _authority_file(preparation: Preparation) -> object:
    return SecretFolder(preparation.config.node.data_dir).where / "ca.pem"
