"""No real request succeeds that the report, the list of buckets or a bucket's label rules out."""

import json
import re
from functools import cache

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo.features.access.rules.activities import ACTIVITIES
from dynamo.features.access.rules.patterns import matches_pattern
from dynamo.features.access.rules.s3_actions import ACTIONS
from tests.features.access.policies import allow, deny, document
from tests.features.access.policy_routes import ROUTES, V1, Route
from tests.features.access.test_policy_matrix import Matrix, list_other_routes
from tests.support.keyed_store import BODIES, ROOT, Store, form, xml
from tests.support.s3 import ADMIN
from tests.support.s3_commands import CommandedS3Cluster

ACTIVITY_OF = {action: name for name, each in ACTIVITIES.items() for action in each.actions}
FROM_HERE = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
ACTIONS_OF_NEEDS = {
    "see": "HeadBucket",
    "see bucket": "DescribeBucket",
    "make bucket": "PutBucketPolicy",
    "configure": "PutBucketPolicy",
    "own bucket": "PutBucketPolicy",
}
UNSUPPORTED_SETTINGS = ("Accelerate", "Analytics", "IntelligentTiering", "Inventory", "Metrics")
VALID_BODIES = BODIES | {
    "PUT /box?policy": document(allow("GetObject", "box/none", Principal={"AWS": "root"})),
    "PUT /box?logging": xml("BucketLoggingStatus"),
    "PUT /box?notification": xml("NotificationConfiguration"),
    "PUT /box?requestPayment": xml("RequestPaymentConfiguration/Payer", "BucketOwner"),
    "PUT /box?website": xml("WebsiteConfiguration/IndexDocument/Suffix", "index.html"),
    f"PUT {V1}/keys/other": {"right": "read"},
}

