"""Validation rules for configuration values.

`RULES` defines one rule per setting, and supplies the error "VALUE is not WHAT; use HINT".
`check_setting_consistency` detects values that are individually valid but conflict with each other.
"""

import math
import re
from collections.abc import Callable, Mapping
from ipaddress import ip_network
from itertools import combinations
from math import inf
from operator import attrgetter
from typing import Any

import attrs

from dynamo.api.limits import TOKEN_CHARS_MIN
from dynamo.config.member_settings import PORT_STEP, member_config, member_directory
from dynamo.config.schema import BootstrapConfig, Config, ConfigError
from dynamo.errors import BadRequest
from dynamo.kernel.gossip.swim.member import (
    IDENTITY_MAX,
    INCARNATION_MAX,
    VERSION_MAX,
    MemberRecord,
    validation_error,
)
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.kernel.model.names import check_bucket
from dynamo.kernel.settings import GossipConfig, NodeConfig, ReplicationConfig
from dynamo.text.decoding import has_unexpanded_variable
from dynamo.text.keys import ID_RULE, SECRET_RULE, is_key_id, is_key_secret
from dynamo.text.values import MalformedQuantity

NAME_BYTES_MAX = 128
PARTITIONS_MAX = 1 << 16
MEMORY_BYTES_MIN = 32 * 1024 * 1024
"""The minimum memory per process: enough for a few chunks and a batch of records from a peer."""

SETTINGS_BYTES_MIN = 1024 * 1024
"""The minimum of `limits.settings_bytes`: enough for about a thousand buckets and grants."""

SECONDS_RANGE = (0.001, 1_000_000_000)
"""The allowed range of duration settings."""

_NAME_KEYS = ("name", "zone", "data_dir", "key_id")
_FILE_KEYS = ("_file", "audit", ".ca", ".cert", ".key")

UNEXPANDED_VARIABLE = "has an unexpanded variable; write it like ${NAME} or ${NAME:-DEFAULT}"

_RANGES = {
    "node.weight": (0.001, 1000),
    "replication.n": (1, 1024),
    "gossip.gossip_fanout": (1, 1024),
    "gossip.retransmit_multiplier": (1, 1024),
}


@attrs.frozen
class SettingRule:
    description: str
    """A description of a valid value, which the error text puts after "is not"."""

    hint: str
    """Examples of a valid value, which the error text puts after "use"."""

    accepts: Callable[[Any], bool] = lambda value: True
    """Return whether a value of the right type is valid."""


def _is_name(text: str) -> bool:
    return (
        0 < len(text.encode("utf-8", "surrogatepass")) <= NAME_BYTES_MAX
        and text.isprintable()
        and text == text.strip()
        and text not in (".", "..")
        and "/" not in text
    )


def _is_bucket(name: str) -> bool:
    try:
        return name.isprintable() and bool(check_bucket(name))
    except BadRequest:
        return False


def _is_network(text: object) -> bool:
    try:
        return isinstance(text, str) and bool(ip_network(text))
    except ValueError:
        return False


def _is_positive(value: float | None) -> bool:
    return value is None or 0 < value < math.inf


def _is_quorum_count(value: int | str) -> bool:
    return value == "quorum" or (isinstance(value, int) and value >= 1)


_NAME = f"a name of 1 to {NAME_BYTES_MAX} bytes without control characters or '/'"
ADDRESS_SYNTAX = "an address host:port with a port of 1 to 65535"
_SECONDS = "a number of seconds above 0"
_NON_NEGATIVE = "a whole number of 0 or more"
_POSITIVE = "a whole number of 1 or more"
_FACTOR = "a number above 0"
_COUNT = "a whole number of 1 or more, or quorum"

_TOKEN = SettingRule(
    f"a string of at least {TOKEN_CHARS_MIN} characters",
    "a long random string, or null for none",
    lambda value: value is None or len(value) >= TOKEN_CHARS_MIN,
)
_BOOLEAN = SettingRule("true or false", "one of these words")
_FILE = SettingRule("the path of a file", "e.g. /etc/dynamo/secret, or null for none")
_PEM_FILE = SettingRule("the path of a PEM file", "e.g. /etc/dynamo/cert.pem, or null for none")


