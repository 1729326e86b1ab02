"""`/openapi.json` has each route of a node, and the node answers as it says."""

import json
import re
import subprocess
import sys
from typing import Any

import pytest

from dynamo.client.login import Login
from dynamo.http.route_description import UNDESCRIBED, description_of
from dynamo.rest.openapi.document import BUCKET_DELETES, FILE_WRITES
from tests.support.cluster import API_PORT
from tests.support.processes import ROOT
from tests.support.random_seeds import repetition
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN, WITH_KEYS, S3Cluster


@pytest.fixture(scope="module")
def node() -> S3Cluster:
    return S3Cluster(1, **WITH_KEYS)


@pytest.fixture(scope="module")
def document(node: S3Cluster) -> Any:
    return json.loads(node.ask("GET", "/openapi.json", port=API_PORT).body)


def operations(document: Any) -> dict[tuple[str, str], Any]:
    return {
        (method.upper(), path): operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }


@pytest.mark.long
def test_the_command_sends_the_admin_token_first_where_no_key_will_do(document: Any) -> None:
    login = Login("", "key", "token")
    assert [
        path
        for (_, path), operation in operations(document).items()
        if operation.get("security") == [{"adminToken": []}]
        and login.credentials("http://localhost", path)[0] != "token"
    ] == []


def test_each_route_is_in_the_document(document: Any) -> None:
    routes = {
        (method, re.sub(r"<(?:rest:)?(\w+)>", r"{\1}", rule.rule))
        for api in find_apis()
        for rule in api.app.url_map.iter_rules()
        for method in rule.methods - {"HEAD"}
    }
    assert document["openapi"] == "3.1.0"
    assert ("POST", "/create/file/") in routes
    assert {each for each in operations(document) if each[0] != "HEAD"} == routes


def test_each_route_is_described_and_has_a_name_of_its_own(document: Any) -> None:
    handlers = [each for api in find_apis() for each in api.app.endpoints.items()]
    assert [name for name, each in handlers if description_of(each) is UNDESCRIBED] == []
    assert [name for name, each in handlers if not each.__doc__] == []
    names = [operation["operationId"] for operation in operations(document).values()]
    assert len(set(names)) == len(names)


def test_no_two_structs_have_the_same_name(document: Any) -> None:
    """The second would get an underscore, also in generated clients."""
    assert [name for name in document["components"]["schemas"] if name.endswith("_")] == []


def test_fields_have_their_docstrings(document: Any) -> None:
    field = document["components"]["schemas"]["FilePage"]["properties"]["next"]
    assert field["description"] == "The `start_after` for the next page, null on the last one."


def test_optional_fields_of_requests_get_plain_optional_types(document: Any) -> None:
    schemas = document["components"]["schemas"]
    pending = [operation.get("requestBody") for operation in operations(document).values()]
    while pending:
        text = json.dumps(pending.pop())
        assert '"default":' not in text
        pending += [schemas[name] for name in re.findall(r"#/components/schemas/(\w+)", text)]
    field = schemas["MoveSource"]["properties"]["overwrite"]
    assert field["type"] == "boolean"
    assert field["description"].endswith("Default: `true`.")


def test_the_document_says_what_the_admin_token_can_do(document: Any) -> None:
    description = document["components"]["securitySchemes"]["adminToken"]["description"]
    assert "can back up and restore every file" in description
    for (_, path), operation in operations(document).items():
        if operation["tags"] == ["Buckets"] or path.endswith("/bucket/"):
            assert {"adminToken": []} in operation["security"], path


def test_feature_errors_are_documented_on_their_routes(document: Any) -> None:
    for code, names in ("bucket_full", FILE_WRITES), ("bucket_locked", BUCKET_DELETES):
        told = [each for each in operations(document).values() if code in json.dumps(each)]
        assert {each["operationId"] for each in told} >= set(names)


@pytest.mark.long
def test_only_an_open_node_says_that_credentials_are_optional(document: Any) -> None:
    of_open = json.loads(S3Cluster(1).ask("GET", "/openapi.json", port=API_PORT).body)
    assert document["paths"]["/v1/keys"]["get"]["security"] == [{"adminToken": []}]
    assert of_open["paths"]["/v1/keys"]["get"]["security"] == [{"adminToken": []}, {}]


def test_a_client_that_has_the_document_does_not_get_it_again(node: S3Cluster) -> None:
    known = {"If-None-Match": node.ask("GET", "/openapi.json", port=API_PORT).headers["etag"]}
    assert node.ask("GET", "/openapi.json", headers=known, port=API_PORT).status == 304


def test_a_dry_run_checks_the_documented_limit_of_the_idempotency_key(node: S3Cluster) -> None:
    headers = {"Authorization": f"Bearer {ADMIN}", "Idempotency-Key": "k" * 1000}
    response = node.ask("PUT", "/v1/buckets/new", b'{"dry_run": true}', headers, port=API_PORT)
    assert json.loads(response.body)["code"] == "bad_header"


def test_the_reference_explains_each_status_of_an_error(document: Any) -> None:
    page = (ROOT / "docs/reference/errors.md").read_text()
    explained = {int(status) for status in re.findall(r"\b[45]\d\d\b", page)}
    told = {int(status) for each in operations(document).values() for status in each["responses"]}
    assert explained == {405, *(status for status in told if status >= 400)}


@pytest.mark.long
@pytest.mark.parametrize("examples", [10, repetition(100)])
def test_schemathesis_finds_no_response_that_contradicts_the_document(
    document: Any, examples: int
) -> None:
    command = [sys.executable, "-m", "tests.support.conformance", f"--examples={examples}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    succeeded = set(re.findall(r"^(\w+) (?:2\d\d|303):", done.stdout, re.M))
    names = {operation["operationId"] for operation in operations(document).values()}
    assert names == succeeded, "A new operation needs `Subject.aim` or `scripted_operations`."
