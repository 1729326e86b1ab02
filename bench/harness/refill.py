"""Uploads files, and tells when an emptied node has them again."""

import json
import os
import time

from bench.harness.nodes import Process, require


def upload(node: Process, files: int, size: int) -> float:
    """Upload files with new bytes. Return the seconds that their requests took."""
    node.require("PUT", "/v1/buckets/bench")
    seconds = 0.0
    for number in range(files):
        body, began = os.urandom(size), time.monotonic()
        require(node.port, "PUT", f"/v1/buckets/bench/objects/{number}", body, tls=node.tls)
        seconds += time.monotonic() - began
    return seconds


def is_idle(node: Process) -> bool:
    return json.loads(node.require("GET", "/v1/background"))["admission"]["foreground_p99"] is None


def has_recovered(node: Process, files: int) -> bool:
    members = json.loads(node.require("GET", "/v1/cluster"))["members"]
    (own,) = (member for member in members if member["name"] == node.name)
    return own["objects"] == files and not own["refill"]
