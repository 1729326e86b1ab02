"""Lets schemathesis check a node against its `/openapi.json`.

    python -m tests.support.conformance --seed 7 --examples 200

The nodes run on a simulated network, so they cannot dial any real address, and a request that waits
costs no time. Each address in a generated body is replaced by that of a second site there.

This is a program of its own, because schemathesis changes how hypothesis draws for all other tests.
"""

import argparse
import gc
import re
import sys
from collections import Counter
from copy import deepcopy
from io import BytesIO
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import hypothesis
import requests
import schemathesis
from hypothesis import strategies as st
from requests.adapters import HTTPAdapter
from schemathesis import GenerationMode, checks
from schemathesis.core import NOT_SET
from urllib3 import HTTPResponse

from dynamo.text.manage_header import MANAGE_HEADER, manage_headers
from tests.support import scripted_operations
from tests.support.cluster import API_PORT
from tests.support.examples import ignore_source_constants
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, request_of
from tests.support.sites import Site

ADDRESS_FIELDS = re.compile("url|proxy|endpoint|address|host")
NOT_NOW = ("quorum_not_met", "not_implemented", "bucket_full", "settings_full")
"""Codes of the statuses from 500 on that a request may ask for, as with more copies than nodes."""

QUOTED_BOOLEAN = re.compile(r": '(true|false|yes|no|on|off|1|0)'")
"""A node accepts these in JSON, but the document omits them, so that clients get plain types."""

CHECKS = (
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
)
NAMED = {
    "remove_bucket": "bucket",
    **dict.fromkeys(("update_file", "delete_file", "read_file"), "key"),
}
"""The kind of thing that the field `name` stands for, by operation, if it must exist."""


class SimulatedNetwork(HTTPAdapter):
    """Carries the requests of `requests` to a site, whatever their host is."""

    def __init__(self, site: Site) -> None:
        super().__init__()
        self._site = site

    def send(self, request: Any, *_: Any, **__: Any) -> requests.Response:  # type: ignore[override]
        body = request.body.encode() if isinstance(request.body, str) else request.body or b""
        fields = {
            name: value.encode("latin-1") if isinstance(value, str) else value
            for name, value in request.headers.items()
            if name != "Content-Length"
        }
        sent = request_of(request.method, request.path_url, body, fields)
        if MANAGE_HEADER not in request.headers:  # The simulated client has added it.
            sent = sent.replace(f"{MANAGE_HEADER}: true\r\n".encode(), b"", 1)
        answer = self._exchange(sent)
        raw = HTTPResponse(
            BytesIO(answer.body),
            # A file comes as it was stored, whatever encoding its sender has claimed.
            {name: value for name, value in answer.headers.items() if name != "content-encoding"},
            answer.status,
            preload_content=False,
            request_method=request.method,
        )
        return self.build_response(request, raw)

    def _exchange(self, sent: bytes) -> Answer:
        return self._site.send(sent, port=API_PORT)


class DirectConnection(SimulatedNetwork):
    """Reads each response until the node closes the connection, which is how a stream ends."""

    def _exchange(self, sent: bytes) -> Answer:
        return self._site.read_stream(sent)


