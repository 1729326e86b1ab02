"""Secure defaults for a node that other machines can reach.

- A new node that bootstraps a cluster generates the cluster secret and an admin token.
- A new node that joins needs the cluster's secret. A missing or weak secret is accepted only if the
  cluster is already running that way (`dynamo.config.seed_inquiry`).
- An existing node starts as before, and logs security warnings.

Loopback-only nodes skip all this, but a new one requires keys if its cluster does
(`dynamo.config.inherited_access`). `dynamo.features.access.setup` does the steps after joining.

On any address, a node that `dynamo init` has set up founds no second cluster after losing its disk,
unless its configuration has the secret. The other members can then still contact it.
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from shlex import quote

import attrs
import msgspec

from dynamo.config.client_certificates import derive_client_ca_pems
from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.config.schema import Config, ConfigError
from dynamo.config.secret_folder import SecretFolder, new_secret
from dynamo.config.secret_strength import entropy_bits, is_weak
from dynamo.config.seed_inquiry import SeedProbeResult, probe_seeds
from dynamo.config.yaml_text import read_text
from dynamo.kernel.settings import Address
from dynamo.kernel.wire.member_certificates import make_ca_certificate
from dynamo.runtime.paths import exists, is_file

MEMBERS_CA_FILE = "members.pem"
"""The members' CA file under `secrets/`, written as soon as the node uses a secret."""

GENERATED_HEADERS = ("# `dynamo init` has written this.", "# `dynamo expand` has written this.")
"""How the commands that store a secret in the data directory mark their configuration files."""

OPEN_ACCESS = "open_access"
"""The marker file under `secrets/` of a node that joined a cluster without access keys."""

OPEN_ACCESS_TEXT = (
    "This node has joined a cluster without keys. The setting `access` comes first.\n"
)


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
    starts_cluster = not (other_seeds(config) or config.cluster.join_only)
    is_first = is_new and starts_cluster
    needs_secret = not config.listen.cluster.is_loopback
    needs_admin = needs_secret or config.is_exposed or config.access == "keys"
    configured_secrets = config.cluster.secrets
    rotated = folder.read_rotated()
    config = with_effective_secret(config)
    if config.cluster.secret is None and is_first:
        _refuse_lost_directory(config, folder)
        if needs_secret:
            folder.write("cluster", f"{new_secret(random_bytes)}\n")
            config = with_effective_secret(config, folder)
    if needs_secret and is_new and not _is_secret_strong_or_off(config):
        seed_status = probe(other_seeds(config), config.cluster.name)
        _require_safe_secret(config, seed_status)
        if seed_status.has_no_keys and config.access is None and config.is_exposed:
            folder.write(OPEN_ACCESS, OPEN_ACCESS_TEXT)
    config = with_inherited_access(config)
    _refuse_lost_secret(config, folder)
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


def mark_undecided_access(config: Config) -> None:
    """Mark a new node that would be open by default. Call this before its store is created."""
    if config.access is None and not config.is_exposed and is_data_dir_unused(config.node.data_dir):
        AccessMarkerFiles(config.node.data_dir).write_undecided()


def with_inherited_access(config: Config) -> Config:
    """Apply the `access` that the node has taken from its cluster, unless it sets its own."""
    if config.access is None and AccessMarkerFiles(config.node.data_dir).needs_keys():
        return msgspec.structs.replace(config, access="keys")
    if config.access is None and exists(SecretFolder(config.node.data_dir).path / OPEN_ACCESS):
        return msgspec.structs.replace(config, access="open")
    return config


def _prepare_member_tls(config: Config, folder: SecretFolder) -> None:
    """Record that the node has a secret. Raise `ConfigError` for `cluster.tls` without one."""
    cluster = config.cluster
    if cluster.secrets and not cluster.sends_open:
        store_member_authorities(folder, cluster.secrets, cluster.name)
        folder.write_has_secret_marker()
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
    return not is_blank and exists(store)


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


def _require_safe_secret(config: Config, seed_status: SeedProbeResult) -> None:
    """Raise `ConfigError` for a missing or weak secret, unless the cluster is already running."""
    secrets = config.cluster.secrets
    if seed_status.is_running if secrets else seed_status.has_no_secret:
        return
    if secrets:
        advice = "Give all nodes the same secret, generated with `openssl rand -hex 32`"
        if other_seeds(config):
            advice += (
                ". If the cluster has this secret already, start one of the nodes in "
                "cluster.seeds first. None of them responds"
            )
        bits = max(map(entropy_bits, secrets))
        problem = f"can be guessed: it has at most {bits:.0f} of the necessary 128 bits of entropy"
    else:
        problem = f"is missing, and other machines can reach {config.listen.cluster}"
        advice = (
            "Run `dynamo invite` on a node of the cluster. It prints the secret and the name of "
            "the cluster, in the command that adds a node"
        )
        if not seed_status.is_running:
            advice = (
                "No node in cluster.seeds responds. For a new cluster, give all nodes the same "
                "secret, which `openssl rand -hex 32` generates. For an existing cluster, "
                "`dynamo invite` on one of its nodes prints it. If you trust everyone who can "
                "reach this port and want no secret, write `secret: [null]` under cluster"
            )
        advice += (
            f". If this node has run before, {config.node.data_dir} lacks its data. Mount its "
            "disk, or move the directory back"
        )
    raise ConfigError("cluster.secret", f"{problem}. {advice}")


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


def has_lost_secret(config: Config, folder: SecretFolder) -> bool:
    """Return True if other machines can reach a node that lacks the secret that it once had."""
    if config.cluster.secret or config.listen.cluster.is_loopback:
        return False
    return bool(_list_secret_markers(folder))


def _list_secret_markers(folder: SecretFolder) -> list[Path]:
    return [path for path in (folder.path / MEMBERS_CA_FILE, folder.marker_file) if exists(path)]


def _refuse_lost_secret(config: Config, folder: SecretFolder) -> None:
    """Raise `ConfigError` if the cluster has a secret, and this node has lost it.

    Otherwise a mistake in the configuration would open the cluster port to everybody.
    """
    if not has_lost_secret(config, folder):
        return
    raise ConfigError(
        "cluster.secret",
        "is missing, but this node previously had one. Without it, everybody who reaches "
        f"{config.listen.cluster} could read and change all files. Give it the secret that it "
        "had: access keys and encrypted files need it. `dynamo invite` on another node prints "
        "it. Only if the cluster no longer uses a secret, delete "
        f"{' and '.join(map(str, _list_secret_markers(folder)))}",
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
