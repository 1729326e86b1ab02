"""The report of `dynamo doctor` on the releases to which a cluster can be rolled back."""

from collections.abc import Iterator

from dynamo import api
from dynamo.api.cluster import ClusterJson
from dynamo.cli.host_checks import CheckResult
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import format_names

_OLDEST_RELEASE_TEXT = "The oldest release that can run this cluster is"


def has_mixed_releases(cluster: ClusterJson) -> bool:
    """Return True if the members in `/v1/cluster` report different releases."""
    members = (member for member in cluster.members if member.liveness != "left")
    return len({member.version for member in members if member.version}) > 1


def check_rollback(client: NodeClient) -> Iterator[CheckResult]:
    """Yield the oldest possible release, and what prevents an older one."""
    try:
        report = client.call(api.maintenance.get_rollback()).value
    except Failure as failure:
        yield CheckResult("note", f"{_OLDEST_RELEASE_TEXT} unknown. {failure.message}")
        return
    yield CheckResult("note", f"{_OLDEST_RELEASE_TEXT} {report.oldest_release or 'unknown'}.")
    for member, reason in report.unchecked.items():
        yield CheckResult("note", f"{member} {reason}.")
    for obstacle in report.obstacles:
        message = f"Needs {obstacle.needs} ({format_names(obstacle.nodes)}): {obstacle.reason}"
        if obstacle.remedy:
            yield CheckResult("note", message, obstacle.remedy)
        else:
            yield CheckResult("note", f"{message} This is permanent.")
            break  # The rest only limit a rollback that cannot happen.
