"""Crosses every condition key with every route, as Allow and Deny, in each kind of policy.

All cases run with a permanent key and with temporary credentials.
"""

import base64
import hashlib
import itertools
import json
import re
from urllib.parse import parse_qsl

import pytest

from dynamo.features.access.rules.condition_keys import (
    ABSENT_KEYS,
    ACTIONS_OF_KEYS,
    KEYS_OF_REQUESTS,
)
from dynamo.features.access.rules.patterns import matches_pattern
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.signature_v4 import sign, signing_key
from dynamo.http.gate import OPERATOR_NEEDS
from dynamo.http.route_description import description_of
from tests.features.access.policies import allow, document
from tests.features.access.policy_routes import (
    GRANTS,
    NEW,
    RETENTION,
    ROUTES,
    SSE,
    TAG_SET,
    UNTIL,
    Route,
)
from tests.features.identity.sts_store import StsStore
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import (
    APP,
    BODIES,
    ROOT,
    SECRET,
    UNPROTECTED,
    form,
    s3_operations,
)
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN, request_of
from tests.support.signing import Signer

EFFECTS = ("Allow", "Deny")
BROWSER = {"referer": "https://app.test/", "user-agent": "tester"}


def md5(data):
    return base64.b64encode(hashlib.md5(data).digest()).decode()


def equals(value, **headers):
    return "StringEquals", value, headers


def header(name, value, sent=None):
    return "StringEquals", value, {name: sent or value}


OF_REQUESTS = {
    **dict.fromkeys(("aws:username", "aws:userid", "aws:principalaccount"), equals("app")),
    **dict.fromkeys(("aws:resourceaccount", "s3:resourceaccount"), ("StringEquals", "root", {})),
    **dict.fromkeys(
        ("aws:principalisawsservice", "aws:viaawsservice", "aws:securetransport"),
        ("Bool", "false", {}),
    ),
    **dict.fromkeys(("aws:currenttime", "aws:epochtime"), ("DateLessThan", UNTIL, {})),
    "aws:principalarn": ("ArnEquals", "arn:aws:iam:::user/app", {}),
    "aws:principaltype": equals("User"),
    "aws:requestedregion": equals("us-east-1"),
    "aws:sourceip": ("IpAddress", "127.0.0.1", {}),
    "aws:referer": equals(BROWSER["referer"]),
    "aws:useragent": equals("tester"),
    "aws:tokenissuetime": ("DateLessThanIfExists", UNTIL, {}),
    "s3:tlsversion": ("Null", "true", {}),
    "s3:signatureversion": equals("AWS4-HMAC-SHA256"),
    "s3:signatureage": ("NumericGreaterThan", "20000", {}),
    "s3:authtype": equals(["REST-HEADER", "POST"]),
    "s3:x-amz-content-sha256": equals("UNSIGNED-PAYLOAD"),
}
"""For each key: an operator, a value, and the headers that give a request this value."""

CUSTOMER_KEY = {
    f"{SSE}-customer-algorithm": "AES256",
    f"{SSE}-customer-key": base64.b64encode(bytes(32)).decode(),
    f"{SSE}-customer-key-md5": md5(bytes(32)),
}
OF_ACTIONS = {
    "s3:existingobjecttag/": equals("b"),
    "s3:requestobjecttag/": header("x-amz-tagging", "b", "%61=b"),
    "s3:requestobjecttagkeys": header("x-amz-tagging", "a", "a=b"),
    "s3:versionid": equals("VERSION"),
    "s3:prefix": equals("open"),
    "s3:delimiter": equals("/"),
    "s3:max-keys": equals("7"),
    "s3:if-match": header("if-match", "*"),
    "s3:if-none-match": header("if-none-match", "*", '"*"'),
    "s3:objectcreationoperation": ("Bool", "true", {}),
    "s3:x-amz-copy-source": equals("box/open"),
    "s3:x-amz-metadata-directive": header("x-amz-metadata-directive", "REPLACE", "replace"),
    "s3:x-amz-acl": header("x-amz-acl", "private"),
    **{f"s3:{name}": header(name, "id=root", 'ID="root"') for name in GRANTS},
    "s3:x-amz-object-ownership": header("x-amz-object-ownership", "ObjectWriter"),
    "s3:x-amz-storage-class": header("x-amz-storage-class", "STANDARD"),
    "s3:x-amz-website-redirect-location": header("x-amz-website-redirect-location", "/a"),
    f"s3:{SSE}": header(SSE, "AES256"),
    f"s3:{SSE}-aws-kms-key-id": header(f"{SSE}-aws-kms-key-id", "a"),
    f"s3:{SSE}-customer-algorithm": equals("AES256", **CUSTOMER_KEY),
    "s3:object-lock-mode": equals("GOVERNANCE", **RETENTION),
    "s3:object-lock-retain-until-date": equals(UNTIL, **RETENTION),
    "s3:object-lock-remaining-retention-days": ("NumericGreaterThan", "9000", RETENTION),
    "s3:object-lock-legal-hold": header("x-amz-object-lock-legal-hold", "ON"),
}

