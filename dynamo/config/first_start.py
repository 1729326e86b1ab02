"""Secure defaults for a node that other machines can reach.

- A new node that bootstraps a cluster generates the cluster secret and an admin token.
- Any other start needs the cluster's secret, or `secret: [null]`. A new node accepts a weak secret
  only if the cluster is already running (`dynamo.config.seed_inquiry`).

A cluster port on loopback needs no secret. `dynamo.features.access.setup` does the steps after
joining.

On any address, a node does not take a lost data directory for a first start, if it remembers its
store (`dynamo.config.store_memory`) or `dynamo init` has stored its secret there.
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from shlex import quote

import attrs
import msgspec

from dynamo.common.paths import exists, is_file
from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.config.schema import Config, ConfigError
from dynamo.config.secret_folder import SecretFolder, new_secret
from dynamo.config.secret_strength import entropy_bits, is_weak
from dynamo.config.seed_inquiry import SeedProbeResult, probe_seeds
from dynamo.config.store_memory import describe_lost_store, read_store_memory
from dynamo.config.yaml_text import read_text
from dynamo.kernel.settings import Address
from dynamo.kernel.wire.member_certificates import make_ca_certificate

MEMBERS_CA_FILE = "members.pem"
"""The members' CA file under `secrets/`, written as soon as the node uses a secret."""

GENERATED_HEADERS = ("# `dynamo init` has written this.", "# `dynamo expand` has written this.")
"""How the commands that store a secret in the data directory mark their configuration files."""


@attrs.frozen
class Preparation:
    """The configuration, together with the secrets generated or loaded at startup."""

    config: Config

    certificate_secrets: tuple[str, ...] = attrs.field(default=(), repr=False)
    """The secrets from which client-facing TLS certificates are derived, active secret first.

    Empty if clients need no TLS, or if the operator has configured a certificate.
    """

    starts_cluster: bool = False
    """True if the configuration names no other node to join, and lets this one found a cluster."""

    shared_admin_token: str = attrs.field(default="", repr=False)
    """The admin token that all members should accept, or "" if this node does not set it."""

    spare_admin_token: str = attrs.field(default="", repr=False)
    """The admin token to use if the cluster turns out to have none.

    It equals `shared_admin_token` if this start has generated that, and is otherwise not stored.
    """

    folder: SecretFolder | None = None
    """The secrets directory that receives the first access key. None without a real disk."""

    rotated: RotatedSecrets = attrs.field(factory=RotatedSecrets)

    configured_secrets: tuple[str, ...] = attrs.field(default=(), repr=False)
    """The secrets in the configuration, which a rotation may have superseded."""

    @property
    def host_directory(self) -> Path:
        """The primary process's data directory, which holds the host-wide files."""
        return (self.folder or self.config.node).data_dir

    def refresh(self) -> Preparation:
        """Reload rotated secrets for a restarted process. May raise `ConfigError`."""
        rotated = self.rotated if self.folder is None else self.folder.read_rotated()
        if rotated == self.rotated:
            return self
        config = with_effective_secret(self.config)
        secrets = self.certificate_secrets and rotated.certificate_secrets(config.cluster.secrets)
        return attrs.evolve(self, config=config, rotated=rotated, certificate_secrets=secrets)