def _is_directory_path(value: object) -> bool:
    return str(value).isprintable() and not str(value).startswith("~")


RULES: dict[str, SettingRule] = {
    "node.name": SettingRule(
        f"{_NAME} or '~'", "e.g. n1", lambda value: _is_name(value) and "~" not in value
    ),
    "node.data_dir": SettingRule(
        "a directory path (~ is not expanded)",
        "e.g. ./data/n1",
        _is_directory_path,
    ),
    "node.zone": SettingRule(_NAME, "e.g. z1", _is_name),
    "node.weight": SettingRule("a number above 0", "e.g. 1.0", _is_positive),
    "node.processes": SettingRule(
        f"a whole number from 1 to {PROCESSES_MAX}, or auto",
        "e.g. 4, or auto for one per core",
        lambda value: 1 <= value <= PROCESSES_MAX,
    ),
    "node.disks": SettingRule(
        f"a list of up to {PROCESSES_MAX - 1} different directories (~ is not expanded)",
        "e.g. [/mnt/disk1, /mnt/disk2]",
        lambda value: len(set(value)) == len(value) < PROCESSES_MAX,
    ),
    "node.metadata_dir": SettingRule(
        "a directory path (~ is not expanded), or null",
        "e.g. /mnt/ssd/dynamo",
        lambda value: value is None or (_is_directory_path(value) and value != ""),
    ),
    "node.compress": _BOOLEAN,
    "listen.api": SettingRule(ADDRESS_SYNTAX, 'e.g. 127.0.0.1:8001 or "[::1]:8001"'),
    "listen.cluster": SettingRule(ADDRESS_SYNTAX, 'e.g. 127.0.0.1:7001 or "[::1]:7001"'),
    "advertise.api": SettingRule(ADDRESS_SYNTAX, 'e.g. 192.0.2.10:8001 or "[2001:db8::1]:8001"'),
    "advertise.cluster": SettingRule(
        ADDRESS_SYNTAX, 'e.g. 192.0.2.10:7001 or "[2001:db8::1]:7001"'
    ),
    "listen.s3": SettingRule(ADDRESS_SYNTAX, "e.g. 127.0.0.1:9001, or null for none"),
    "listen.admin": SettingRule(ADDRESS_SYNTAX, "e.g. 127.0.0.1:8101, or null for none"),
    "advertise.s3": SettingRule(ADDRESS_SYNTAX, "e.g. 192.0.2.10:9001, or null for none"),
    "advertise.names": SettingRule(
        "a list of host names without ports",
        "e.g. [store.example.com]",
        lambda value: all(re.fullmatch(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*\.?", n) for n in value),
    ),
    "http.trusted_proxies": SettingRule(
        "a list of IP addresses or networks",
        "e.g. [192.0.2.5, 10.0.1.0/24]",
        lambda value: all(map(_is_network, value)),
    ),
    "cluster.tls.ca": _PEM_FILE,
    "cluster.tls.cert": _PEM_FILE,
    "cluster.tls.key": _PEM_FILE,
    "tls.cert": _PEM_FILE,
    "tls.key": _PEM_FILE,
    "tls.required": _BOOLEAN,
    "bootstrap.key_id": SettingRule(ID_RULE, "e.g. app", is_key_id),
    "bootstrap.key_secret": SettingRule(SECRET_RULE, "a long random string", is_key_secret),
    "bootstrap.key_secret_file": _FILE,
    "bootstrap.buckets": SettingRule(
        "a list of bucket names without slashes",
        "e.g. [photos, logs]",
        lambda value: all(map(_is_bucket, value)),
    ),
    "cluster.name": SettingRule(_NAME, "e.g. demo", _is_name),
    "cluster.seeds": SettingRule("a list of addresses host:port", "e.g. [127.0.0.1:7001]"),
    "cluster.join_only": _BOOLEAN,
    "cluster.secret": SettingRule(
        "a non-empty string, or a list of such strings",
        'e.g. "a long random text", or null for none',
        lambda value: len(value) > 0 and (isinstance(value, str) or "" not in value),
    ),
    "cluster.secret_file": _FILE,
    "cluster.admin_token": _TOKEN,
    "cluster.admin_token_file": _FILE,
    "cluster.metrics_token": _TOKEN,
    "cluster.metrics_token_file": _FILE,
    "cluster.partitions": SettingRule(
        "a power of two",
        "e.g. 512 or 1024",
        lambda value: value > 0 and value & (value - 1) == 0,
    ),
    "replication.n": SettingRule(_POSITIVE, "e.g. 3", _is_positive),
    "replication.r": SettingRule(_COUNT, "e.g. quorum or 2", _is_quorum_count),
    "replication.w": SettingRule(_COUNT, "e.g. quorum or 2", _is_quorum_count),
    "replication.quorum": SettingRule("a kind of quorum", "sloppy or strict"),
    "gossip.profile": SettingRule("a timing profile", "lan, wan or local"),
    "gossip.probe_interval": SettingRule(_SECONDS, "e.g. 1.0", _is_positive),
    "gossip.probe_timeout": SettingRule(_SECONDS, "e.g. 0.5", _is_positive),
    "gossip.probe_deadline": SettingRule(_SECONDS, "e.g. 0.7", _is_positive),
    "gossip.indirect_probes": SettingRule(_NON_NEGATIVE, "e.g. 3", lambda value: value >= 0),
    "gossip.stream_probe": _BOOLEAN,
    "gossip.suspicion_multiplier": SettingRule(_FACTOR, "e.g. 1.6", _is_positive),
    "gossip.suspicion_max_multiplier": SettingRule(
        "a factor of 1 or more", "e.g. 6.0", lambda value: 1 <= value < math.inf
    ),
    "gossip.confirmations": SettingRule(_NON_NEGATIVE, "e.g. 3", lambda value: value >= 0),
    "gossip.gossip_interval": SettingRule(_SECONDS, "e.g. 0.2", _is_positive),
    "gossip.gossip_fanout": SettingRule(_POSITIVE, "e.g. 3", _is_positive),
    "gossip.retransmit_multiplier": SettingRule(_POSITIVE, "e.g. 4", _is_positive),
    "gossip.exchange_interval": SettingRule(_SECONDS, "e.g. 30.0", _is_positive),
    "gossip.reconnect_interval": SettingRule(_SECONDS, "e.g. 10.0", _is_positive),
    "gossip.seed_interval": SettingRule(_SECONDS, "e.g. 1.0", _is_positive),
    "gossip.leave_linger": SettingRule(_SECONDS, "e.g. 1.0", _is_positive),
    "repair.interval": SettingRule(_SECONDS, "e.g. 600.0", _is_positive),
    "limits.max_object_bytes": SettingRule("a size of 1 byte or more", "e.g. 5GiB", _is_positive),
    "limits.request_timeout": SettingRule(_SECONDS, "e.g. 10.0", _is_positive),
    "limits.shutdown_delay": SettingRule(
        "a number of seconds of 0 or more", "e.g. 5.0", lambda value: 0 <= value < math.inf
    ),
    "limits.deleted_bucket_grace": SettingRule(
        "a time between 0 and 3650d", "e.g. 1d", lambda value: 0 <= value <= 3650 * 86400
    ),
    "limits.shutdown_grace": SettingRule(
        "a number of seconds of 0 or more", "e.g. 10.0", lambda value: 0 <= value < math.inf
    ),
    "limits.background_latency": SettingRule(_SECONDS, "e.g. 0.05", _is_positive),
    "limits.memory_bytes": SettingRule(
        f"a size of {MEMORY_BYTES_MIN >> 20} MiB or more",
        "e.g. 256MiB",
        lambda value: value >= MEMORY_BYTES_MIN,
    ),
    "limits.connections": SettingRule(_POSITIVE, "e.g. 10000", _is_positive),
    "limits.silence_timeout": SettingRule(_SECONDS, "e.g. 20.0", _is_positive),
    "limits.idle_timeout": SettingRule(_SECONDS, "e.g. 75.0", _is_positive),
    "limits.key_share": SettingRule(
        "a number above 0 and at most 1", "e.g. 0.8", lambda value: 0 < value <= 1
    ),
    "limits.buckets": SettingRule(_POSITIVE, "e.g. 10000", _is_positive),
    "limits.buckets_per_key": SettingRule(_POSITIVE, "e.g. 1000", _is_positive),
    "limits.settings_bytes": SettingRule(
        f"a size of {SETTINGS_BYTES_MIN >> 20} MiB or more",
        "e.g. 64MiB",
        lambda value: value >= SETTINGS_BYTES_MIN,
    ),
    "repair.scrub_bytes_per_second": SettingRule(
        "a rate of 1 byte per second or more", "e.g. 8MiB/s", lambda value: value >= 1
    ),
    "repair.scrub_interval": SettingRule(_SECONDS, "e.g. 86400.0", _is_positive),
    "repair.rebuild_after": SettingRule(_SECONDS, "e.g. 1h, or null for never", _is_positive),
    "lifecycle.day_seconds": SettingRule(_SECONDS, "86400.0, or less for tests", _is_positive),
    "events.keep_seconds": SettingRule(_SECONDS, "e.g. 604800.0", _is_positive),
    "log.format": SettingRule("a format", "text or json"),
    "log.level": SettingRule("a level", "critical, error, warn, info, debug or trace"),
    "log.audit": SettingRule(
        "the path of a file", "e.g. /var/log/dynamo/audit.log, or null for none"
    ),
    "log.audit_bytes": SettingRule(
        "0 or a size of 1 MB or more", "e.g. 200MB", lambda value: value == 0 or value >= 1000**2
    ),
    "log.audit_scope": SettingRule("a scope", "changes or all"),
}


def check_setting(key: str, value: Any) -> None:
    """Raise `ConfigError` if the value has the right type but is not valid for `key`."""
    if not (value is None or RULES[key].accepts(value)):
        raise invalid_value_error(key, value)
    if is_secret(key) and re.search("[\ud800-\udfff]", "".join(filter(None, value or ()))):
        raise ConfigError(key, "the value is not UTF-8; use letters and digits")


def is_secret(key: str) -> bool:
    """Return True if the value of a key must not appear on a screen or in a log."""
    return key.endswith(("secret", "token"))


def is_file(key: str) -> bool:
    """Return True if the value of a key is the path of a file."""
    return key.endswith(_FILE_KEYS)


def is_text_setting(key: str) -> bool:
    """Return True if the value of a key is a name, a path or a secret."""
    return is_secret(key) or is_file(key) or key.endswith(_NAME_KEYS)


def invalid_value_error(key: str, value: object) -> ConfigError:
    """Return the error for a value that is not valid for `key`."""
    rule = RULES[key]
    label = "the value" if is_secret(key) else describe_value(value)
    if (
        is_text_setting(key)
        and value is not None
        and not isinstance(value, str | list | tuple | dict)
    ):
        return ConfigError(key, f"{label} is not text; put it in quotes")
    if isinstance(value, str) and has_unexpanded_variable(value):
        return ConfigError(key, f"{label} {UNEXPANDED_VARIABLE}")
    is_padded = isinstance(value, str) and value != value.strip()
    if is_padded and key.endswith(_NAME_KEYS) and rule.accepts(str(value).strip()):
        return ConfigError(key, f"{label} begins or ends with white space; remove it")
    if key == "advertise.names" and isinstance(value, list | tuple):
        invalid_names = (
            name for name in value if not (isinstance(name, str) and rule.accepts([name]))
        )
        return ConfigError(
            key,
            f"{describe_value(next(invalid_names, value))} is not a host name; use {rule.hint}, "
            "without a port",
        )
    if key == "http.trusted_proxies" and isinstance(value, list | tuple):
        entry = describe_value(
            next((network for network in value if not _is_network(network)), value)
        )
        problem = "is not an IP address, or a network whose host bits are zero"
        return ConfigError(key, f"{entry} {problem}; use {rule.hint}")
    return ConfigError(key, f"{label} is not {rule.description}; use {rule.hint}")


def quantity_error(error: MalformedQuantity) -> ConfigError:
    """Return the error for a value that looks like a quantity, but cannot be read."""
    if has_unexpanded_variable(error.value):
        return ConfigError(error.path, f"{describe_value(error.value)} {UNEXPANDED_VARIABLE}")
    return ConfigError(error.path, f"{describe_value(error.value)} {error}")


def describe_value(value: object) -> str:
    """Return the value as it would look in the file, cut to one line of 60 characters."""
    if value is None or isinstance(value, bool):
        return {None: "null", True: "true", False: "false"}[value]
    if isinstance(value, list | tuple):
        return "a list"
    if isinstance(value, Mapping):
        return "a mapping"
    text = repr(value) if isinstance(value, str) else str(value)
    return text if len(text) <= 60 else f"{text[:57]}..."


def check_setting_consistency(config: Config) -> None:
    """Raise `ConfigError` if individually valid values are inconsistent with each other."""
    _check_replication(config.replication)
    _check_gossip(config.gossip)
    if config.cluster.partitions > PARTITIONS_MAX:
        problem = f"{config.cluster.partitions} is above {PARTITIONS_MAX}; use e.g. 1024"
        raise ConfigError("cluster.partitions", problem)
    member_tls = config.cluster.tls
    for section, tls in (("tls", config.tls), ("cluster.tls", member_tls)):
        if (tls.cert is None) != (tls.key is None):
            raise ConfigError(section, "needs both cert and key, or neither")
    if member_tls.cert is not None and member_tls.ca is None:
        raise ConfigError("cluster.tls.ca", "is missing; give the CA that signed the certificates")
    for key in ("secret", "admin_token", "metrics_token"):
        if None not in (getattr(config.cluster, key), getattr(config.cluster, f"{key}_file")):
            raise ConfigError(f"cluster.{key}_file", f"conflicts with cluster.{key}; keep one")
    _check_metadata_dir(config.node)
    _check_bootstrap(config.bootstrap)
    _check_addresses(config)
    _check_ranges(config)
    _check_processes(config)
    _check_fits_gossip_packet(member_config(config, config.node.processes - 1))


def _check_metadata_dir(node: NodeConfig) -> None:
    """Raise `ConfigError` if the directory is inside one that the node may empty."""
    processes = (member_directory(node.data_dir, index) for index in range(1, PROCESSES_MAX))
    parts = (node.data_dir / "store", node.data_dir / "chunks", *processes)
    for folder in (*parts, *(disk for disk in node.disks if disk != node.data_dir)):
        if node.metadata_dir is not None and node.metadata_dir.is_relative_to(folder):
            problem = f"is inside {folder}; give it a directory of its own, e.g. /mnt/ssd/dynamo"
            raise ConfigError("node.metadata_dir", problem)


def _check_bootstrap(bootstrap: BootstrapConfig) -> None:
    """Raise `ConfigError` unless the bootstrap key is unset, or has an ID and exactly one
    secret."""
    if bootstrap.key_secret and bootstrap.key_secret_file:
        problem = "conflicts with bootstrap.key_secret; keep one"
        raise ConfigError("bootstrap.key_secret_file", problem)
    if bool(bootstrap.key_id) != bool(bootstrap.key_secret or bootstrap.key_secret_file):
        missing_key = "bootstrap.key_secret" if bootstrap.key_id else "bootstrap.key_id"
        raise ConfigError(missing_key, "is missing; a key needs an id and a secret")


def _check_processes(config: Config) -> None:
    """Raise `ConfigError` if the process count exceeds the memory, port or name length limits."""
    count = config.node.processes
    memory_bytes = config.limits.memory_bytes
    if memory_bytes < count * MEMORY_BYTES_MIN:
        raise ConfigError(
            "limits.memory_bytes",
            f"{memory_bytes} is too little for {count} processes, which share it; use "
            f"{count * MEMORY_BYTES_MIN >> 20}MiB or more, or lower node.processes",
        )
    last_process = member_config(config, count - 1)
    for key in ("listen", "advertise"):
        if getattr(last_process, key).cluster.port > 65535:
            raise ConfigError(
                f"{key}.cluster",
                f"leaves no ports for {count} processes; use a port up to "
                f"{65535 - (count - 1) * PORT_STEP}",
            )
    if len(last_process.node.name.encode()) > NAME_BYTES_MAX:
        raise ConfigError("node.name", f"is too long for {count} processes; shorten it by 3 bytes")


def _check_ranges(config: Config) -> None:
    """Raise `ConfigError` for an out-of-range number, such as an interval that would busy-loop."""
    for key, rule in RULES.items():
        value = attrgetter(key)(config)
        low, high = _RANGES.get(key, SECONDS_RANGE if rule.description == _SECONDS else (-inf, inf))
        if isinstance(value, int | float) and not low <= value <= high:
            problem = f"{value} is out of range; use a number from {low} to {high}, {rule.hint}"
            raise ConfigError(key, problem)


def _check_fits_gossip_packet(config: Config) -> None:
    """Raise `ConfigError` if this node's names and addresses do not fit into a gossip packet."""
    node = config.node
    advertise = config.advertise
    member = MemberRecord(
        node.name,
        IDENTITY_MAX,
        str(advertise.cluster),
        INCARNATION_MAX - 1,
        api=str(advertise.api),
        zone=node.zone,
        weight=node.weight,
        meta=bytes(16),
        layout=VERSION_MAX - 1,
        synced=VERSION_MAX - 1,
    )
    if validation_error(member):
        problem = "and node.zone and the advertised addresses are too long together; shorten them"
        raise ConfigError("node.name", problem)


def _check_replication(replication: ReplicationConfig) -> None:
    for key, count in (("r", replication.r), ("w", replication.w)):
        if count != "quorum" and count > replication.n:
            raise ConfigError(
                f"replication.{key}",
                f"{count} is above replication.n; use quorum or at most {replication.n}",
            )


def _check_gossip(gossip: GossipConfig) -> None:
    interval = gossip.probe_interval
    timeout = gossip.probe_timeout
    if interval is not None and timeout is not None and timeout >= interval:
        raise ConfigError(
            "gossip.probe_timeout",
            f"{timeout} is not below gossip.probe_interval; use less than {interval}",
        )
    try:
        gossip.settings()
    except ValueError as error:
        rule = str(error).rpartition("that ")[2]
        problem = f"the timings are inconsistent; choose them so that {rule}"
        raise ConfigError("gossip", problem) from None


def _check_addresses(config: Config) -> None:
    ports = [(key, getattr(config.listen, key)) for key in ("api", "cluster", "s3", "admin")]
    for (key_a, address_a), (key_b, address_b) in combinations(ports, 2):
        if address_a is None or address_b is None or address_a.port != address_b.port:
            continue
        if address_a.host == address_b.host or address_a.is_wildcard or address_b.is_wildcard:
            problem = f"{address_b} collides with listen.{key_a}; use another port"
            raise ConfigError(f"listen.{key_b}", problem)
    remote_addresses = [
        ("advertise.api", config.advertise.api),
        ("advertise.cluster", config.advertise.cluster),
        *(("cluster.seeds", seed) for seed in config.cluster.seeds),
    ]
    if config.advertise.s3 is not None:
        remote_addresses.append(("advertise.s3", config.advertise.s3))
    for key, address in remote_addresses:
        if address.is_wildcard:
            advice = f"an address that others reach, e.g. 192.0.2.10:{address.port}"
            if key == "cluster.seeds" or address != getattr(config.listen, key.partition(".")[2]):
                raise ConfigError(key, f"{address} is a wildcard address; use {advice}")
            listen = key.replace("advertise", "listen")
            raise ConfigError(key, f"is needed, because {listen} is {address}; give {advice}")