WITHOUT_ALLOW = re.compile(r"GET /(|v1/(buckets|codes|mirrors))|.* /status/|PUT /box")
"""Every key may use these routes, and a bucket policy does not apply to them."""

NOT_BY_BUCKET_POLICY = re.compile(r"GET /v1/buckets/box(/code|/ring)?")
NOT_BY_IDENTITY_POLICY = re.compile(r".* /v1/buckets/box/(keys.*|access|audit)")
SHARING = re.compile(
    r"(PUT|DELETE) /box\?(policy|publicAccessBlock|ownershipControls|replication|notification)"
    r"|(PUT|POST|DELETE) /v1/buckets/box/(mirrors|webhooks|keys/).*"
)
DELETING_BUCKETS = ("DELETE /v1/buckets/box", "POST /delete/bucket/")
CHECKED_BY_HANDLER = (
    *DELETING_BUCKETS,
    "GET /v1/buckets/box/settings",
    "PUT /v1/buckets/box/settings",
    "POST /box?dynamo-mirror",
)
"""Routes whose declaration does not show that they need permission to configure the bucket."""


def list_served_routes():
    """Return what each route that is open to access keys declares as its permission."""
    names = {"<bucket>": "box", "<rest:key>": "open"}
    found = {}
    for api in find_apis():
        for rule in api.app.url_map.iter_rules():
            path = re.sub("<.*?>", lambda each: names.get(each[0], "other"), rule.rule)
            needs = description_of(api.app.endpoints[rule.endpoint]).needs
            found |= {f"{method} {path}": needs for method in sorted(rule.methods - {"HEAD"})}
    found = {
        line: needs
        for line, needs in found.items()
        if needs not in OPERATOR_NEEDS and not UNPROTECTED.fullmatch(line)
    }
    for each in s3_operations():
        path = each.path.replace("/bucket", "/box").replace("/key", "/open")
        found[f"{each.method} {path}?{each.sub_resources}".rstrip("?")] = each.action
    return found


def list_other_routes():
    """Return the served routes that `ROUTES` lacks."""
    served = list_served_routes()
    known = {name for line in served for name in line.partition("?")[2].split("&")}
    for route in itertools.chain(*ROUTES.values()):
        path, _, query = re.sub("/(new|gone|taken)", "/open", route.line).partition("?")
        names = sorted(known.intersection(dict(parse_qsl(query, keep_blank_values=True))))
        served.pop(f"{path}?{'&'.join(names)}".rstrip("?"), None)
    return served


