"""Asks a node for the losses of all replicas that no operator has accepted."""

from dynamo import api
from dynamo.api.problem_reports import REPLICAS_LOST
from dynamo.client.node_client import NodeClient


def fetch_known_losses(client: NodeClient, bucket: str | None = None) -> list[str]:
    """Return the messages about such losses, in one bucket or in any."""
    problems = client.call(api.problems.list_problems({"scope": "node"})).value.problems
    return [
        problem.says
        for problem in problems
        if problem.code == REPLICAS_LOST
        and bucket in (None, *(subject.name for subject in problem.subjects))
    ]
