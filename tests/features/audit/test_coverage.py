"""No route can change state without an audit entry, unless it declares why."""

import re
from collections.abc import Iterator
from unittest.mock import patch

from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.s3 import api as s3_api
from dynamo.features.s3.operations import OperationTable
from dynamo.http.route_description import description_of
from tests.support.routes import find_apis
from tests.support.s3_commands import CommandedS3Cluster
from tests.support.sources import ROOT

SAFE_METHODS = {"GET", "HEAD", "OPTIONS"}

WRITERS_WITHOUT_EDITOR = {
    "features/backup/catalog.py": "its routes use `report_recovery`",
    "features/merge_conflicts/service.py": "its route uses `report_recovery`",
    "features/migration/buckets.py": "its routes use `report_recovery`",
    "features/bootstrap/service.py": "creates the buckets of the node's configuration",
    "features/feed/reader.py": "renews a subscription, which is no setting",
    "features/mirrors/replicator.py": "stores the progress of a mirror",
}


def is_recorded(store: CommandedS3Cluster, send, *request: str) -> bool:
    """Send an invalid request, which has an entry only if its route is audited."""
    last_entries = store.read("/v1/audit?limit=1")["entries"]
    assert send(*request).status not in (401, 403), request
    return store.read("/v1/audit?limit=1")["entries"] != last_entries


def find_rest_routes() -> Iterator[tuple[str, str, str]]:
    for api in find_apis():
        for rule in api.app.url_map.iter_rules():
            for method in rule.methods - SAFE_METHODS:
                yield method, rule.rule, description_of(api.app.endpoints[rule.endpoint]).unaudited


def test_each_route_of_both_apis_is_audited_or_exempt() -> None:
    with patch.object(s3_api, "OperationTable", wraps=OperationTable) as table:
        store = CommandedS3Cluster(1, access="open")
    routes = [(method, rule) for method, rule, reason in find_rest_routes() if not reason]
    assert ("PUT", "/v1/buckets/<bucket>/settings") in routes
    for method, rule in routes:
        path = re.sub("<.*?>", "none", rule)
        assert is_recorded(store, store.rest, method, f"{path}?invalid=1"), (method, rule)
    operations = [op for op in table.call_args.args[0] if op.method not in SAFE_METHODS]
    assert {"PutObjectRetention", "PutBucketWebsite"} < {op.action for op in operations}
    for operation in operations:
        path = f"{operation.path.replace('bucket', 'x')}?{operation.sub_resources}"
        assert is_recorded(store, store.s3, operation.method, path) != bool(operation.unaudited)
        assert not (operation.unaudited and ACTIONS[operation.action].need == "configure")


def test_requests_change_buckets_only_through_the_editor() -> None:
    call = re.compile(r"(coordinator|buckets)\.((create|put)_bucket|change_(documents|settings))\(")
    writers = {
        str(path.relative_to(ROOT / "dynamo"))
        for package in ("rest", "ops", "features")
        for path in (ROOT / "dynamo" / package).rglob("*.py")
        if call.search(path.read_text())
    }
    assert writers == {"rest/bucket_editor.py", *WRITERS_WITHOUT_EDITOR}


def test_routes_change_keys_only_through_a_recording_view() -> None:
    call = re.compile(r"self\._?keys\.(make|create|rotate|change|set_\w+y|revoke|(dis)?allow)\(")
    routes = (ROOT / "dynamo/features").rglob("*api.py")
    assert [path.name for path in routes if call.search(path.read_text())] == []