class Matrix(StsStore):
    """The object `box/open` has a tag, and locks that make it and its bucket outlast deletes."""

    kinds = ("identity", "bucket")

    def __init__(self):
        super().__init__()
        self.signer = Signer("app", SECRET, "localhost")
        self.session_headers = {}
        self.call(ROOT, "DELETE /v1/buckets/box?recursive=true")
        self.call(ROOT, "PUT /box", x_amz_bucket_object_lock_enabled="true")
        self.call(ROOT, "PUT /box/taken")
        headers = {"x_amz_tagging": "a=b", "x_amz_object_lock_legal_hold": "ON", **RETENTION}
        # VERSION is an old one, because `/v1` serves the current one with `s3:GetObject` too.
        stored, _ = (self.call(ROOT, "PUT /box/open", b"x", 0, **headers) for _ in range(2))
        self.ids = {"VERSION": stored.headers["x-amz-version-id"]}
        self.numbers = itertools.count()
        self.bucket_policy = None

    def begin_upload(self, headers):
        self.install("Allow", "bucket", "*", {})  # The headers are kept only under a policy.
        begun = self.call(ROOT, "POST /box/new?uploads", **headers)
        if begun.status != 200:
            begun = self.call(ROOT, "POST /box/new?uploads")
        self.ids["UPLOAD"] = begun.text("UploadId")

    def install(self, effect, kind, action, condition):
        """Make `action` depend on the condition, and allow all other actions."""
        statements = [allow(action, "*", Effect=effect, Condition=condition), allow("*", "*")]
        if effect == "Allow":
            statements[1] = {"Effect": "Allow", "NotAction": f"s3:{action}", "Resource": "*"}
        self.store_statements(kind, json.loads(self.fill(json.dumps(statements))))

    def store_statements(self, kind, statements):
        if kind == "identity":
            self.set_policy(*statements)
            if self.bucket_policy:
                self.call(ROOT, "DELETE /box?policy")
            self.bucket_policy = None
        else:
            if not self.bucket_policy:
                self.call(ADMIN, "DELETE /v1/keys/app/policy")
            self.bucket_policy = document(*({**s, "Principal": {"AWS": "app"}} for s in statements))
            assert self.call(ROOT, "PUT /box?policy", self.bucket_policy).status == 204

    def is_forbidden(self, route, headers):
        """Return True if no policy can allow a request."""
        return False

    def fill(self, text):
        return re.sub(
            "VERSION|UPLOAD|FRESH",
            lambda m: self.ids.get(m[0]) or f"fresh{next(self.numbers)}",
            text,
        )

    def perform(self, route, headers):
        """Return "allowed", "denied", or "invalid" if the request was rejected for its form."""
        method, target = self.fill(route.line).split()
        headers = {name: self.fill(text) for name, text in {**headers, **route.headers}.items()}
        is_json = isinstance(route.body, dict)
        body = self.fill(json.dumps(route.body) if is_json else route.body.decode()).encode()
        port = S3_PORT if re.match("/(box|fresh|$)", target) else API_PORT
        if "attributes" in target:
            headers["x-amz-object-attributes"] = "ETag"
        target, body, headers = self.sign(route.auth, method, target, body, headers)
        if is_json or body.startswith(b"--b"):
            headers["content-type"] = (
                "application/json" if is_json else "multipart/form-data; boundary=b"
            )
        elif body:
            headers["content-md5"] = md5(body)
        answer = self.send(request_of(method, target, body, headers | BROWSER), port=port)
        self.undo(route.line, answer.status)
        if b"may not" in answer.body or (method, answer.status) == ("HEAD", 403):
            return "denied"
        assert answer.status not in (403, 500) or b"object lock" in answer.body, (route, answer)
        return "invalid" if answer.status in (400, 501) else "allowed"

    def undo(self, line, status):
        if status == 204 and line.startswith("DELETE /box/open?tagging"):
            self.call(ROOT, self.fill(line.replace("DELETE", "PUT")), TAG_SET)
        if status == 204 and line == "DELETE /box?policy" and self.bucket_policy:
            self.call(ROOT, "PUT /box?policy", self.bucket_policy)

    def sign(self, auth, method, target, body, headers):
        """Return the target, body and headers of a request that was signed 30 seconds ago."""
        then = self.cluster.wall_ms() / 1000 - 30
        path, _, query = target.partition("?")
        headers |= self.session_headers
        if auth == "REST-QUERY-STRING":
            moved = {n: v for n, v in headers.items() if n.lower().startswith("x-amz-")}
            link = self.signer.link(method, path, then, **dict(parse_qsl(query)), **moved)
            return link, body, {n: v for n, v in headers.items() if n not in moved}
        if auth == "POST":
            return target, post_form(self.signer, headers, then), {}
        if query:
            pairs = sorted(each.partition("=") for each in query.split("&"))
            target = path + "?" + "&".join(f"{name}={value}" for name, _, value in pairs)
        headers["x-amz-content-sha256"] = "UNSIGNED-PAYLOAD"
        return target, body, self.signer.headers(method, target, body, headers, now=then)


class SessionMatrix(Matrix):
    """The client has temporary credentials of the key `app`."""

    kinds = (*Matrix.kinds, "session")

    def store_statements(self, kind, statements):
        if kind == "session":
            super().store_statements("identity", [allow("*", "*")])
        else:
            super().store_statements(kind, statements)
            statements = [allow("*", "*")]
        key_id, secret, token = self.assume(*statements, parent=APP).split(".")
        self.signer = Signer(key_id, secret, "localhost")
        self.session_headers = {"X-Amz-Security-Token": token}

    def is_forbidden(self, route, headers):
        has_grant = not headers.keys().isdisjoint(GRANTS)
        return bool(SHARING.fullmatch(route.line)) or (route.line == "PUT /FRESH" and has_grant)


each_client = pytest.mark.parametrize("make_matrix", [Matrix, SessionMatrix])


def post_form(signer, headers, now):
    time = signer.headers("", "", now=now)["x-amz-date"]
    scope = f"{time[:8]}/us-east-1/s3/aws4_request"
    fields = {
        **headers,
        "key": "new",
        "x-amz-date": time,
        "x-amz-credential": f"{signer.key_id}/{scope}",
    }
    terms = [{"bucket": "box"}, *({name: value} for name, value in fields.items())]
    policy = base64.b64encode(json.dumps({"expiration": UNTIL, "conditions": terms}).encode())
    fields["x-amz-signature"] = sign(signing_key(signer.secret, scope.encode()), policy).decode()
    return form(**fields, policy=policy.decode(), file="x")


