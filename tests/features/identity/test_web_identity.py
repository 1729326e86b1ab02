"""Logins with identity tokens: their checks, trust rules, and the issuer's signing keys."""

import json
import sys
from random import Random
from urllib.parse import urlencode

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.utils import base64url_encode

from dynamo.errors import AccessDenied
from dynamo.features.identity import issuer_cache
from dynamo.features.identity.rules.identity_token import ALGORITHMS, parse_key_set, parse_token
from dynamo.features.identity.rules.trust import TrustRule
from tests.features.identity.oidc_store import OidcStore
from tests.features.identity.sts_store import FORM, sts_error
from tests.support.issuer import DISCOVERY, URL, key_set, private_key
from tests.support.keyed_store import SECRET, request
from tests.support.s3 import ADMIN

INVALID = (400, "InvalidIdentityToken")
UNREACHABLE = (400, "IDPCommunicationError")
DENIED = (403, "AccessDenied")
CLAIMS = {"iss": URL, "aud": "store", "sub": "ann", "exp": 10**10}


@pytest.fixture
def store():
    return OidcStore()


def assert_refused(answer, error, reason):
    assert sts_error(answer) == error, answer
    assert reason in answer.text("Error/Message")


def encode(text):
    return base64url_encode(text.encode()).decode()


def test_bad_tokens_are_refused_with_the_failed_check(store):
    now = store.cluster.wall_ms() // 1000
    header, payload, signature = store.token().split(".")
    assert_refused(store.log_in(exp=now - 1), (400, "ExpiredTokenException"), "expired at")
    assert_refused(store.log_in(pad="x" * 20_000), (400, "ValidationError"), "20000 characters")
    for token, reason in [
        (store.token(nbf=now + 600), "not valid before"),
        (f"{header}.{encode(json.dumps(CLAIMS))}.{signature}", "signature does not match"),
        (f"{header}.{payload}.", "signature does not match"),
        (store.token(key=2, kid="key-1"), "signature does not match"),
        (store.token(key=2), "signing key 'key-2' is unknown"),
        (jwt.encode(CLAIMS, None, "none"), "algorithm 'none'"),
        (jwt.encode(CLAIMS, jwt.Key.load("s" * 32, "HS256"), "HS256"), "algorithm 'HS256'"),
        (encode('{"alg":["\\ud800\\u0000"]}') + f".{payload}.", "algorithm"),
        (store.token(aud="other"), "audience 'other'"),
        (store.token(aud="console"), "audience 'console'"),
        (store.token(aud=[]), "audience []"),
        (store.token(iss=f"{URL}/"), f"issuer '{URL}/'"),
        *((store.token(**{name: None}), f"`{name}`") for name in CLAIMS),
        *((store.token(exp=value), "$.exp") for value in ("soon", 1e300, True)),
        (store.token(exp=float("nan")), "not a signed JSON Web Token"),
        (store.token(sub="\ud800"), "not a signed JSON Web Token"),
        (f"{header}.{encode('[' * 9000)}.", "not a signed JSON Web Token"),
        ("opaque-é", "not a signed JSON Web Token"),
    ]:
        assert_refused(store.log_in(token), INVALID, reason)
    assert store.can_read(store.start_session(aud=["other", "store"], nbf=now + 30))


def test_a_token_with_any_changed_character_is_refused():
    token = jwt.encode(CLAIMS, private_key(1), "ES256")
    keys = key_set(1)["keys"]
    random = Random(1)
    for at in range(len(token) - 1):
        other = random.choice("Aa0_.=é".replace(token[at], ""))
        try:
            parsed = parse_token(token[:at] + other + token[at + 1 :])
        except AccessDenied:
            continue
        assert not parsed.is_signed_by(keys)


