"""Tells the user of `dynamo mv` how much space the copies need, on disk and in the quota."""

from __future__ import annotations

import shlex
from contextlib import suppress
from math import ceil

from dynamo.cli.copying.move_plan import MovePlan
from dynamo.cli_support.session import warn
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.upload_limits import MIB
from dynamo.text.phrases import escape_control_chars, format_seconds, render_size

_UNCODED_BYTES_MAX = MIB


def warn_of_replicas(client: NodeClient, plan: MovePlan) -> None:
    """Warn if large files go to a bucket with erasure coding, where they begin as replicas."""
    with suppress(Failure):  # The move needs no permission to see the bucket.
        code = client.request("GET", f"{plan.target.bucket_url}/code").json()
        if code["in_use"] == "off":
            return
        if large_bytes := sum(size for size in plan.sizes() if size > _UNCODED_BYTES_MAX):
            warn(
                "Moved files are stored as full replicas until erasure coding converts them, after "
                f"{format_seconds(code['after_s'])}. Until then they need "
                f"{render_size(large_bytes * code['copies'])} of disk space instead of "
                f"{render_size(large_bytes * code['disk_per_byte'])}. If space is short, move a "
                "part at a time."
            )


def advise_on_quota(client: NodeClient, plan: MovePlan) -> str:
    """Name a quota that suffices even if the sources stay as old versions."""
    quota = "SIZE"
    with suppress(Failure):
        bucket = client.request("GET", plan.target.bucket_url).json()
        # The count of bytes may lag behind.
        used_bytes = max(bucket["max_bytes"] or 0, bucket["bytes"] or 0)
        quota = f"{ceil((used_bytes + sum(plan.sizes())) / MIB)}MiB"
    name = shlex.quote(escape_control_chars(plan.target.bucket))
    return (
        "A file is copied before it is deleted, so the quota needs room for the copy. Delete other "
        f"files, or raise it with `dynamo bucket set {name} --max {quota}`. Then move again."
    )
