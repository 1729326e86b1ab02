"""The configuration of a node: one YAML file, which is read and checked once at the start.

`load` reads the file, and `build` makes the same `Config` from a mapping, for tests and the
simulator. A `Config` never changes. Its sections are handed to the parts of the node that need
them.

If anything is wrong with the file, a `ConfigError` is raised. Its text is one line with the file,
the key, the problem and what would be right. `conf/node.yaml` explains every key.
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
