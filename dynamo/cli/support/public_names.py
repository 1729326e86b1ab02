"""Tells a user in a node's container that a printed URL may not work outside it."""

import os
import re
from urllib.parse import urlsplit

from dynamo.cli.support.session import warn


def warn_if_internal(url: str, remedy: str) -> None:
    """Warn if the environment gives the node host names for clients, and the URL has another."""
    names = re.findall(r"[\w.:-]+", os.environ.get("DYNAMO_ADVERTISE_NAMES", "").lower())
    host = urlsplit(url).hostname
    if names and host not in names:
        warn(t"Other machines may not reach {host}. If they use {' or '.join(names)}, {remedy}.")
