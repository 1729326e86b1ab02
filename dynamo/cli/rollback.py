"""The report of `dynamo doctor` on the releases to which a cluster can be rolled back."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dynamo.cli.host_checks import CheckResult
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import format_names

_OLDEST_RELEASE_TEXT = "The oldest release that can run this cluster is"

_WITHOUT_VARIABLES = ("0.1.0", "0.2.0", "0.3.0")
_CONFIG_ADVICE = (
    "Releases before 0.4.0 accept fewer units in settings, and no variables. Check each "
    "configuration with the old release's `dynamo doctor --conf FILE`."
)


def has_mixed_releases(cluster: Mapping[str, Any]) -> bool:
    """Return True if the members in `/v1/cluster` report different releases."""
    members = (member for member in cluster["members"] if member.get("liveness") != "left")
    return len({member["version"] for member in members if member.get("version")}) > 1


def check_rollback(client: NodeClient) -> Iterator[CheckResult]:
    """Yield the oldest possible release, and what prevents an older one."""
    try:
        report = client.get_json_or_none("/v1/rollback")
    except Failure as failure:
        yield CheckResult("note", f"{_OLDEST_RELEASE_TEXT} unknown. {failure.message}")
        return
    if report is None:
        yield CheckResult(
            "note", f"{_OLDEST_RELEASE_TEXT} unknown. Releases before 0.6.0 do not report it."
        )
        return
    oldest_release = report["oldest_release"] or "unknown"
    yield CheckResult(
        "note",
        f"{_OLDEST_RELEASE_TEXT} {oldest_release}.",
        _CONFIG_ADVICE if oldest_release in _WITHOUT_VARIABLES else "",
    )
    for note in report.get("notes", ()):
        yield CheckResult("note", note)
    for member, reason in report["unchecked"].items():
        yield CheckResult("note", f"{member} {reason}.")
    for obstacle in report["obstacles"]:
        message = (
            f"Needs {obstacle['needs']} ({format_names(obstacle['nodes'])}): {obstacle['reason']}"
        )
        if obstacle["remedy"]:
            yield CheckResult("note", message, obstacle["remedy"])
        else:
            yield CheckResult("note", f"{message} This is permanent.")