class Subject:
    """A cluster with keys, and with a bucket, a file, a mirror and so on for requests to name."""

    def __init__(self) -> None:
        self.site = Site(size=2, **WITH_KEYS)
        self.mock = Site(self.site, 2)
        self.key = self.site.make_key("owner")
        self.credentials = {"accessKey": "{id}.{secret}".format(**self.key), "adminToken": ADMIN}
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.adapters.clear()
        self.session.mount("http://", SimulatedNetwork(self.site))
        self.known: dict[str, str] = {}
        self._numbers = count()

    def call(self, credential: str, method: str, path: str, body: Any = None) -> Any:
        headers = {"Authorization": f"Bearer {self.credentials[credential]}"}
        headers |= manage_headers(method, path)
        answer = self.session.request(method, f"http://localhost{path}", json=body, headers=headers)
        assert answer.ok, (path, answer.text)
        return answer.json() if answer.content else None

    def furnish(self, bucket: str) -> None:
        """Make things anew, because the requests so far may have deleted or spoilt them."""
        path = f"/v1/buckets/{bucket}"
        self.call("accessKey", "PUT", path)
        self.call("accessKey", "PATCH", path, {"conflicts": "latest", "quorum": "strict"})
        self.call("accessKey", "PUT", f"{path}/settings", {"versioning": "on"})
        self.call("accessKey", "PUT", f"{path}/objects/file", "content")
        self.call("adminToken", "PUT", "/v1/remotes/mock", {"url": self.mock.url})
        self.known = {"bucket": bucket, "key": "file", "remote": "mock", "task": "scrub"}
        self.call("adminToken", "PUT", "/v1/webhooks/hook", {"url": self.mock.url})
        self.known["webhook"] = "hook"

    def make_deleted_bucket(self) -> str:
        """Delete a new bucket with a file in it, and return its name."""
        name = f"deleted-{next(self._numbers)}"
        self.call("accessKey", "PUT", f"/v1/buckets/{name}")
        self.call("accessKey", "PUT", f"/v1/buckets/{name}/objects/file", "content")
        self.call("accessKey", "DELETE", f"/v1/buckets/{name}?recursive=true")
        return name

    def aim(self, case: Any) -> None:
        """Let a request name things that exist, which generated names never do."""
        path, known = case.operation.path, dict(self.known)
        if "{key_id}" in path:
            known["key_id"] = self.site.make_key("other")["id"]
        if "{mirror_id}" in path:
            mirrors = f"/v1/buckets/{known['bucket']}/mirrors"
            known["mirror_id"] = self.call("accessKey", "POST", mirrors, {"remote": "mock"})["id"]
        if path.startswith("/v1/deleted-buckets/"):
            known["bucket"] = self.make_deleted_bucket()
        kind = NAMED.get(case.operation.definition.raw["operationId"], "")
        known["name"] = known.get(kind, "new")
        if path == "/v1/ring/plan" and not case.query:
            case.query = {"join": "new"}
        if path.endswith("/restore") and case.body in ({}, NOT_SET):
            case.body, case.media_type = {"key": "file"}, "application/json"
        if path == "/v1/cluster/leave" and case.body in ({}, NOT_SET):
            case.body, case.media_type = {"force": True}, "application/json"
        if path == "/v1/snapshot/hold" and case.method == "PUT" and not invalid_parts(case):
            case.body, case.media_type = {"seconds": 1}, "application/json"
        if path.endswith("/zip") and "names" not in str(case.body):
            case.query = {}
        case.path_parameters = {
            name: {**known, "file": "style.css"}.get(name, value)
            for name, value in case.path_parameters.items()
        }
        if isinstance(case.body, dict):
            case.body = {name: known.get(name, value) for name, value in case.body.items()}
        if "/parts/" in path:
            self._aim_at_upload(case)
        if "/move/" in path:
            self.call("accessKey", "PUT", f"/v1/buckets/{known['bucket']}/objects/file", "content")
            case.path_parameters["key"] = "moved"
        if path == "/v1/buckets/{bucket}" and case.method == "DELETE" and not case.query:
            case.query = {"recursive": "true"}
        if "/versions/" in path and case.method == "DELETE" and isinstance(case.query, dict):
            case.query = {**case.query, "version": "null"}

    def _aim_at_upload(self, case: Any) -> None:
        bucket = f"/v1/buckets/{self.known['bucket']}"
        upload = self.call("accessKey", "POST", f"{bucket}/uploads/file")["upload"]
        part = self.call("accessKey", "PUT", f"{bucket}/parts/file?upload={upload}&part=1", "part")
        if isinstance(case.query, dict):
            case.query = {**case.query, "upload": upload}
        if case.body == {"parts": []}:
            case.body = {"parts": [part]}

    def confine(self, case: Any) -> None:
        """Let a request name no address but the mock's, and let it end."""
        if isinstance(case.body, dict):
            for name, value in case.body.items():
                if ADDRESS_FIELDS.search(name) and isinstance(value, str):
                    case.body[name] = self.mock.url
        query = case.query if isinstance(case.query, dict) else {}
        if case.operation.path == "/v1/events" and not query.get("past"):
            case.query = {**query, "past": 5}  # The stream has no end.
        if re.fullmatch(r"\d{1,9}(\.\d*)?", str(query.get("wait"))):
            query["wait"] = min(float(query["wait"]), 0.1)


def invalid_parts(case: Any) -> dict[str, Any]:
    """Return copies of the parts of a request that break the description, by attribute."""
    return {
        place.container_name: deepcopy(getattr(case, place.container_name))
        for place, part in case.meta.components.items()
        if part.mode.is_negative
    }


