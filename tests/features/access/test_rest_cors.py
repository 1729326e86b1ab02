"""What a bucket's CORS rules open under `/v1`, and what they never do."""

import base64
import json

import pytest

from tests.support.keyed_store import api_requests
from tests.support.linked_store import FILES, OWNER, LinkedStore

SITE = "https://app.example"
PAGE = {"Origin": SITE, "Sec_Fetch_Site": "cross-site"}
ALLOWED = "access-control-allow-origin"
ALL_METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")


@pytest.fixture(scope="module")
def stores() -> dict[str, LinkedStore]:
    return {access: LinkedStore(access) for access in ("keys", "open")}


@pytest.fixture(params=["keys", "open"])
def store(stores, request) -> LinkedStore:
    return stores[request.param]


def allow(store, *methods, headers="*", bucket="box"):
    rule = {"origins": [SITE], "methods": methods, "headers": [headers], "exposed": ["ETag"]}
    assert store.rest("PUT", f"/v1/buckets/{bucket}/settings", {"cors": [rule]}).status == 200


def preflight(store, method, target, headers="", origin=SITE):
    return store.visit(
        "OPTIONS",
        target,
        Origin=origin,
        Access_Control_Request_Method=method,
        Access_Control_Request_Headers=headers,
    )


def test_an_allowed_page_uses_links_and_reads_their_errors(store):
    allow(store, "GET", "PUT")
    upload = store.link("new", method="PUT", max_bytes=3)
    answers = [
        preflight(store, "PUT", upload, "Content-Type"),
        store.visit("PUT", upload, b"new", **PAGE),
        store.visit("PUT", upload, b"large", **PAGE),
        store.visit("GET", store.link("new"), Range="bytes=1-", **PAGE),
        store.visit("GET", store.link("absent"), **PAGE),
    ]
    assert [answer.status for answer in answers] == [200, 200, 413, 206, 404]
    assert answers[0].headers["access-control-allow-headers"] == "content-type"
    for answer in answers:
        assert answer.headers[ALLOWED] == SITE
        assert answer.headers["access-control-expose-headers"] == "ETag"
        assert "access-control-allow-credentials" not in answer.headers


def test_a_rule_opens_public_files_but_grants_no_permission(stores):
    store = stores["keys"]
    for bucket, status in (("public", 200), ("box", 403)):
        allow(store, *ALL_METHODS, bucket=bucket)
        path = f"/v1/buckets/{bucket}/objects/a"
        for method in ("GET", "HEAD"):
            answer = store.visit(method, path, **PAGE)
            assert (answer.status, answer.headers[ALLOWED]) == (status, SITE)
        assert b"other_site" in store.visit("PUT", path, b"x", **PAGE).body
        assert b"bad_link" in store.visit("PUT", f"{path}?X-Amz-Signature=0", b"x", **PAGE).body


@pytest.mark.parametrize(
    ("origin", "methods"),
    [(f"{SITE}.org", ALL_METHODS), ("null", ALL_METHODS), (SITE, ("HEAD", "POST"))],
)
def test_a_page_without_a_rule_reads_and_changes_nothing(store, origin, methods):
    allow(store, *methods)
    allow(store, *ALL_METHODS, bucket="public")
    for method, status in (("GET", 200), ("PUT", 403)):
        link = store.link(method=method)
        refusal = preflight(store, method, link, origin=origin)
        answer = store.visit(method, link, Origin=origin, Access_Control_Request_Method="HEAD")
        assert (refusal.status, answer.status) == (403, status)
        assert ALLOWED not in {*refusal.headers, *answer.headers}
    assert store.stored("a").body == b"old"


def test_a_preflight_checks_its_headers_and_method(store):
    allow(store, "PUT", headers="content-type")
    link = store.link(method="PUT")
    assert preflight(store, "PUT", link, "content-type").status == 200
    for headers in ("content-type, if-match", "content-type," * 201):
        assert preflight(store, "PUT", link, headers).status == 403
    for method in ("", "put", "PÜT", "OPTIONS"):
        assert preflight(store, method, link).status == 405
    assert preflight(store, "GET", "/v1/buckets/absent/objects/a").status == 403


def test_no_rule_admits_a_login(store):
    allow(store, *ALL_METHODS)
    password = "Basic " + base64.b64encode(b"owner:the-secret").decode()
    for method in ("GET", "PUT"):
        for target in (f"{FILES}/a", store.link(method=method)):
            assert ALLOWED not in preflight(store, method, target, "range, Authorization").headers
            for login in (password, f"Bearer {OWNER}"):
                answer = store.visit(method, target, Authorization=login, **PAGE)
                assert ALLOWED not in answer.headers
    assert store.stored("a").body == b"old"