def test_the_matrix_has_every_condition_key():
    assert OF_REQUESTS.keys() == KEYS_OF_REQUESTS
    assert OF_ACTIONS.keys() == ACTIONS_OF_KEYS.keys()
    for action in frozenset().union(*ACTIONS_OF_KEYS.values()):
        assert any(matches_pattern(pattern, action) for pattern in ROUTES), action


def test_the_matrix_has_every_route():
    """A route that may touch files must be listed with the values that it gives to conditions."""
    with_arguments = frozenset().union(*ACTIONS_OF_KEYS.values())
    of_buckets = {"configure", "own bucket", "see bucket", "make bucket"}
    of_buckets |= {
        name for name in ACTIONS.keys() - with_arguments if ACTIONS[name].kind == "bucket"
    }
    for line, needs in list_other_routes().items():
        assert needs in of_buckets or line in CHECKED_BY_HANDLER or WITHOUT_ALLOW.fullmatch(line), (
            line
        )


def is_governed(line, effect, kind):
    """Return False where the manual says that such a statement has no bearing on a route."""
    if WITHOUT_ALLOW.fullmatch(line):
        return kind == "session" or (effect, kind) == ("Deny", "identity")
    exempt = NOT_BY_BUCKET_POLICY if kind == "bucket" else NOT_BY_IDENTITY_POLICY
    return effect == "Deny" or not exempt.fullmatch(line)


@pytest.fixture(scope="module")
def all_routes():
    others = [Route(line, body=BODIES.get(line, b"")) for line in list_other_routes()]
    return [*itertools.chain(*ROUTES.values()), *others]


@pytest.mark.long
@pytest.mark.parametrize("key", [*OF_REQUESTS, "absent keys"])
@each_client
def test_all_routes_agree_on_a_key_of_the_request(make_matrix, key, all_routes):
    condition = {"Null": {re.sub("/$", "/a", each): "true" for each in sorted(ABSENT_KEYS)}}
    if key in OF_REQUESTS:
        operator, value, _ = OF_REQUESTS[key]
        condition = {operator: {key: value}}
    lacking = {"s3:authtype": "REST-QUERY-STRING", "s3:x-amz-content-sha256": "POST"}.get(key)
    matrix = make_matrix()
    matrix.begin_upload({})
    wrong = []
    for effect, kind in itertools.product(EFFECTS, matrix.kinds):
        matrix.install(effect, kind, "*", condition)
        for route in all_routes:
            has_bucket = route not in ROUTES["CreateBucket"] and not WITHOUT_ALLOW.fullmatch(
                route.line
            )
            needs_bucket = kind == "bucket" or key.endswith("resourceaccount")
            if is_governed(route.line, effect, kind) and (has_bucket or not needs_bucket):
                is_denied = (route.auth != lacking) == (effect == "Deny")
                is_denied |= matrix.is_forbidden(route, {})
                if (matrix.perform(route, {}) == "denied") != is_denied:
                    wrong.append(f"{effect} in {kind}: {route.line} ({route.auth})")
    assert not wrong, "\n".join(wrong)


@pytest.mark.long
@pytest.mark.parametrize("key", OF_ACTIONS)
@each_client
def test_all_routes_agree_on_an_argument(make_matrix, key):
    """Each request has the key's headers, which must not count where they have no effect."""
    operator, value, headers = OF_ACTIONS[key]
    matrix = make_matrix()
    matrix.begin_upload(headers)
    wrong = []
    for effect, kind, (action, routes) in itertools.product(EFFECTS, matrix.kinds, ROUTES.items()):
        has_key = any(matches_pattern(action, each) for each in ACTIONS_OF_KEYS[key])
        assert has_key or not any(key in route.keys for route in routes)
        if not has_key or (action, kind) == ("CreateBucket", "bucket"):
            continue
        matrix.install(effect, kind, action, {operator: {re.sub("/$", "/a", key): value}})
        for route in routes:
            outcome = matrix.perform(route, headers)
            is_denied = (key in route.keys) == (effect == "Deny")
            is_denied |= matrix.is_forbidden(route, headers)
            if outcome == "invalid" and (key not in route.keys or has_value_elsewhere(route, key)):
                outcome = matrix.perform(route, {})
            if (outcome == "denied") != is_denied:
                wrong.append(f"{effect} {action} in {kind}: {route.line} is {outcome}")
    assert not wrong, "\n".join(wrong)


def has_value_elsewhere(route, key):
    """Return True if the values are in the body or in the upload, so headers may be rejected."""
    return bool(route.body) or ("UPLOAD" in route.line and key in NEW)