def prepare_secrets(
    config: Config,
    random_bytes: Callable[[int], bytes],
    probe: Callable[[Iterable[Address], str], SeedProbeResult] = probe_seeds,
    folder: SecretFolder | None = None,
) -> Preparation:
    """Load or generate all secrets that the node needs.

    `random_bytes` must be cryptographically secure. `probe` queries the seeds. Raise `ConfigError`
    if the secret is missing or too weak.
    """
    folder = folder or SecretFolder(config.node.data_dir)
    is_new = is_data_dir_unused(config.node.data_dir)
    has_no_cluster = not (other_seeds(config) or config.cluster.join_only)
    if has_no_cluster:
        config = _check_lone_store(config, is_new=is_new)
    starts_cluster = has_no_cluster and config.earlier_store is None
    is_first = is_new and starts_cluster
    needs_secret = not config.listen.cluster.is_loopback
    needs_admin = needs_secret or config.is_exposed or config.requires_keys
    configured_secrets = config.cluster.secrets
    rotated = folder.read_rotated()
    config = with_effective_secret(config)
    if config.cluster.secret is None and is_first:
        _refuse_lost_directory(config, folder)
        if needs_secret:
            folder.write("cluster", f"{new_secret(random_bytes)}\n")
            config = with_effective_secret(config, folder)
    if needs_secret:
        _require_secret(config, is_new=is_new)
    if needs_secret and is_new and not _is_secret_strong_or_off(config):
        _refuse_weak_secret(config, probe)
    admin_token = folder.read("admin")
    spare_token = ""
    if admin_token is None and config.cluster.admin_token is None:
        if is_first and needs_admin:
            admin_token = new_secret(random_bytes)
            spare_token = admin_token
            folder.write("admin", f"{admin_token}\n")
        else:
            # The cluster may have no token yet, if its nodes started together or never needed one.
            spare_token = new_secret(random_bytes)
    assert admin_token is None or isinstance(admin_token, str)
    _prepare_member_tls(config, folder)
    secrets = _certificate_secrets(config, folder, rotated, random_bytes)
    return Preparation(
        config,
        secrets,
        starts_cluster,
        admin_token or "",
        spare_token,
        folder,
        rotated,
        configured_secrets,
    )


def _prepare_member_tls(config: Config, folder: SecretFolder) -> None:
    """Write the members' CA file. Raise `ConfigError` for `cluster.tls` without one."""
    cluster = config.cluster
    if cluster.secrets and not cluster.sends_open:
        store_member_authorities(folder, cluster.secrets, cluster.name)
    if cluster.tls.ca is not None and cluster.accepts_open:
        problem = "needs cluster.secret on all nodes, without null. It encrypts the gossip"
        raise ConfigError("cluster.tls", problem)


def store_member_authorities(folder: SecretFolder, secrets: Iterable[str], cluster: str) -> None:
    """Write the members' CA file, which operators need when migrating to their own CA."""
    folder.write(
        MEMBERS_CA_FILE,
        b"".join(make_ca_certificate(secret, cluster) for secret in secrets).decode(),
    )


def has_store(data_dir: Path) -> bool:
    """Return True if a data directory has a store. A mount point without a database is none."""
    store = data_dir / "store"
    is_blank = store.is_mount() and not exists(store / "data.mdb")
    return not is_blank and (exists(store) or store.is_symlink())


def is_data_dir_unused(data_dir: Path) -> bool:
    """Return True if no node has used this data directory."""
    return not has_store(data_dir) and not exists(data_dir / "chunks" / "tmp")


def with_effective_secret(config: Config, folder: SecretFolder | None = None) -> Config:
    """Apply the effective cluster secret: the configured or stored one, or its rotated successor.

    Raise `ConfigError` if a secret file is unusable.
    """
    folder = folder or SecretFolder(config.node.data_dir)
    secret = config.cluster.secret or folder.read("cluster")
    cluster = msgspec.structs.replace(config.cluster, secret=secret)
    if (secrets := folder.read_rotated().apply(cluster.listed_secrets)) != cluster.listed_secrets:
        cluster = msgspec.structs.replace(cluster, secret=secrets)
    return msgspec.structs.replace(config, cluster=cluster)


def other_seeds(config: Config) -> list[Address]:
    """Return the seeds without this node's own addresses."""
    own_addresses = (config.listen.cluster, config.advertise.cluster)
    return [seed for seed in config.cluster.seeds if seed not in own_addresses]


def _is_secret_strong_or_off(config: Config) -> bool:
    """Return True if the secret is strong or explicitly disabled."""
    cluster = config.cluster
    return cluster.secret == (None,) or not all(map(is_weak, cluster.secrets))


