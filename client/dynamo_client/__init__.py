"""The Python client of dynamo, without the node. It has the same names as `dynamo.client`."""

from .client import *  # noqa: F403
from .client import __all__ as __all__