def test_a_rule_does_not_lift_the_other_guards(store):
    allow(store, "PUT")
    for header in ({"Host": "app.example"}, {"X_Dynamo_Delivery": "1"}):
        answer = store.visit("PUT", store.link(method="PUT"), **PAGE, **header)
        assert (answer.status, answer.headers.get(ALLOWED)) == (421, None)


def test_responses_vary_by_origin_also_without_one(store):
    allow(store, "GET")
    for headers in ({}, PAGE, {"Origin": "null"}, {"If_None_Match": "*"}):
        answer = store.visit("GET", f"{FILES}/a", Authorization=f"Bearer {OWNER}", **headers)
        assert answer.headers["vary"].count("Origin") == 1
        vary = store.visit("GET", store.link(), **headers).headers["vary"]
        assert vary == "*" or vary.count("Origin") == 1  # An open node does not sign links.


@pytest.mark.parametrize("access", ["keys", "open"])
def test_rules_open_only_these_routes(stores, access):
    store = stores[access]
    allow(store, *ALL_METHODS)
    opened = {method: set() for method in ALL_METHODS}
    for line in api_requests():
        method, path = line.split()
        target = f"{path}?X-Amz-Signature=0"
        if ALLOWED in preflight(store, method, target).headers:
            opened[method].add(path.removeprefix("/v1/buckets/box/").removesuffix("/open"))
        elif method not in ("GET", "HEAD"):
            assert b"other_site" in store.visit(method, target, **PAGE).body, line
    reads = {"objects", "parts", "tags", "uploads", "zip", "zip/link"}
    writes = {
        "open": {"PUT": {"objects", "uploads"}, "POST": set(), "DELETE": {"objects"}},
        "keys": {
            "PUT": {"objects", "uploads", "parts", "tags"},
            "POST": {"uploads", "parts", "copy", "move", "zip"},
            "DELETE": {"objects", "parts"},
        },
    }
    assert opened == {"GET": reads, "HEAD": reads, **writes[access]}


def test_an_owner_sets_rules_with_the_command(stores):
    store = stores["keys"]

    def run(options):
        return store.succeed(f"bucket cors box {options}", key=OWNER)

    assert run("--remove").stderr == "The bucket has no CORS rules.\n"
    assert run("--origin https://App.example:443/").stdout.startswith(f"GET, HEAD from {SITE};")
    assert preflight(store, "PUT", store.link(method="PUT")).status == 403
    for _ in range(2):
        run(f"--origin {SITE} --origin http://localhost:8080 --upload")
    assert len(json.loads(run("--json").stdout)["cors"]) == 2
    assert preflight(store, "PUT", store.link(method="PUT"), "content-type").status == 200
    for options in ("--upload", "--origin a.b", f"--origin {SITE}/a", f"--origin {SITE} --remove"):
        assert store.dynamo(f"bucket cors box {options}", key=OWNER).exit_code == 2


def test_an_allowed_page_can_read_that_the_node_is_overloaded():
    store = LinkedStore()
    allow(store, "GET")
    link = store.link()
    for _, site in store.cluster.nodes["n1"].client_ports.sites:
        site.budget.add(site.budget.limit)
    for origin, allowed in ((SITE, SITE), ("https://other.example", None)):
        for answer in (
            store.visit("GET", link, Origin=origin),
            store.ask("GET", "/box/a", headers={"Origin": origin}),
            store.ask("GET", "/a", headers={"Origin": origin, "Host": "box.localhost"}),
        ):
            assert (answer.status, answer.headers.get(ALLOWED)) == (503, allowed)


@pytest.mark.parametrize(
    ("origins", "has_warning"),
    [
        (["https://a.test/", "https://A.test", "https://a.test:443", "a.test", "*://a/b"], True),
        (["https://a.test:80", "*", "*.a.test", "null", "http://[::1]:8080"], False),
    ],
)
def test_an_origin_that_no_browser_sends_gets_a_warning(stores, origins, has_warning):
    for origin in origins:
        rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET"]}
        file = json.dumps({"buckets": {"site": {"cors": [rule]}}})
        result = stores["keys"].succeed("apply - --yes", file)
        assert ("No browser sends the origin" in result.output) == has_warning, origin
