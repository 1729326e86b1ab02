"""The routes of the API port, found in the source and not through a node."""

from __future__ import annotations

from importlib import import_module
from pkgutil import walk_packages
from typing import Any

import dynamo.api
from dynamo.api.peer_api import PeerApi
from dynamo.api.s3.s3_api import S3Api

OTHER_PORTS = (PeerApi, S3Api)


def find_apis() -> list[Any]:
    """Return every class with routes of the API port."""
    found = {
        name: api
        for module in walk_packages(dynamo.api.__path__, "dynamo.api.")
        for name, api in vars(import_module(module.name)).items()
        if isinstance(api, type) and "app" in vars(api) and api not in OTHER_PORTS
    }
    return [found[name] for name in sorted(found)]
