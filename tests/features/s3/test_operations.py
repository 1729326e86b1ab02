"""The table of operations, which the features make together."""

import subprocess
import sys

import pytest

from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.lifecycle import s3_operations as lifecycle
from dynamo.features.mirrors import s3_operations as mirrors
from dynamo.features.object_lock import s3_operations as object_lock
from dynamo.features.s3.api import OPERATIONS
from dynamo.features.webhooks.s3_operations import NotificationOperations
from tests.support.sources import ROOT


def test_each_request_has_one_operation_with_an_action_that_policies_know() -> None:
    of_features = (object_lock, lifecycle, mirrors, NotificationOperations((), None))
    operations = [*OPERATIONS, *(each for feature in of_features for each in feature.operations)]
    assert len({(op.method, op.path, op.sub_resources) for op in operations}) == len(operations)
    for op in operations:
        assert op.action in ACTIONS
        assert op.path in ("/", "/bucket", "/bucket/key")
        assert op.sub_resources == "&".join(sorted(op.sub_resources.split("&")))


@pytest.mark.long
def test_a_node_without_the_port_does_not_load_the_operations() -> None:
    code = "import sys, dynamo.node.node; sys.exit('dynamo.features.s3.call' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0
