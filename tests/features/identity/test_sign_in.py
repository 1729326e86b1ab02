"""The node's part of the console's single sign-on."""

import base64
import json
from urllib.parse import parse_qsl, urlsplit

import jwt
import pytest

from tests.features.identity.oidc_store import OidcStore
from tests.support.cluster import API_PORT
from tests.support.issuer import DISCOVERY, URL, private_key
from tests.support.keyed_store import request
from tests.support.s3 import ADMIN

CONSOLE = {"redirect_uri": "https://localhost/"}


@pytest.fixture
def store():
    return OidcStore()


def sign_in(store, response=(), at="n1", **claims):
    started = json.loads(store.call("", "POST /v1/sign-in/idp/start", CONSOLE).body)
    nonce = dict(parse_qsl(urlsplit(started["url"]).query))["nonce"]
    token = store.token(**{"aud": "console", "nonce": nonce, **claims})
    store.issuer.pages["/token"] = {"id_token": token, "access_token": "opaque"}
    sent = {**CONSOLE, "code": "code", "verifier": started["verifier"], **dict(response)}
    finish = request("", "POST /v1/sign-in/idp/finish", sent)
    return json.loads(store.send(finish, at=at, port=API_PORT).body)


def test_another_node_finishes_the_login():
    store = OidcStore(2)
    (session,) = sign_in(store, at="n2")["sessions"]
    assert store.can_read(session["credential"])


def test_a_user_gets_a_session_for_each_match_and_cannot_add_trust(store):
    store.trust(None, groups="ops")
    sessions = sign_in(store, groups=["ops"], preferred_username="Ann")["sessions"]
    admin, key = (each["credential"] for each in sessions)
    assert store.can_read(key)
    login = json.loads(store.call(key, "GET /v1/access").body)["session"]
    assert (login["issuer"], login["subject"], login["display_name"]) == (URL, "ann", "Ann")
    assert store.call(admin, "GET /v1/issuers").status == 200
    for route in ("POST /v1/trust-rules", "PUT /v1/issuers/own", "POST /v1/backup/entries"):
        assert store.call(admin, route, {}).status == 403
    assert store.call(admin, "GET /v1/backup/catalog").status == 403


def test_a_token_that_is_not_for_this_login_is_refused(store):
    for change, reason in [
        ({"nonce": None}, "nonce"),
        ({"response": {"verifier": "other"}}, "nonce"),
        ({"response": {"iss": f"{URL}2"}}, "another issuer"),
        ({"iss": f"{URL}2"}, "issuer"),
        ({"aud": "store"}, "audience"),
        ({"aud": ["console", "other"], "azp": "other"}, "authorized party"),
        ({"aud": ["console", "other"]}, "further audiences"),
        ({"iat": None}, "`iat`"),
        ({"exp": 1}, "expired"),
        ({"key": 2, "kid": "key-1"}, "signature"),
        ({"sub": "bob"}, "No trust rule"),
    ]:
        assert reason in sign_in(store, **change)["detail"]


def test_missing_claims_come_from_the_user_info_of_the_same_subject(store):
    store.trust("app", groups="staff")
    staff = {"groups": ["staff"]}
    for page, count in [({"sub": "ann", **staff}, 2), ({"sub": "bob", **staff}, 1), (500, 1)]:
        store.issuer.pages["/userinfo"] = page
        assert len(sign_in(store)["sessions"]) == count


