"""The kernel's settings, with one class per section of the configuration file.

`dynamo.config` validates the file, and adds the sections of features. `conf/node.yaml` documents
the keys for operators.
"""

import ipaddress
import re
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, TypeVar

import attrs
import msgspec

from dynamo.kernel.gossip.swim.settings import PROFILES, GossipSettings
from dynamo.kernel.hosts import host_of, process_index_of
from dynamo.text.values import RATE, SECONDS, SHARE, SIZE
from dynamo.timeouts import IDLE_S, REQUEST_S, SILENCE_S

Seconds = Annotated[float, SECONDS]
Bytes = Annotated[int, SIZE]

_T = TypeVar("_T")

Local = Annotated[_T, "local"]
"""Marks a setting that each node chooses for itself."""

Shared = Annotated[_T, "shared"]
"""Marks a setting that is passed on to new nodes, and compared between members."""

Critical = Annotated[_T, "critical"]
"""Marks a shared setting whose differences weaken security or fail requests."""

TARGET_LATENCY_S = 0.05
"""Default p99 client latency above which background work is throttled."""


class Address(NamedTuple):
    """A host and a port. It is a tuple because Twisted takes addresses as (host, port)."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_wildcard(self) -> bool:
        """True for the wildcard address, which can be bound but not connected to."""
        return self.host in ("0.0.0.0", "::")

    @property
    def is_loopback(self) -> bool:
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host.removesuffix(".").lower() == "localhost"

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse "n1.example:7001", "192.0.2.1:7001" or "[::1]:7001". Raise `ValueError`
        otherwise."""
        match = re.fullmatch(r"(?:\[([^\]]+)\]|([^:\[\]]+)):([0-9]{1,5})", text)
        if match is None or not 0 < int(match[3]) < 65536:
            raise ValueError(text)
        if match[1] is not None:
            return cls(str(ipaddress.IPv6Address(match[1])), int(match[3]))
        return cls(_parse_host(match[2]), int(match[3]))


def _parse_host(text: str) -> str:
    if re.fullmatch(r"[0-9.]+", text):
        return str(ipaddress.IPv4Address(text))
    if not re.fullmatch(r"(?i)(?!-)[a-z0-9_-]+(\.[a-z0-9_-]+)*\.?", text):
        raise ValueError(text)
    return text


class NodeConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `node` section: this node's identity and storage."""

    name: Local[str]
    data_dir: Local[Path]

    zone: Local[str] = "z1"
    """Failure domain. Replicas are placed in distinct zones where possible."""

    weight: Local[float] = 1.0
    """This node's share of the data, relative to the weights of the other nodes."""

    processes: Local[int] = 1
    """Number of member processes on this host, with `auto` already resolved."""

    disks: Local[tuple[Path, ...]] = ()
    """Mount points of this host's data disks. Each disk is served by its own process."""

    metadata_dir: Local[Path | None] = None
    """Holds the databases of all disks and processes. If None, each is beside its chunks."""

    compress: Shared[bool] = False
    """Compress new chunks if that saves at least an eighth of their size."""

    @property
    def host(self) -> str:
        """The host name. `name` is the name of this member process."""
        return host_of(self.name)

    @property
    def process(self) -> int:
        """This member's zero-based process index. At `processes` or above, it is being drained."""
        return process_index_of(self.name)


class ListenConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `listen` section: the addresses that this node binds."""

    api: Local[Address]
    """The REST API."""

    cluster: Local[Address]
    """Inter-node traffic: gossip over UDP and HTTP over TCP."""

    s3: Local[Address | None] = None
    """The S3 API. None disables it."""

    admin: Critical[Address | None] = None
    """The admin API. If None, it is served on `api`."""


class AdvertiseConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `advertise` section: externally reachable addresses, by default those of `listen`."""

    api: Local[Address]
    cluster: Local[Address]
    s3: Local[Address | None] = None

    names: Critical[tuple[str, ...]] = ()
    """Further host names that clients may use for this node, besides those in its addresses."""


class TlsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `tls` section: the certificate presented to clients.

    Without one, local clients use plain HTTP, and a node that other machines can reach generates
    its own.
    """

    cert: Critical[Path | None] = None
    """PEM file with the certificate chain."""

    key: Shared[Path | None] = None
    """PEM file with the private key of the certificate."""

    required: Critical[bool] = True
    """False if clients on other machines may use plain HTTP too, because the network is trusted."""


class MemberTlsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `cluster.tls` section: operator-supplied certificates for inter-node TLS.

    By default, each node derives its certificate from the cluster secret.
    """

    ca: Critical[Path | None] = None
    """PEM file with the CA certificates that sign all node certificates."""

    cert: Shared[Path | None] = None
    """PEM file with this node's certificate, which must contain the node's name."""

    key: Shared[Path | None] = None
    """PEM file with the private key of the certificate."""


class ClusterConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `cluster`: the cluster that this node starts or joins."""

    name: Critical[str] = "demo"

    seeds: Local[tuple[Address, ...]] = ()
    """Cluster addresses of members to join through. This node's own address may be among them."""

    join_only: Local[bool] = False
    """True if this node never founds a cluster. Without a layout, it waits for an existing one."""

    secret: Critical[str | tuple[str | None, ...] | None] = None
    """The shared cluster secret, or a list during rotation, in which None allows unauthenticated
    traffic. Read it through `secrets`."""

    secret_file: Local[Path | None] = None
    """A file to read the cluster secret from. During rotation it has one secret per line."""

    tls: MemberTlsConfig = MemberTlsConfig()

    admin_token: Critical[str | None] = None
    """The administrator's bearer token, used with `access: keys`."""

    admin_token_file: Local[Path | None] = None
    metrics_token: Critical[str | None] = None
    """A token that grants access to the metrics only."""

    metrics_token_file: Local[Path | None] = None

    partitions: Critical[int] = 1024
    """Number of partitions of the hash ring, a power of two. It can never be changed later."""

    @property
    def listed_secrets(self) -> tuple[str | None, ...]:
        """All accepted secrets, the one that this node uses first. None stands for no secret."""
        return self.secret if isinstance(self.secret, tuple) else (self.secret,)

    @property
    def secrets(self) -> tuple[str, ...]:
        """All accepted secrets. The node signs and encrypts with the first. Several are set only
        while an operator changes the secret."""
        return tuple(secret for secret in self.listed_secrets if secret is not None)

    @property
    def sends_open(self) -> bool:
        """True if this node sends unauthenticated inter-node traffic."""
        return self.listed_secrets[0] is None

    @property
    def accepts_open(self) -> bool:
        """True if this node accepts unauthenticated inter-node traffic."""
        return None in self.listed_secrets

    def __repr__(self) -> str:
        # A log line or a traceback must not show the secret.
        secret = None if self.secret is None else "..."
        return (
            f"Cluster(name={self.name!r}, seeds={self.seeds!r}, secret={secret!r}, "
            f"partitions={self.partitions!r})"
        )


class ReplicationConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `replication`: N, R and W (Dynamo §4.5), unless a bucket or request sets them."""

    n: Critical[int] = 3
    """Replication factor."""

    r: Shared[int | Literal["quorum"]] = "quorum"
    """Replicas that must respond to a read."""

    w: Shared[int | Literal["quorum"]] = "quorum"
    """Replicas that must sync a write before it is acknowledged."""

    quorum: Shared[Literal["sloppy", "strict"]] = "sloppy"
    """Whether fallback nodes count towards a quorum ("sloppy") or only owners do ("strict")."""


class GossipConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `gossip` section: a timing profile, and overrides for its values.

    `dynamo.kernel.gossip.swim.settings.GossipSettings` documents the fields.
    """

    profile: Shared[Literal["lan", "wan", "local"]] = "lan"
    probe_interval: Shared[Seconds | None] = None
    probe_timeout: Shared[Seconds | None] = None
    probe_deadline: Shared[Seconds | None] = None
    indirect_probes: Shared[int | None] = None
    stream_probe: Shared[bool | None] = None
    suspicion_multiplier: Shared[float | None] = None
    suspicion_max_multiplier: Shared[float | None] = None
    confirmations: Shared[int | None] = None
    gossip_interval: Shared[Seconds | None] = None
    gossip_fanout: Shared[int | None] = None
    retransmit_multiplier: Shared[int | None] = None
    exchange_interval: Shared[Seconds | None] = None
    reconnect_interval: Shared[Seconds | None] = None
    seed_interval: Shared[Seconds | None] = None
    leave_linger: Shared[Seconds | None] = None

    def settings(self) -> GossipSettings:
        """Return the profile's timings with these changes. Raise `ValueError` if they conflict.

        The timeout and the deadline of a probe must fit into its interval. If only the interval is
        set and it is shorter than the profile's, they shrink with it.
        """
        base = PROFILES[self.profile]
        overrides = {
            field: value
            for field, value in msgspec.structs.asdict(self).items()
            if value is not None and field != "profile"
        }
        if self.probe_interval is not None:
            scale = min(1.0, self.probe_interval / base.probe_interval)
            overrides.setdefault("probe_deadline", base.probe_deadline * scale)
            overrides.setdefault("probe_timeout", base.probe_timeout * scale)
        if self.probe_timeout is not None and self.probe_deadline is None:
            interval = overrides.get("probe_interval", base.probe_interval)
            deadline = overrides.get("probe_deadline", base.probe_deadline)
            overrides["probe_deadline"] = max(deadline, (self.probe_timeout + interval) / 2)
        return attrs.evolve(base, **overrides)


class LimitsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `limits`: bounds for sizes, times (in seconds), memory and connections."""

    max_object_bytes: Critical[Bytes] = 5 * 1024**3
    """Maximum object size in one request. Multipart uploads may be larger."""

    request_timeout: Shared[Seconds] = REQUEST_S
    """Default request timeout."""

    shutdown_delay: Shared[Seconds] = 0.0
    """Time for which a stopping node keeps serving, so that load balancers can drain it."""

    shutdown_grace: Shared[Seconds] = 10.0
    """Time that running requests have to finish when the node is stopped."""

    background_latency: Local[Seconds] = TARGET_LATENCY_S
    """p99 client latency above which background work is throttled."""

    memory_bytes: Local[Bytes] = 256 * 1024**2
    """Memory budget for all request and response bodies."""

    connections: Local[int] = 10_000
    """Maximum number of open client connections."""

    silence_timeout: Shared[Seconds] = SILENCE_S
    """Time until a request is dropped if its client stops sending in the middle of it."""

    idle_timeout: Shared[Seconds] = IDLE_S
    """Time until a connection is closed if nobody uses it, or if its client does not read."""

    key_share: Shared[Annotated[float, SHARE]] = 0.8
    """Fraction of `memory_bytes`, `connections` and `settings_bytes` that one access key may
    use."""

    buckets: Shared[int] = 10_000
    """Maximum number of buckets. Every member holds all bucket metadata in memory."""

    buckets_per_key: Shared[int] = 1000
    """Buckets that one access key may own."""

    deleted_bucket_grace: Shared[Seconds] = 86400.0
    """Seconds for which a deleted bucket can be undeleted. With 0 its data is freed at once."""

    settings_bytes: Shared[Bytes] = 64 * 1024**2
    """Memory budget for the metadata of live buckets: about 1 kB per bucket and per permission."""


class RepairConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The section `repair`: anti-entropy, the scrub of this node's disk, and automatic rebuilds."""

    interval: Shared[Seconds] = 600.0
    """Maximum interval between anti-entropy rounds with the same peer."""

    scrub_bytes_per_second: Local[Annotated[int, RATE] | None] = None
    """Rate limit of the scrub for each disk. None allows whatever its period requires."""

    scrub_interval: Shared[Seconds | None] = None
    """Seconds from the start of one scrub pass to the next. None means 1 to 30 days, depending on
    the amount of data."""

    rebuild_after: Shared[Seconds | None] = None
    """How long a node or disk must be down until its data is rebuilt. None means never."""


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration sections that the kernel and the listeners need."""

    node: NodeConfig
    listen: ListenConfig
    advertise: AdvertiseConfig
    tls: TlsConfig = TlsConfig()
    cluster: ClusterConfig = ClusterConfig()
    replication: ReplicationConfig = ReplicationConfig()
    gossip: GossipConfig = GossipConfig()
    limits: LimitsConfig = LimitsConfig()
    repair: RepairConfig = RepairConfig()

    earlier_store: Local[Path | None] = None
    """The file which shows that this node has had a store, so that it must not found another. It
    is no setting (`dynamo.config.store_memory`)."""

    @property
    def is_exposed(self) -> bool:
        """True if clients on other machines can reach this node."""
        ports = (self.listen.api, self.listen.s3, self.listen.admin)
        return any(port is not None and not port.is_loopback for port in ports)

    @property
    def host_names(self) -> tuple[str, ...]:
        """The host names and IP addresses by which clients may call this node."""
        listen = self.listen
        advertise = self.advertise
        required_addresses = (listen.api, listen.cluster, advertise.api, advertise.cluster)
        addresses = (*required_addresses, listen.s3, advertise.s3)
        hosts = (address.host for address in addresses if address is not None)
        return (*advertise.names, self.node.host, *hosts)
