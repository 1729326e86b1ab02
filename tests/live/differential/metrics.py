"""Records the type and the label names of each metric of one build."""

import re

from prometheus_client.parser import text_string_to_metric_families

from tests.live.differential.node import ClientRequest, Node
from tests.live.differential.outcomes import AT_LIMIT, Outcome

_MEASURED_LATER = re.compile(r"dynamo_disk_(sync_seconds|(size|free)_bytes|(free_)?inodes)")
"""These appear after their first measurement, so chance decides whether a new node has them."""


def read_metrics(node: Node) -> dict[str, Outcome]:
    for line in ("PUT /bucket", "PUT /bucket/file", "GET /bucket/file", "DELETE /bucket/file"):
        node.require(ClientRequest(*line.split()))
    facts = {}
    for family in text_string_to_metric_families(node.administer("GET /metrics").body.decode()):
        if family.name.startswith("dynamo_") and not _MEASURED_LATER.fullmatch(family.name):
            labels = sorted({name for sample in family.samples for name in sample.labels})
            facts[f"{family.name}/type"] = family.type
            facts[f"{family.name}/labels"] = labels if family.samples else AT_LIMIT
    assert facts["dynamo_s3_requests/labels"] != AT_LIMIT
    return {"metrics": Outcome(True, 200, facts)}
