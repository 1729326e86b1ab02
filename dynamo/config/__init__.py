"""Node configuration: a YAML file and environment variables, validated once at startup.

`load` reads the file. `build` creates the same immutable `Config` from a mapping, for tests and the
simulator. Errors are one-line `ConfigError`s with the file, the key, the problem and the fix.
`conf/node.yaml` documents every key.
"""

from dynamo.config.parsing import build
from dynamo.config.schema import Config, ConfigError
from dynamo.config.yaml_file import load
from dynamo.kernel.settings import Address

__all__ = ["Address", "Config", "ConfigError", "build", "load"]