STATEMENTS = st.builds(
    lambda effect, action, resource, condition: (
        {"Effect": effect, **action, **resource} | ({"Condition": condition} if condition else {})
    ),
    st.sampled_from(["Allow", "Allow", "Deny"]),
    st.sampled_from(["s3:*", "s3:Get*", "s3:Put*", "s3:List*", "s3:*Version*", "s3:*Object"]).map(
        lambda pattern: {"Action": pattern}
    )
    | st.lists(st.sampled_from(sorted(ACTIONS)), min_size=1, max_size=6).map(
        lambda names: {"Action": [f"s3:{name}" for name in names]}
    )
    | st.just({"NotAction": "s3:Get*"}),
    st.sampled_from(["*", "o*", "n*", "*en", "open", "${aws:userid}*"]).flatmap(
        lambda names: st.sampled_from(
            [
                {"Resource": ["arn:aws:s3:::box", f"arn:aws:s3:::box/{names}"]},
                {"NotResource": f"arn:aws:s3:::box/{names}"},
            ]
        )
    ),
    st.just({})
    | st.sampled_from(
        [
            FROM_HERE,
            {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
            {"StringEquals": {"aws:PrincipalType": "User"}},
            {"StringEquals": {"s3:ExistingObjectTag/a": "b"}},
            {"StringLike": {"s3:prefix": "o*"}},
            {"Null": {"s3:authType": "true"}},
        ]
    ),
)
PRINCIPALS = st.sampled_from(["*", {"AWS": "app"}, {"AWS": "arn:aws:iam:::user/*"}])
SETUPS = st.fixed_dictionaries(
    {},
    optional={
        "policy": st.lists(st.builds(dict, STATEMENTS, Principal=PRINCIPALS), max_size=3),
        "key_policy": st.lists(STATEMENTS, max_size=2),
        "grant": st.sampled_from(["read", "write", "owner", "read o", "write n"]),
        "public": st.sampled_from(["read", "list"]),
        "acl": st.sampled_from(["public-read", "public-read-write", "authenticated-read", "off"]),
        "file_acl": st.sampled_from(["public-read", "authenticated-read"]),
        "block": st.sampled_from(["restrict_public_buckets", "ignore_public_acls"]),
    },
)


@cache
def list_requests():
    """Return each route that concerns the bucket, with the actions of which it needs one."""
    requests = [
        (route, [action for action in ACTIONS if matches_pattern(pattern, action)])
        for pattern, routes in ROUTES.items()
        for route in routes
        if pattern != "CreateBucket" and not route.line.startswith("HEAD /box?")
    ]
    requests.append((Route("HEAD /box"), ["HeadBucket"]))
    for line, needs in list_other_routes().items():
        action = ACTIONS_OF_NEEDS.get(needs, needs)
        if "/box" in line and action in ACTIVITY_OF and line != "PUT /box":
            requests.append((Route(line, body=VALID_BODIES.get(line, b"")), [action]))
    return requests


def name_in(route, action):
    """Return the file or prefix on which a route performs an action."""
    if ACTIVITY_OF[action] in ("configure", "read_settings", "see"):
        return ""
    if action == "PutObject":
        return "taken" if "/move/" in route.line else "open" if "restore" in route.line else "new"
    if action in ("DeleteObject", "AbortMultipartUpload") and "/move/" not in route.line:
        return "gone"
    return "new" if action == "ListMultipartUploadParts" else "open"


class ConfiguredStore(Matrix):
    """Sends the requests of the key `app`, or of an anonymous client if `key_id` is None."""

    key_id = "app"

    def __init__(self, setup):
        super().__init__()
        self.setup = setup
        self.ids["UPLOAD"] = self.call(ROOT, "POST /box/new?uploads").text("UploadId")
        if "file_acl" in setup:
            self.succeed(ROOT, "PUT /box/open?acl", x_amz_acl=setup["file_acl"])
        if setup.get("key_policy"):
            self.set_policy(*setup["key_policy"])
        if "grant" in setup:
            right, _, prefix = setup["grant"].partition(" ")
            grant = {"right": right, "prefix": prefix or None, "raw_prefix": True}
            self.succeed(ADMIN, f"PUT {V1}/keys/app", grant)
        self.configure()

    def succeed(self, token, line, body=b"", **headers):
        answer = self.call(token, line, body, **headers)
        assert answer.status < 300, (line, answer.body)
        return answer

    def configure(self):
        setup = self.setup
        self.succeed(ADMIN, f"PATCH {V1}", {"public": setup.get("public")})
        if setup.get("acl") == "off":
            body = xml("OwnershipControls/Rule/ObjectOwnership", "BucketOwnerEnforced")
            self.succeed(ADMIN, "PUT /box?ownershipControls", body)
        else:
            self.succeed(ADMIN, "PUT /box?acl", x_amz_acl=setup.get("acl", "private"))
        policy = json.dumps(document(*setup["policy"])) if setup.get("policy") else None
        block = {setup["block"]: True} if "block" in setup else None
        self.succeed(ADMIN, f"PUT {V1}/settings", {"policy": policy, "public_access_block": block})

    def read(self, path):
        return json.loads(self.succeed(ADMIN, f"GET {path}").body)

    def sign(self, auth, method, target, body, headers):
        if self.key_id is None:
            return target, form(key="new", file="x") if auth == "POST" else body, headers
        return super().sign(auth, method, target, body, headers)

    def send(self, *request, **more):
        self.last_answer = super().send(*request, **more)
        return self.last_answer

    def undo(self, line, status):
        if status < 300 and re.fullmatch(r"(PUT|DELETE) /box\?(acl|policy|public|owner)\w*", line):
            self.configure()

    def is_allowed(self, route):
        """Return True if a request passes authorization. It may still fail for other reasons."""
        try:
            outcome = self.perform(route, {"x-amz-acl": "private"} if "?acl" in route.line else {})
        except AssertionError:  # `perform` expects the words in which a key is refused.
            assert self.last_answer.status == 403, self.last_answer
            return False
        is_refused = self.last_answer.status == 401 or b"You need an" in self.last_answer.body
        return outcome == "allowed" and not is_refused


@pytest.mark.long
def test_an_owner_performs_every_action_with_these_requests():
    store = ConfiguredStore({"grant": "owner"})
    covered_actions = {
        action
        for route, actions in list_requests()
        if store.is_allowed(route)
        for action in actions
    }
    without_route = {f"Put{name}Configuration" for name in UNSUPPORTED_SETTINGS}
    assert covered_actions == ACTIVITY_OF.keys() - without_route


@pytest.mark.long
@settings(max_examples=8)
@example({"policy": [allow("*", "box", "box/*", Principal="*", Condition=FROM_HERE)]})
@example({"key_policy": [allow("*", "*"), deny("ListBucket", "box")], "file_acl": "public-read"})
@example({"acl": "public-read-write", "key_policy": [allow("PutObjectLegalHold", "box/o*")]})
@given(SETUPS)
def test_no_request_succeeds_that_is_ruled_out(setup):
    store = ConfiguredStore(setup)
    report = store.read(f"{V1}/access")
    clients = {client["key"]: client for client in report["clients"]}
    label = store.read(V1)["anonymous_access"]  # The settings page shows this.
    assert [bucket["anonymous_access"] for bucket in store.read("/v1/buckets")["buckets"]] == [
        label
    ]
    assert bool(label["summary"]) == (not clients[None]["summary"][0].startswith("May do nothing"))

    def is_reported(client, action, name):
        permissions = client["permissions"][ACTIVITY_OF[action]]
        permission = [each for each in permissions if name.startswith(each["prefix"])][-1]
        is_labeled = store.key_id is not None or ACTIVITY_OF[action] in label["activities"]
        is_listed = action in (permission["only_actions"] or [action])
        return permission["allowed"] != "no" and is_listed and is_labeled

    def is_reported_for_file_acls(action):
        phrase = "S3 ACL may be open to " + ("other" if store.key_id else "others, even without")
        is_labeled = store.key_id is not None or label["file_acls"]
        has_note = any(phrase in note for note in report["notes"])
        return (
            "file_acl" in setup and ACTIONS[action].permission == "READ" and has_note and is_labeled
        )

    for store.key_id in (None, "app"):
        client = clients.get(store.key_id, clients[None])
        for route, actions in list_requests():
            if store.is_allowed(route):
                assert any(
                    is_reported(client, action, name_in(route, action))
                    or (action == "GetObject" and is_reported_for_file_acls(action))
                    for action in actions
                ), (store.key_id, route.line, actions, store.last_answer.status, client["summary"])


def test_the_commands_name_access_without_a_key():
    cluster = CommandedS3Cluster(1)
    for name in ("closed", "office"):
        cluster.succeed(f"bucket make {name}")
    assert "WITHOUT A KEY" not in cluster.succeed("bucket ls").stdout
    policy = document(allow("GetObject", "office/*", Principal="*", Condition=FROM_HERE))
    warning = cluster.succeed("bucket policy office -", json.dumps(policy)).stderr
    assert "without a key" in warning
    rows = cluster.succeed("bucket ls").stdout
    assert re.search(r"WITHOUT A KEY\nclosed/.*–\noffice/.*  read under a condition\n", rows)
    for name, text in (("office", "anyone can read under a condition"), ("closed", "nothing")):
        assert re.search(f"without a key +{text}", cluster.succeed(f"bucket show {name}").stdout)


def test_the_list_follows_each_change_of_a_bucket():
    store = Store()

    def list_summaries():
        buckets = json.loads(store.call(ROOT, "GET /v1/buckets").body)["buckets"]
        return [bucket["anonymous_access"]["summary"] for bucket in buckets]

    assert list_summaries() == [""]
    policy = document(allow("*Object", "box/*", Principal="*", Condition=FROM_HERE))
    assert store.call(ROOT, "PUT /box?policy", policy).status == 204
    assert list_summaries() == ["read, write and delete under a condition"]
    assert store.call(ROOT, "GET /box?policyStatus").text("IsPublic") == "false"
    assert store.call(ROOT, "DELETE /box?policy").status == 204
    assert list_summaries() == [""]


def test_a_deny_hides_the_anonymous_access():
    store = Store()
    denial = {**allow("GetBucketPolicy*", "box", Principal="*"), "Effect": "Deny"}
    policy = document(allow("GetObject", "box/*", Principal="*"), denial)
    assert store.call(ROOT, "PUT /box?policy", policy).status == 204
    for path in ("/v1/buckets", V1):
        response = store.call(ROOT, f"GET {path}")
        assert b'"box"' in response.body
        assert b"anonymous_access" not in response.body
