"""An observer sees the state of the cluster and its names, but no content or secret, and changes
nothing."""

import json
import re
from urllib.parse import quote, urlsplit

import pytest

from dynamo.features.access.rules.entries import StoredKey, encode_key, key_entry_name
from dynamo.http.route_description import description_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.merging.store_contents import has_policy
from tests.features.access.policies import allow, deny, document
from tests.features.access.test_permission_rechecks import SlowClient
from tests.features.identity.oidc_store import OidcStore
from tests.features.identity.test_sign_in import sign_in
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import (
    APP,
    BODIES,
    ROOT,
    SECRET,
    UNPROTECTED,
    api_requests,
    request,
    s3_requests,
    signed_form,
)
from tests.support.receiver import notification, rule
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN, WITH_KEYS, S3Cluster
from tests.support.s3_commands import CommandedS3Cluster
from tests.support.signing import Signer

OBSERVER = f"eye.{SECRET}"
PLANTED = "planted"
"""A part of every secret, and of all content, that `plant_secrets` stores."""

OBSERVED = {
    *("/metrics", "/v1/audit", "/v1/background", "/v1/cluster", "/v1/cluster/health"),
    *("/v1/deleted-buckets", "/v1/deliveries", "/v1/events", "/v1/problems", "/v1/redundancy"),
    *("/v1/repair", "/v1/ring", "/v1/rollback", "/v1/room", "/v1/secret/ca", "/v1/trace"),
    "/v1/usage",
}
"""Before you add a route, check that it changes nothing, and shows no content or secret."""

OF_ANY_KEY = re.compile(r"(GET|HEAD) /(v1/(buckets|codes|mirrors)|status/)|POST /status/")


def make_store(size=1):
    store = OidcStore(size)
    store.make_key("eye", id="eye", secret=SECRET, create_buckets=False, observe=True)
    return store


@pytest.fixture
def store():
    return make_store()


def observes(store, credential):
    """Return True if a credential can observe. All the ways to do so must agree."""
    statuses = {
        store.call(credential, f"GET {path}", port=API_PORT).status
        for path in ("/v1/cluster", "/metrics")
    }
    assert statuses in ({200}, {403})
    access = json.loads(store.call(credential, "GET /v1/access").body)
    assert access.get("may_observe", False) == (statuses == {200})
    assert (b'"box"' in store.call(credential, "GET /v1/buckets").body) == (statuses == {200})
    return statuses == {200}


def plant_secrets(store):
    """Use every feature that has a secret, and return those that lack `PLANTED`."""

    def send(token, line, body=b"", **more):
        answer = store.call(token, line, body, **more)
        assert answer.status < 300, answer
        return answer

    send(ADMIN, "GET /v1/trace")  # Fast requests are recorded from now on.
    send(ADMIN, "POST /v1/keys", {"id": "team", "secret": "planted-first-secret"})
    send(ADMIN, "POST /v1/keys/team/rotate", {"secret": "planted-second-secret", "overlap": 60})
    assert store.add_issuer(client_secret="planted-client-secret").status == 200
    send(ADMIN, "PUT /v1/token", {"token": "planted-admin-token-that-is-long-enough"})
    away = f"http://{store.cluster.network.add_machine('away', '10.9.9.9').ip}:9"
    hook = {"url": f"{away}/planted-path?planted=1", "token": "planted", "secret": "planted"}
    send(ADMIN, "PUT /v1/webhooks/hook", hook)
    send(
        ROOT,
        "PUT /box?notification",
        notification(rule()),
        x_amz_skip_destination_validation="true",
    )
    remote = {"url": away, "key_id": "id", "secret": "planted-remote", "session_token": "planted"}
    send(ADMIN, "PUT /v1/remotes/away", remote)
    store.call(ADMIN, "POST /v1/buckets/box/mirrors", {"remote": "away"})
    referer = {"StringEquals": {"aws:Referer": "planted-referer"}}
    policy = document(allow("GetObject", "box/site/*", Principal="*", Condition=referer))
    send(ROOT, "PUT /box?policy", policy)
    send(ROOT, "PUT /box/open", b"planted", x_amz_meta_note="planted", x_amz_tagging="a=planted")
    send(ROOT, "PUT /box/site/page", b"planted")
    send("", "GET /box/site/page", referer="planted-referer", user_agent="planted-agent")
    link = json.loads(send(ROOT, "POST /v1/links", {"bucket": "box", "key": "open"}).body)["url"]
    _, _, path, query, _ = urlsplit(link)
    send("", f"GET {path}?{query}")
    identity_token = store.token()
    session = store.start_session(token=identity_token)
    send(session, "DELETE /box/secret/a")
    for token, line in (
        ("", f"DELETE {path}?{query}"),
        ("", f"GET {path}%3F{query}"),
        ("", f"PUT {quote(f'{path}?{query}')}"),
        ("", f"DELETE {quote(quote(f'{path}?{query}'))}"),
        ("root.planted-wrong-secret", "DELETE /box/open"),
        ("planted-wrong-token-that-is-long-enough", "DELETE /v1/keys/root"),
    ):
        assert store.call(token, line).status == 403
    store.cluster.pass_time(3)
    return [SECRET, ADMIN, identity_token, query.rpartition("=")[2], *session.split(".")[1:]]