@pytest.mark.long
def test_all_asymmetric_algorithms_work_and_unusable_keys_are_skipped():
    curves = {"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}
    keys = {name: ec.generate_private_key(curve()) for name, curve in curves.items()}
    keys["EdDSA"] = ed25519.Ed25519PrivateKey.generate()
    keys["RS256"] = rsa.generate_private_key(65537, 2048)
    keys["weak"] = rsa.generate_private_key(65537, 1024)
    listed = [
        jwt.get_algorithm_by_name(name.replace("weak", "RS256")).to_jwk(key, as_dict=True)
        for name, key in keys.items()
    ]
    listed += [{"kty": "oct", "k": "AA"}, {**listed[0], "use": "enc"}, {"kty": "EC", "x": 1}, {}]
    public = parse_key_set(json.dumps({"keys": listed}).encode())
    assert len(public) == 5
    assert not any("d" in key for key in public)
    for name in sorted({*ALGORITHMS} - {"Ed25519"}):  # PyJWT cannot sign with this name.
        token = jwt.encode(CLAIMS, jwt.Key.load(keys.get(name, keys["RS256"]), name))
        assert parse_token(token).is_signed_by(public)


@pytest.mark.parametrize(
    ("patterns", "claims", "expected"),
    [
        ({"sub": "repo:a/b:*"}, {"sub": "repo:a/b:ref:refs/heads/x"}, True),
        ({"sub": "repo:a/b:*"}, {"sub": "repo:a/bc:ref"}, False),
        ({"sub": "ann"}, {"sub": "ann\n"}, False),
        ({"sub": "ann"}, {"sub": "Ann"}, False),
        ({"sub": "a?[b]"}, {"sub": "axb"}, False),
        ({"sub": "a?[b]"}, {"sub": "a?[b]"}, True),
        ({"realm.roles": "b"}, {"realm": {"roles": ["a", "b"]}}, True),
        ({"kubernetes.io.namespace": "a"}, {"kubernetes.io": {"namespace": "a"}}, True),
        ({"id": "7", "ok": "true"}, {"id": 7, "ok": True}, True),
        ({"id": "7", "team": "*"}, {"id": 7, "team": None}, False),
        ({"email": "*@a"}, {"email": "b@a", "email_verified": True}, True),
        ({"email": "*@a"}, {"email": "b@a", "email_verified": False}, False),
    ],
)
def test_claims_are_matched(patterns, claims, expected):
    assert TrustRule("", "", patterns, None).matches(claims) == expected


def test_the_role_selects_among_the_matching_keys_but_never_the_admin(store):
    store.trust(store.make_key("reports")["id"], groups="finance")
    store.trust(None, sub="boss")
    assert_refused(store.log_in(sub="bob"), DENIED, "groups is missing; sub is 'bob'")
    assert_refused(store.log_in(role="app"), DENIED, "role/root")
    assert_refused(store.log_in(groups=["finance"]), DENIED, "several access keys")
    assert_refused(store.log_in(sub="boss"), DENIED, "only to the console")
    assert store.can_read(store.start_session(role="root", groups=["finance"]))
    assert not store.can_read(store.start_session(role="reports", groups=["finance"]))


@pytest.mark.parametrize("removed", ["trust-rules/{}", "issuers/idp", "keys/root"])
def test_a_removal_ends_the_rule_and_its_sessions_permanently(store, removed):
    session = store.start_session()
    assert store.trust("root", sub="ann") == store.rule
    assert store.add_issuer(audiences=["store", "more"]).status == 200
    assert store.can_read(session)
    assert store.call(ADMIN, f"DELETE /v1/{removed.format(store.rule)}").status < 300
    store.add_issuer()
    store.make_key("root", id="root", secret=SECRET, reuse_id=True)
    assert sts_error(store.log_in()) == DENIED
    store.trust("root", sub="ann")
    assert store.log_in().status == 200
    assert not store.can_read(session)


def test_a_rotated_key_works_at_once_and_unknown_keys_share_one_fetch(store):
    store.start_session()
    store.issuer.posted.clear()
    store.start_session()
    assert not store.issuer.posted
    store.issuer.pages["/keys"] = key_set(2)
    forms = [
        urlencode({"Action": "AssumeRoleWithWebIdentity", "WebIdentityToken": store.token(key=key)})
        for key in (5, 4, 3, 2)
    ]
    requests = [request("", "POST /", form.encode(), content_type=FORM) for form in forms]
    assert [each.status for each in store.send_together(*requests)] == [400, 400, 400, 200]
    assert len(store.issuer.requests_to("/keys")) == 1
    assert sts_error(store.log_in(key=1)) == INVALID


def test_a_withdrawn_key_is_refused_when_the_cache_expires(store, monkeypatch):
    store.start_session()
    store.issuer.pages["/keys"] = key_set()
    monkeypatch.setattr(issuer_cache, "FRESH_S", 0)
    assert sts_error(store.log_in()) == INVALID


@pytest.mark.long
@pytest.mark.parametrize("page", [None, 500, 302, b"<html>", {"keys": 1}, {"a": "a" * 600_000}])
def test_a_failing_issuer_affects_only_new_logins(store, page, monkeypatch):
    session = store.start_session()
    store.issuer.pages["/keys"] = page
    monkeypatch.setattr(issuer_cache, "FRESH_S", 0)
    assert store.log_in().status == 200
    store.issuer.posted.clear()
    assert sts_error(store.log_in(key=2)) == UNREACHABLE
    monkeypatch.setattr(issuer_cache, "STALE_S_MAX", 1)
    assert sts_error(store.log_in()) == UNREACHABLE
    assert store.can_read(session)
    store.issuer.pages["/keys"] = key_set(2)
    store.cluster.pass_time(issuer_cache.RETRY_S)
    assert not store.issuer.posted
    assert store.log_in(key=2).status == 200


def test_issuers_with_the_same_url_share_no_rules(store):
    store.issuer.posted.clear()
    assert store.add_issuer("test", keys=json.dumps(key_set(2)), client_id="").status == 200
    assert not store.issuer.posted
    store.trust("app", "test", sub="ann")
    assert store.log_in(key=2, role="app").status == store.log_in(role="root").status == 200
    assert sts_error(store.log_in(key=2, role="root")) == DENIED


def test_secrets_are_sent_to_the_issuer_but_neither_listed_nor_stored_in_plain_text(store):
    store.add_issuer(token="hidden", client_secret="hidden")
    assert store.issuer.requests_to("/keys")[-1].headers[b"authorization"] == b"Bearer hidden"
    assert b"hidden" not in store.call(ADMIN, "GET /v1/issuers").body
    assert "hidden" not in repr(store.features.identity.web_identity.registry.issuers)


def test_bad_issuers_and_rules_are_rejected(store):
    fixed = {"keys": json.dumps(key_set(1)), "client_id": ""}
    for settings, status, reason in [
        ({"name": "a%20b"}, 400, "name of an issuer"),
        ({"url": "idp"}, 400, "malformed"),
        ({"url": URL + DISCOVERY}, 400, "without /.well-known"),
        ({"audiences": [], "client_id": ""}, 400, "needs an audience"),
        ({"ca": "x"}, 400, "ca "),
        ({"keys": '{"keys": [{"kty": "oct"}]}'}, 400, "no public signing key"),
        ({"url": f"{URL}/"}, 409, f"names the issuer '{URL}'"),
        ({"keys_url": f"{URL}/none"}, 409, "status 404"),
        ({"url": f"{URL}2", **fixed}, 409, "Choose another name"),
    ]:
        answer = store.add_issuer(**settings)
        assert (answer.status, reason in answer.body.decode()) == (status, True), answer
    for change, status in [
        *(({"claims": claims}, 400) for claims in ({}, {"sub": "*"}, {"sub": ""})),
        ({"admin": True}, 400),
        ({"key_id": None}, 400),
        *(({"key_id": key_id}, 404) for key_id in ("", "none", "x" * 600)),
        ({"issuer": "none"}, 404),
    ]:
        rule = {"issuer": "idp", "claims": {"sub": "a"}, "key_id": "app", **change}
        assert store.call(ADMIN, "POST /v1/trust-rules", rule).status == status
    store.features.identity.web_identity.client.trusts_network = False
    assert b"does not use TLS" in store.add_issuer().body


def test_a_node_without_pyjwt_explains_what_to_install(store, monkeypatch):
    token = store.token()
    monkeypatch.setitem(sys.modules, "jwt", None)
    assert "cannot load PyJWT" in store.log_in(token).text("Error/Message")