def check_operation(subject: Subject, operation: Any, seed: int, examples: int) -> Counter[int]:
    """Send valid and invalid requests. Return the statuses, or raise the first contradiction."""
    statuses = Counter[int]()
    schemes = [name for each in operation.definition.raw["security"] for name in each]
    credential = next((subject.credentials[n] for n in schemes if n in subject.credentials), "")
    mostly = st.sampled_from([True, True, True, False])
    modes = [operation.as_strategy(mode) for mode in GenerationMode]

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=examples,
        database=None,
        deadline=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(st.one_of(modes), mostly, mostly)
    def check(case: Any, is_aimed: bool, has_credential: bool) -> None:
        invalid = invalid_parts(case)
        if credential == ADMIN and (case.headers or {}).get(MANAGE_HEADER) != "true":
            invalid.pop("headers", None)  # The document cannot say that this token needs none.
        if is_aimed:
            subject.aim(case)
        subject.confine(case)
        is_invalid = any(getattr(case, name) == part for name, part in invalid.items())
        if "body" in invalid and QUOTED_BOOLEAN.search(repr(case.body)):
            is_invalid = False
        wanted = (*CHECKS, "negative_data_rejection") if is_invalid else CHECKS
        headers = {"Authorization": f"Bearer {credential}"} if has_credential else {}
        answer = case.call("http://localhost", subject.session, headers, allow_redirects=False)
        statuses[answer.status_code] += 1
        case.validate_response(answer, [getattr(checks, name) for name in wanted])
        if answer.status_code >= 500 and case.method != "HEAD":
            told = answer.json()
            has_left = case.operation.path == "/v1/cluster/leave" and min(statuses) < 300
            codes = (*NOT_NOW, "not_ready") if has_left else NOT_NOW
            assert told.get("code", told.get("error")) in codes, (case.as_curl_command(), told)

    check()
    return statuses


def check_scripted(schema: Any, data_dir: Path, disk: Path) -> None:
    """Check the responses to `scripted_operations`, and print a line for each."""
    site = scripted_operations.make_site(data_dir)

    def send(method: str, path: str, body: bytes, **variables: str) -> bytes:
        headers = {"Authorization": f"Bearer {ADMIN}"}
        known = {"key_id": "imported", "issuer": "idp", **variables}
        names = {name: value for name, value in known.items() if f"{{{name}}}" in path}
        url = f"http://localhost{path.format(**names)}"
        request = requests.Request(method, url, headers, data=body)
        adapter = DirectConnection if path in scripted_operations.STREAMS else SimulatedNetwork
        answer, operation = adapter(site).send(request.prepare()), schema[path][method]
        assert answer.ok, (path, answer.text)
        case = operation.Case(path_parameters=names)
        case.validate_response(answer, [getattr(checks, name) for name in CHECKS])
        print(operation.definition.raw["operationId"], f"{answer.status_code}:1")
        return answer.content

    scripted_operations.back_up_and_restore(send)
    scripted_operations.migrate(send)
    scripted_operations.export_set_aside(send, site)
    scripted_operations.settle_merge_conflict(send, site)
    scripted_operations.lock_file(send, site)
    scripted_operations.sign_in(send, site)
    scripted_operations.administer(send, site, disk)
    site = scripted_operations.make_site(data_dir)
    scripted_operations.merge_store(send, site)


def main() -> int:
    """Check all operations, print a line for each, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--examples", type=int, default=6, help="requests for each operation")
    parser.add_argument("--only", default="", help="a part of the operations' names")
    given = parser.parse_args()
    ignore_source_constants()
    gc.set_threshold(50_000, 20, 50)  # By default, collections take an eighth of the time.
    subject, failed = Subject(), 0
    config = schemathesis.Config.from_dict({"generation": {"with-security-parameters": False}})
    # A list with too many items may exceed the size limit of the body first.
    config.projects.default.checks.negative_data_rejection.expected_statuses.append("413")
    document = subject.call("accessKey", "GET", "/openapi.json")
    schema = schemathesis.openapi.from_dict(document, config=config)
    schema.validate()
    checks.load_all_checks()
    found = (each.ok() for each in schema.get_all_operations())  # type: ignore[union-attr]
    operations = {each.definition.raw["operationId"]: each for each in found}
    # A node that has left serves no further requests.
    for name in sorted(operations, key=lambda name: name == "leave_cluster"):
        if given.only in name:
            subject.furnish(name.replace("_", "-"))
            try:
                statuses = check_operation(subject, operations[name], given.seed, given.examples)
                print(name, *(f"{status}:{statuses[status]}" for status in sorted(statuses)))
            except (AssertionError, BaseExceptionGroup) as error:
                print(name, "FAILED", *getattr(error, "exceptions", ()), error)
                failed += 1
    with TemporaryDirectory() as data_dir, TemporaryDirectory() as disk:
        check_scripted(schema, Path(data_dir), Path(disk))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
