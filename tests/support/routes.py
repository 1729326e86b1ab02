"""The routes of the API port, found in the source and not through a node."""

import re
from importlib import import_module
from pkgutil import walk_packages
from typing import Any

import dynamo.features
import dynamo.ops
import dynamo.rest
from dynamo.features.s3.api import S3Api
from dynamo.kernel.peers.api import PeerApi

OTHER_PORTS = (PeerApi, S3Api)


def find_apis() -> list[Any]:
    """Return every class with routes of the API port."""
    found = {
        name: api
        for package in (dynamo.rest, dynamo.ops, dynamo.features)
        for module in walk_packages(package.__path__, f"{package.__name__}.")
        for name, api in vars(import_module(module.name)).items()
        if isinstance(api, type) and "app" in vars(api) and api not in OTHER_PORTS
    }
    return [found[name] for name in sorted(found)]


FILE_ROUTE = re.compile(r" /v1/buckets/\w+/(objects|uploads|parts|copy|move|tags|zip)\b")
"""Finds the routes for files in a line such as `PUT /v1/buckets/box/objects/a`."""

UNMANAGED = re.compile(
    r"(PUT|PATCH) /v1/buckets/\w+|POST /v1/(links|apply/check|sign-in/.*|keys/\w+/check"
    r"|migrations/keys|backup/(changes|listing|records|content|verify))"
)
"""The other requests that need no `Dynamo-Manage`. A file's name must be harmless at each."""
