"""Node configuration: a YAML file and environment variables, validated once at startup.

`load` reads the file. `build` creates the same immutable `Config` from a mapping, for tests and the
simulator. Errors are one-line `ConfigError`s with the file, the key, the problem and the fix.
`conf/node.yaml` documents every key.
"""

from dynamo.config.parsing import build
from dynamo.config.schema import Config, ConfigError, LifecycleConfig, LogConfig
from dynamo.config.yaml_file import load
from dynamo.kernel.settings import (
    Address,
    AdvertiseConfig,
    ClusterConfig,
    GossipConfig,
    LimitsConfig,
    ListenConfig,
    NodeConfig,
    RepairConfig,
    ReplicationConfig,
)

__all__ = [
    "Address",
    "AdvertiseConfig",
    "ClusterConfig",
    "Config",
    "ConfigError",
    "GossipConfig",
    "LifecycleConfig",
    "LimitsConfig",
    "ListenConfig",
    "LogConfig",
    "NodeConfig",
    "RepairConfig",
    "ReplicationConfig",
    "build",
    "load",
]
