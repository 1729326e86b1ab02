"""Asks a node for the losses of all replicas that no operator has accepted."""

from dynamo.client.node_client import NodeClient
from dynamo.text.problem_reports import REPLICAS_LOST


def fetch_known_losses(client: NodeClient, bucket: str | None = None) -> list[str]:
    """Return the messages about such losses, in one bucket or in any."""
    problems = client.request("GET", "/v1/problems", {"scope": "node"}).json()["problems"]
    return [
        problem["says"]
        for problem in problems
        if problem["code"] == REPLICAS_LOST
        and bucket in (None, *(subject["name"] for subject in problem.get("subjects", ())))
    ]