def _require_secret(config: Config, *, is_new: bool) -> None:
    """Raise `ConfigError` unless the node has a secret, or is told that there is none."""
    if config.cluster.secret is not None:
        return
    advice = (
        "If the cluster has a secret, give it to this node: access keys and encrypted files need "
        "it. `dynamo invite` on another node prints it. "
    )
    if is_new and config.earlier_store is not None:
        advice = f"{describe_lost_store(config)}. {advice}"
    elif is_new:
        advice += (
            f"If this node has run before, {config.node.data_dir} lacks its data. Mount its disk, "
            "or move the directory back. For a new cluster, give all nodes the same secret, which "
            "`openssl rand -hex 32` generates. "
        )
    else:
        advice += "If it never had one, `dynamo expand` creates one. "
    raise ConfigError(
        "cluster.secret",
        f"is missing, and everybody who reaches {config.listen.cluster} could read and change all "
        f"files. {advice}Only if you trust all of them, write `secret: [null]` under cluster",
    )


def _refuse_weak_secret(
    config: Config, probe: Callable[[Iterable[Address], str], SeedProbeResult]
) -> None:
    """Raise `ConfigError`, unless the cluster is already running."""
    if probe(other_seeds(config), config.cluster.name).is_running:
        return
    advice = "Give all nodes the same secret, generated with `openssl rand -hex 32`"
    if other_seeds(config):
        advice += (
            ". If the cluster has this secret already, start one of the nodes in "
            "cluster.seeds first. None of them responds"
        )
    bits = max(map(entropy_bits, config.cluster.secrets))
    problem = f"can be guessed: it has at most {bits:.0f} of the necessary 128 bits of entropy"
    raise ConfigError("cluster.secret", f"{problem}. {advice}")


def _check_lone_store(config: Config, *, is_new: bool) -> Config:
    """Raise `ConfigError` if an empty node has had a store that no other node can give back.

    Such a node never waits for its store. If its directory is used but has no ring, a rebuild of
    the damaged database has lost that.
    """
    if config.earlier_store is None or not read_store_memory(config.earlier_store).is_alone:
        return config
    if is_new:
        raise ConfigError("node.data_dir", describe_lost_store(config))
    return msgspec.structs.replace(config, earlier_store=None)


def _refuse_lost_directory(config: Config, folder: SecretFolder) -> None:
    """Raise `ConfigError` if the data directory lacks what `dynamo init` has stored in it."""
    file = config.file
    if file is None or not is_file(file) or exists(folder.path / "name"):
        return
    if any(line.startswith(GENERATED_HEADERS) for line in read_text(str(file)).splitlines()):
        # A directory in which `init` has stored nothing looks exactly like a lost disk, so only
        # the operator can decide.
        first_start_command = (
            f"(umask 077; mkdir -p {quote(str(folder.path))} && "
            f"echo {quote(config.cluster.name)} > {quote(str(folder.path / 'name'))})"
        )
        rejoining = (
            f"To rejoin with an empty disk, rename {file}, run `dynamo invite` on another node, "
            f"and run its output here with `--name {quote(config.node.name)} --set "
            f"{quote(f'node.data_dir={folder.data_dir}')}`. "
        )
        if config.listen.cluster.is_loopback:
            rejoining = "To rejoin with an empty disk, add another node to cluster.seeds. "
        raise ConfigError(
            "node.data_dir",
            f"{folder.data_dir} has neither data nor the secrets of a cluster. If this node has "
            f"never run, allow its first start as its user with `{first_start_command}`. "
            "Otherwise it has lost its data, and would create a second cluster. If its disk is "
            f"not mounted, mount it. If the directory was moved, move it back. {rejoining}"
            f"To start over with a new cluster, rename {file} and run `dynamo init`",
        )


def _certificate_secrets(
    config: Config,
    folder: SecretFolder,
    rotated: RotatedSecrets,
    random_bytes: Callable[[int], bytes],
) -> tuple[str, ...]:
    """Write the client-facing CA file, and return the secrets from which its CAs are derived."""
    if not config.is_exposed or config.tls.cert is not None:
        return ()
    secrets = rotated.certificate_secrets(config.cluster.secrets)
    if not secrets:
        client_secret = folder.read("clients")
        if not isinstance(client_secret, str):
            client_secret = new_secret(random_bytes)
            folder.write("clients", f"{client_secret}\n")
        secrets = (client_secret,)
    folder.write_client_authorities(derive_client_ca_pems(secrets, config.cluster.name))
    return secrets