def test_the_client_secret_is_sent_as_the_issuer_supports(store):
    store.add_issuer(client_secret="a:b")
    sign_in(store)
    header = store.issuer.requests_to("/token")[-1].headers[b"authorization"]
    assert header == b"Basic " + base64.b64encode(b"console:a%3Ab")
    store.issuer.pages[DISCOVERY]["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
    store.add_issuer(client_secret="c:d")
    sign_in(store)
    assert store.issuer.last_form()["client_secret"] == "c:d"


def test_the_browser_is_sent_only_to_a_web_page(store):
    store.issuer.pages[DISCOVERY]["authorization_endpoint"] = "javascript:void(0)"
    assert store.call("", "POST /v1/sign-in/idp/start", CONSOLE).status == 409


def test_an_address_counts_only_if_user_info_could_be_asked_and_does_not_object(store):
    store.trust("app", email="*@a")
    user = {"sub": "bob", "email": "bob@a"}
    signed = jwt.encode(user, private_key(1), "ES256").encode()
    for page, refusal in [
        (user, ""),
        (signed, ""),
        ({**user, "email_verified": True}, ""),
        ({**user, "email_verified": False}, "email is not verified"),
        (500, "email is unknown; sub is 'bob'. The issuer's UserInfo could not be read"),
        ({**user, "sub": "eve"}, "another subject"),
        (jwt.encode(user, private_key(2), "ES256").encode(), "signature"),
        (jwt.encode({**user, "aud": "other"}, private_key(1), "ES256").encode(), "audience"),
        (b"<html>", "UserInfo could not be read"),
    ]:
        store.issuer.pages["/userinfo"] = page
        answer = sign_in(store, **user)
        assert refusal in answer["detail"] if refusal else "sessions" in answer, page


@pytest.mark.parametrize("supported", [["sub", "upn"], ["sub", "email_verified"]])
def test_an_issuer_that_never_verifies_addresses_needs_no_user_info(store, supported):
    store.trust("app", email="*@a")
    store.issuer.pages[DISCOVERY]["claims_supported"] = supported
    store.issuer.pages["/userinfo"] = 401
    answer = sign_in(store, sub="bob", email="bob@a")
    assert ("sessions" in answer) == ("email_verified" not in supported)
    assert "--token-file" not in str(answer)


def test_an_issuer_of_release_0_6_is_exempt_from_the_later_checks(store):
    store.issuer.pages[DISCOVERY] |= {
        "authorization_response_iss_parameter_supported": True,
        "claims_supported": ["email_verified"],
    }
    store.add_issuer_of_0_6()
    store.trust("app", email="*@a")
    for _ in range(2):
        assert "sessions" in sign_in(store, aud=["console", "other"], iat=None)
        assert "nonce" in sign_in(store, nonce=None)["detail"]
        assert store.log_in(sub="bob", email="bob@a").status == 200
        assert store.add_issuer().status == 200


def test_a_response_must_name_the_issuer_if_that_is_announced(store):
    store.issuer.pages[DISCOVERY]["authorization_response_iss_parameter_supported"] = True
    assert "lacks the parameter `iss`" in sign_in(store)["detail"]
    assert "sessions" in sign_in(store, {"iss": URL})


def test_nodes_use_the_internal_url_and_browsers_the_public_one(store):
    public = "https://sso.test/realm"
    discovery = store.issuer.pages[DISCOVERY]
    discovery |= {name: text.replace(URL, public) for name, text in discovery.items()}
    discovery["authorization_endpoint"] = f"{URL}/login"
    store.call(ADMIN, "DELETE /v1/issuers/idp")
    assert store.add_issuer(url=public, internal_url=URL).status == 200
    store.trust("root", groups="staff")
    store.issuer.pages["/userinfo"] = {"sub": "ann", "groups": ["staff"]}
    started = json.loads(store.call("", "POST /v1/sign-in/idp/start", CONSOLE).body)
    assert started["url"].startswith(f"{public}/login?")
    assert "sessions" in sign_in(store, iss=public)


def test_an_issuer_that_verifies_addresses_without_announcing_it_needs_user_info(store):
    store.trust("app", email="*@a")
    store.issuer.pages[DISCOVERY]["claims_supported"] = ["sub", "email"]
    store.issuer.pages["/userinfo"] = {"sub": "bob", "email_verified": True}
    assert "sessions" in sign_in(store, sub="bob", email="bob@a")
    store.issuer.pages["/userinfo"] = 500
    assert "not confirmed" in sign_in(store, sub="bob", email="bob@a")["detail"]
