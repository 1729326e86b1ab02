"""The rollback report of `dynamo doctor`. It does not affect the exit status."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.cli.host_checks import Finding
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import format_names

_OLDEST = "The oldest release that can run this cluster is"

_WITHOUT_VARIABLES = ("0.1.0", "0.2.0", "0.3.0")
_CHECK_VALUES = (
    "Releases before 0.4.0 accept fewer units in settings, and no variables. Check each "
    "configuration with the old release's `dynamo doctor --conf FILE`."
)


def check_rollback(client: NodeClient) -> Iterator[Finding]:
    """Yield the oldest possible release, and what prevents an older one."""
    try:
        response = client.ask("GET", "/v1/rollback", accept=(404,))
    except Failure as failure:
        yield Finding("note", f"{_OLDEST} unknown. {failure.message}")
        return
    if response.status == 404:
        yield Finding("note", f"{_OLDEST} unknown. Releases before 0.6.0 do not report it.")
        return
    report = response.json()
    oldest_release = report["oldest_release"] or "unknown"
    yield Finding(
        "note",
        f"{_OLDEST} {oldest_release}.",
        _CHECK_VALUES if oldest_release in _WITHOUT_VARIABLES else "",
    )
    for member, reason in report["unchecked"].items():
        yield Finding("note", f"{member} {reason}.")
    for obstacle in report["obstacles"]:
        message = (
            f"Needs {obstacle['needs']} ({format_names(obstacle['nodes'])}): {obstacle['reason']}"
        )
        if obstacle["remedy"]:
            yield Finding("note", message, obstacle["remedy"])
        else:
            yield Finding("note", f"{message} This is permanent.")