def test_an_observer_gets_only_the_routes_that_opt_in_and_no_secret():
    store = make_store()
    secrets = [PLANTED, *plant_secrets(store)]
    table = store.cluster.nodes["n1"].kernel.storage.buckets
    changes = []
    table.watch_entries(changes.append)
    changes.clear()
    bucket = table.get("box")
    bodies = BODIES | {"POST /box": signed_form("eye", "open")}
    requests = [(line, API_PORT) for line in api_requests()]
    requests += [(line, S3_PORT) for line in s3_requests()]
    served = {}
    for line, port in requests:
        target = f"{line}?past=100" if line.endswith(" /v1/events") else line
        more = {"x_amz_object_attributes": "ETag"} if line.endswith("?attributes") else {}
        answer = store.call(OBSERVER, target, bodies.get(line, b""), port, **more)
        if not re.search(" /(console|openapi)", line):
            text = f"{answer.headers} {answer.body!r}"
            assert not [secret for secret in secrets if secret in text], (line, text)
        is_refused = answer.status == 403 or b"<Code>AccessDenied" in answer.body
        if not is_refused and not (port == API_PORT and UNPROTECTED.fullmatch(line)):
            served[port, line] = answer
    observed = {f"{method} {path}" for method in ("GET", "HEAD") for path in OBSERVED}
    expected = {line for line in api_requests() if line in observed or OF_ANY_KEY.fullmatch(line)}
    assert {line for port, line in served if port == API_PORT} == expected
    assert {served[API_PORT, line].status for line in expected} == {200}
    of_s3 = {line: answer.status for (port, line), answer in served.items() if port == S3_PORT}
    assert of_s3 == {"GET /": 200, "PUT /box": 409}  # Any key may learn that a name is taken.
    assert store.call(OBSERVER, "PUT /new").status == 403
    assert b"box" not in served[S3_PORT, "GET /"].body
    for path, name in (("audit", b"box/secret/a"), ("trace", b"box/open"), ("deliveries", b"hook")):
        assert name in served[API_PORT, f"GET /v1/{path}"].body
    stream = SlowClient(store, "GET /v1/events", OBSERVER, API_PORT)
    assert b"event: hello" in stream.received
    assert not [secret for secret in secrets if secret.encode() in stream.received]
    assert (changes, table.get("box")) == ([], bucket)
    assert store.call(ROOT, "GET /box/open").body == b"planted"


def test_a_route_for_observers_only_reads():
    for api in find_apis():
        for route in api.app.url_map.iter_rules():
            if description_of(api.app.endpoints[route.endpoint]).needs in ("observe", "metrics"):
                assert route.rule in OBSERVED
                assert route.methods <= {"GET", "HEAD"}


def test_the_permission_survives_other_changes_and_can_be_taken_away(store):
    assert not observes(store, APP)
    assert "`--observe`" in store.call(APP, "GET /v1/cluster").body.decode()
    assert store.call(ADMIN, "PUT /v1/keys/app/observe", {"observe": True}).status == 204
    assert store.call(ADMIN, "PUT /v1/keys/app/expiry", {"expires": "1d"}).status == 204
    store.set_policy(allow("GetObject", "other/*"))
    assert store.call(ADMIN, "POST /v1/keys/app/rotate", {"secret": "a-new-secret"}).status == 200
    assert observes(store, "app.a-new-secret")
    assert store.call(ADMIN, "PUT /v1/keys/app/observe", {"observe": False}).status == 204
    assert not observes(store, "app.a-new-secret")
    assert b"key app observe" in store.call(ADMIN, "GET /v1/audit").body
    assert store.call(ADMIN, "PUT /v1/keys/none/observe", {"observe": True}).status == 404


def test_a_policy_can_deny_the_permission_but_not_give_it(store):
    store.set_policy(allow("*", "*"))
    assert store.call(APP, "GET /v1/cluster").status == 403
    for network, is_inside in (("10.9.0.0/16", False), ("127.0.0.0/8", True)):
        outside = {"NotIpAddress": {"aws:SourceIp": network}}
        store.set_policy(deny("*", "*", Condition=outside), key="eye")
        assert observes(store, OBSERVER) == is_inside


def test_a_key_from_minio_observes_whatever_its_policy_omits(store):
    store.import_policy(allow("GetObject", "other/*"))
    assert store.call(ADMIN, "PUT /v1/keys/app/observe", {"observe": True}).status == 204
    store.import_policy(allow("GetObject", "another/*"))
    assert observes(store, APP)


def test_temporary_credentials_observe_unless_they_have_a_session_policy(store):
    whole = store.assume(parent=OBSERVER)
    limited = store.assume(allow("*", "*"), parent=OBSERVER)
    assert observes(store, whole)
    assert not observes(store, limited)
    assert b"without a session policy" in store.call(limited, "GET /v1/cluster").body
    store.call(ADMIN, "PUT /v1/keys/eye/observe", {"observe": False})
    assert not observes(store, whole)


