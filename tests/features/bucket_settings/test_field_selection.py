"""A request may name every field of a bucket's settings."""

import json

from dynamo.features.bucket_settings.permissions import READ_ACTIONS
from tests.features.bucket_settings.test_permissions import PATH, node  # noqa: F401


def test_all_fields_can_be_selected_at_once(node):  # noqa: F811
    answer = node.rest("GET", f"{PATH}?only={','.join(READ_ACTIONS)}")
    assert json.loads(answer.body).keys() == READ_ACTIONS.keys()