def test_single_sign_on_gives_the_permission_to_a_group(store):
    store.trust("eye", groups="on-call")
    (session,) = sign_in(store, sub="bob", groups=["on-call"])["sessions"]
    assert observes(store, session["credential"])
    assert not store.can_read(session["credential"])


def test_a_signed_request_observes_but_a_presigned_url_does_not(store):
    signer = Signer("eye", SECRET, "localhost")
    now = store.cluster.wall_ms() / 1000
    for path in ("/v1/cluster", "/metrics"):
        headers = signer.headers("GET", path, now=now)
        assert store.ask("GET", path, headers=headers, port=API_PORT).status == 200
        answer = store.ask("GET", signer.link("GET", path, now), port=API_PORT)
        assert (answer.status, b"not a presigned URL" in answer.body) == (403, True)


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("PUT /v1/keys/eye/observe", {"observe": False}),
        ("PUT /v1/keys/eye/expiry", {"expires": "3s"}),
        ("PUT /v1/keys/eye/policy", document(deny("*", "*"))),
        ("POST /v1/keys/eye/rotate", {"overlap": 3}),
        ("DELETE /v1/keys/eye", b""),
    ],
)
def test_an_event_stream_ends_with_the_permission(store, line, body):
    credentials = OBSERVER, store.assume(parent=OBSERVER), ADMIN
    streams = [SlowClient(store, "GET /v1/events", each, API_PORT) for each in credentials]
    assert all(stream.is_open for stream in streams)
    assert store.call(ADMIN, line, body).status < 300
    store.cluster.pass_time(5)
    assert [stream.is_open for stream in streams] == [False, False, True]


def test_an_admin_port_serves_observers_alone():
    store = S3Cluster(1, **WITH_KEYS, listen={"admin": "0.0.0.0:7777"})
    body = {"id": "eye", "secret": SECRET, "observe": True}
    assert store.send(request(ADMIN, "POST /v1/keys", body), port=7777).status == 201
    for port, status in ((7777, 200), (API_PORT, 403)):
        assert store.send(request(OBSERVER, "GET /v1/cluster"), port=port).status == status
        access = json.loads(store.send(request(OBSERVER, "GET /v1/access"), port=port).body)
        assert access["may_observe"] == (status == 200)


def test_a_merge_distrusts_an_observer_like_a_key_with_a_policy():
    for observe in (False, True):
        content = BucketProperties(entry=encode_key(StoredKey("eye", b"", observe=observe)))
        assert has_policy(Bucket(key_entry_name("eye")).create(1, 0, content)) == observe


def test_the_commands_print_for_an_observer_what_they_print_for_the_admin():
    cluster = CommandedS3Cluster(1)
    cluster.succeed("bucket make photos")
    cluster.succeed("bucket make gone")
    cluster.succeed("bucket rm gone --yes")
    made = cluster.succeed("key make on-call --observe")
    assert "no permissions" not in made.stderr
    key = made.stdout.strip()
    assert "observe" in cluster.succeed("key ls").stdout
    cluster.succeed("wait")
    for line in ("wait", "bucket ls", "bucket ls --deleted", "doctor --rollback", "audit"):
        of_admin, of_observer = (cluster.dynamo(line, key=each) for each in ("", key))
        assert (of_observer.exit_code, of_observer.output) == (of_admin.exit_code, of_admin.output)
    assert "can run this cluster is" in cluster.dynamo("doctor --rollback", key=key).stdout
    assert cluster.dynamo("doctor --json", key=key).exit_code == cluster.dynamo("doctor").exit_code

    cluster.succeed("key disallow on-call --observe")
    refused = cluster.dynamo("wait", key=key)
    assert refused.exit_code != 0
    assert refused.stderr.endswith("That needs the admin token or a key with `--observe`.\n")
    cluster.succeed("key allow on-call --observe")
    assert cluster.dynamo("wait", key=key).exit_code == 0
    assert cluster.dynamo("key disallow on-call").exit_code == 2


def test_repeating_key_make_adds_the_permission():
    cluster = CommandedS3Cluster(1)
    cluster.succeed(f"key make eye --id eye --secret {SECRET}")
    cluster.succeed(f"key make eye --id eye --secret {SECRET} --observe")
    assert cluster.rest("GET", "/v1/cluster", token=OBSERVER).status == 200


def test_disallow_warns_that_an_owner_keeps_its_bucket():
    cluster = CommandedS3Cluster(1)
    cluster.succeed("key make maker --id maker --secret a-long-secret --create-buckets")
    assert cluster.rest("PUT", "/v1/buckets/photos", token="maker.a-long-secret").status == 201
    warning = cluster.succeed("key disallow maker photos").stderr
    assert warning.startswith("Warning: The key still has full access to photos")
    assert "`dynamo key rm maker`" in warning
    cluster.succeed("key make guest --owner photos")
    assert "still has these grants" in cluster.succeed("key disallow guest photos/a/").stderr
    assert cluster.succeed("key disallow guest photos").stderr == ""
