"""The rules of single sign-on, without a cluster. `make mutations` relies on these tests."""

import base64
import json
import sys
import zlib
from random import Random

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from msgspec.structs import replace

from dynamo.errors import AccessDenied, BadRequest, UnsupportedFeature
from dynamo.features.access.rules.bucket_policy import POLICY_BYTES_MAX
from dynamo.features.access.rules.operation import StsSession
from dynamo.features.access.rules.people import (
    CLAIMS,
    Person,
    digest_value,
    escape_claim,
    to_qualifier,
)
from dynamo.features.access.rules.policy_conditions import PolicyError, read_condition_key
from dynamo.features.identity.rules import session_token, sts_requests
from dynamo.features.identity.rules.claims import (
    KnownClaims,
    add_user_info,
    drop_unconfirmed_address,
    list_additions,
    read_token_claims,
)
from dynamo.features.identity.rules.identity_token import (
    have_common_key,
    parse_key_set,
    parse_token,
    quote_value,
)
from dynamo.features.identity.rules.login_facts import LoginFacts
from dynamo.features.identity.rules.qualifiers import QualifierIndex
from dynamo.features.identity.rules.session_token import (
    TokenContent,
    derive_secret,
    open_token,
    seal_token,
)
from dynamo.features.identity.rules.sts_requests import SessionRequest, read_session_request
from dynamo.features.identity.rules.trust import Issuer, TrustRule, describe_claims, find_claim
from tests.features.access.policies import allow, document
from tests.support.issuer import key_set, private_key

ANN = {"iss": "https://a", "sub": "ann"}
TOKEN = {**ANN, "aud": "store", "exp": 1000}
KEY = bytes(32)
CONTENT = TokenContent(StsSession("id", "app", "console", "ann", "https://a", 1, 2, ""), "s", {})
TOKEN_OF_0_6 = "EeSZSvEtrKjy6rGUaSINil28JbdK5aK3-HXbRiKlXLQzGMa0ltziIYL16Arxei3RBfemnHnoSD8neK05gx4"


def sign(headers=None, **claims):
    return jwt.encode({**TOKEN, **claims}, private_key(1), "ES256", headers)


def refusal(function, *arguments):
    with pytest.raises((AccessDenied, BadRequest)) as raised:
        function(*arguments)
    return f"{raised.value.code}: {raised.value}"


def parse_keys(*keys):
    return parse_key_set(json.dumps({"keys": keys}).encode())


def test_a_token_is_valid_from_a_minute_before_its_start_until_its_expiry():
    token = parse_token(sign(nbf=500))
    token.check_validity_period(440)
    token.check_validity_period(999.9)
    early = refusal(token.check_validity_period, 439)
    late = refusal(token.check_validity_period, 1000)
    assert early.startswith(
        "bad_identity_token: The token is not valid before 1970-01-01T00:08:20.0"
    )
    assert "time is 1970-01-01T00:07:19.000Z" in early
    assert late.startswith("identity_token_expired: The token expired at 1970-01-01T00:16:40.000Z")


def test_the_parts_of_a_token_are_read():
    token = parse_token(sign({"kid": "k"}, aud=["a", "b"], iat=7))
    assert (token.key_id, token.issued_at, token.claims["sub"]) == ("k", 7, "ann")
    assert (token.find_audience(["b"]), token.find_audience(["c"])) == ("b", None)
    assert parse_token(sign(iat="7")).issued_at is None
    assert parse_token(sign()).audiences == ["store"]
    bare = jwt.encode(ANN, private_key(1), "ES256")
    assert parse_token(bare, {"aud": "a", "exp": 0, "sub": "other"}).registered.sub == "ann"
    assert quote_value("x" * 400) == "'" + "x" * 299


def test_malformed_tokens_and_events_are_refused(monkeypatch):
    for text, reason in [
        ("opaque", "not a signed"),
        (jwt.PyJWS().encode(b"[]", private_key(1), "ES256"), "not a signed"),
        (jwt.encode(TOKEN, jwt.Key.load("s" * 32, "HS256"), "HS256"), "'HS256'"),
        (sign(exp="soon"), "claims are invalid"),
        (sign({"typ": "application/Logout+JWT"}), "logout"),
        (sign(events={"http://schemas.openid.net/event/backchannel-logout": {}}), "logout"),
    ]:
        assert reason in refusal(parse_token, text)
    monkeypatch.setitem(sys.modules, "jwt", None)
    with pytest.raises(UnsupportedFeature, match="PyJWT"):
        parse_token("")


def test_only_a_key_with_the_tokens_id_and_algorithm_verifies_it():
    right, wrong = key_set(1, 2)["keys"]
    unnamed = {name: value for name, value in right.items() if name != "kid"}
    for key_id, keys, expected in [
        ("", [wrong, right], True),
        ("key-1", [{**right, "alg": "ES384"}, {**right, "alg": "ES256"}], True),
        ("key-1", [{**right, "alg": "ES384"}], False),
        ("other", [unnamed], True),
        ("key-2", [wrong, right], False),
    ]:
        assert parse_token(sign({"kid": key_id})).is_signed_by(keys) is expected


@pytest.mark.parametrize("name", ["EdDSA", "Ed25519"])
@pytest.mark.parametrize("is_known", [False, True])
def test_ed25519_has_two_names_whether_or_not_pyjwt_knows_both(name, is_known, monkeypatch):
    private = ed25519.Ed25519PrivateKey.from_private_bytes(KEY)
    algorithm = jwt.get_algorithm_by_name("EdDSA")
    known = jwt.algorithms.get_default_algorithms() | {"Ed25519": algorithm}
    monkeypatch.setattr("jwt.api_jws.get_default_algorithms", known.copy)
    signer = jwt.PyJWS()
    if not is_known:
        del known["Ed25519"]
    key = jwt.Key.load(private, name, jws=signer)
    token = parse_token(signer.encode(json.dumps(TOKEN).encode(), key))
    public = algorithm.to_jwk(private.public_key(), as_dict=True)
    for more in ({}, {"alg": "EdDSA"}, {"alg": "Ed25519"}):
        assert token.is_signed_by(parse_keys({**public, **more}))
    assert not token.is_signed_by(key_set(1)["keys"])


@pytest.mark.filterwarnings("ignore::jwt.warnings.InsecureKeyLengthWarning")
def test_only_strong_public_keys_for_signatures_are_used():
    (key,) = key_set(1)["keys"]
    for more in (
        {"use": "sig"},
        {"key_ops": ["verify"]},
        {"d": "", "key_ops": ["sign"]},
        *({"key_ops": operations} for operations in (["sign"], [], None)),
        {"alg": 1},
    ):
        assert parse_keys({**key, **more}) == [key]
    for more in ({"use": "enc"}, {"key_ops": ["encrypt"]}, {"alg": "ES256K"}, {"x": 1}):
        assert parse_keys({**key, **more}) == []
    private = rsa.generate_private_key(65537, 1024)
    weak = jwt.get_algorithm_by_name("RS256").to_jwk(private.public_key(), as_dict=True)
    assert parse_keys(weak, {"kty": "oct", "k": "AA"}) == []
    assert not parse_token(jwt.encode(TOKEN, jwt.Key.load(private, "RS256"))).is_signed_by(
        [weak, key]
    )
    with pytest.raises(ValueError, match="not a JSON Web Key Set"):
        parse_key_set(b"[]")


def test_key_sets_are_compared_by_their_public_keys():
    first, second = key_set(1, 2)["keys"]
    assert have_common_key([first], [second, {**first, "kid": "renamed"}])
    assert not have_common_key([first], [{**second, "kid": first["kid"]}])
    one, other = ({"kty": "RSA", "n": modulus, "e": "AQAB"} for modulus in "ab")
    assert (have_common_key([one], [one]), have_common_key([one], [other])) == (True, False)


def test_release_0_6_and_this_one_read_each_others_session_tokens():
    assert derive_secret(KEY, "id", "parent") == "bf67f66e53805962570140d6bb8f6afc595caa54"
    assert open_token(KEY, "id", TOKEN_OF_0_6) == (CONTENT, LoginFacts())
    token = seal_token(KEY, CONTENT, LoginFacts("sts a"))
    sealed = base64.urlsafe_b64decode(token + "==")
    packed = session_token.make_cipher(KEY, "id").decrypt(bytes(12), sealed, None)
    assert msgspec.msgpack.decode(zlib.decompress(packed), type=TokenContent) == CONTENT


def test_a_session_token_opens_only_unchanged():
    for size in range(200):
        facts = LoginFacts(Random(size).randbytes(size).hex())
        token = seal_token(KEY, CONTENT, facts)
        assert "=" not in token
        assert open_token(KEY, "id", token) == (CONTENT, facts)
    for arguments in ((KEY, "other", token), (b"x", "id", token), (KEY, "id", f"!!!!{token}")):
        assert open_token(*arguments) is None
    assert open_token(KEY, "id", "é") is None
    assert session_token.encode_token(base64.b64decode("AAAX")) == "AAAX"


def test_only_a_console_subject_of_release_0_6_loses_its_name():
    for name, facts, subject in [
        ("console", None, "ann"),
        ("job", None, "a\n (b) (ann)"),
        ("console", LoginFacts("console a"), "a\n (b) (ann)"),
    ]:
        session = replace(CONTENT.session, name=name, subject="a\n (b) (ann)")
        content, _ = open_token(
            KEY, "id", seal_token(KEY, replace(CONTENT, session=session), facts)
        )
        assert content.session.subject == subject


def shorten_until_changed(facts, monkeypatch):
    """Lower the limit until the token holds less of the claims, and return what is left."""
    results = []
    while True:
        token = seal_token(KEY, CONTENT, facts)
        assert len(token) <= session_token.TOKEN_CHARS
        _, kept_facts = open_token(KEY, "id", token)
        results.append((set(kept_facts.claims), set(kept_facts.digests)))
        if results[-1] != results[0]:
            return kept_facts
        monkeypatch.setattr(session_token, "TOKEN_CHARS", len(token) - 1)


def test_the_largest_claims_are_omitted_from_a_token_that_is_too_long(monkeypatch):
    small = {"name": ("b",), "scope": ("a", "b")}
    facts = LoginFacts(claims={"groups": (Random(1).randbytes(99).hex(),), **small})
    monkeypatch.setattr(session_token, "TOKEN_CHARS", len(seal_token(KEY, CONTENT, facts)))
    assert open_token(KEY, "id", seal_token(KEY, CONTENT, facts))[1] == facts
    assert shorten_until_changed(facts, monkeypatch).claims == small
    for limit, claims in (("TOKEN_CHARS", facts.claims), ("TOKEN_CHARS_MAX", {})):
        monkeypatch.setattr(session_token, limit, 1)
        assert open_token(KEY, "id", seal_token(KEY, CONTENT, facts))[1].claims == claims
    assert open_token(KEY, "id", seal_token(KEY, CONTENT, None)) == (CONTENT, LoginFacts())


def test_large_claims_become_digests_before_any_is_omitted(monkeypatch):
    random = Random(1)
    groups = tuple(random.randbytes(16).hex() for _ in range(40))
    claims = {"groups": groups, "picture": (random.randbytes(200).hex(),), "name": ("b",)}
    facts = LoginFacts(claims=claims)
    for kept, digested in [
        ({"picture", "name"}, {"groups"}),
        ({"name"}, {"groups", "picture"}),
        ({"picture", "name"}, set()),
        ({"name"}, {"picture"}),
    ]:
        shorter_facts = shorten_until_changed(facts, monkeypatch)
        assert (set(shorter_facts.claims), set(shorter_facts.digests)) == (kept, digested)
    assert shorter_facts.digests["picture"] == digest_value("id", claims["picture"][0])


@pytest.mark.parametrize(
    "marker",
    [
        {"hasgroups": True},
        {"hasgroups": "true"},
        {"groups:src1": "u"},
        {"_claim_names": {"groups": "a"}},
    ],
)
def test_groups_are_unknown_while_a_source_says_that_it_omits_some(marker):
    for groups in ({}, {"groups": None}, {"groups": []}, {"groups": ["a"]}):
        token = {**ANN, **marker, **groups}
        assert read_token_claims(token).is_unknown("groups")
        assert add_user_info(token, {"groups": []}).is_unknown("groups")
        assert add_user_info({**ANN, **groups}, marker).is_unknown("groups")
        complete_claims = add_user_info(token, {"groups": ["a", "b"]})
        assert complete_claims.to_person("idp").claims["groups"] == ("a", "b")


def test_the_additions_of_user_info_are_listed():
    user_info = {"groups": ["a", "b"], "email_verified": False, "name": "n"}
    assert list_additions({"groups": ["a"]}, user_info) == {"groups", "email_verified"}
    assert list_additions(user_info, user_info) == list_additions(user_info, {}) == set()


def test_the_parameters_of_a_session_are_read():
    assert read_session_request({"PolicyArns": ""}) == SessionRequest(None, "session", 3600, "")
    parameters = {"RoleArn": "a:role/b:role/c", "RoleSessionName": "me", "Policy": "{}"}
    assert read_session_request(parameters) == SessionRequest("b:role/c", "me", 3600, "{}")
    for seconds, more in ((900, {}), (43200, {}), (604800, {"WebIdentityToken": "t"})):
        assert read_session_request({"DurationSeconds": str(seconds), **more}).duration_s == seconds
    for name, value in [
        *(("DurationSeconds", text) for text in ("899", "43201", "1h")),
        ("PolicyArns.1", "x"),
        ("Policy", ""),
        ("RoleSessionName", "a"),
    ]:
        message = refusal(read_session_request, {name: value})
        assert message.startswith("bad_parameter")
        assert name in message


def test_parameters_are_text_with_one_value():
    decode = sts_requests.decode_parameters
    assert decode([(b"a", b"1"), (b"b", b"2"), (b"a", b"1")]) == {"a": "1", "b": "2"}
    assert "several values" in refusal(decode, [(b"a", b"1"), (b"a", b"2")])
    long_name = b"Policy".ljust(99, b"s")
    shown = repr(long_name[:60].decode())
    assert shown in refusal(decode, [(long_name, b"1"), (long_name, b"2")])
    assert shown in refusal(read_session_request, {long_name.decode(): "1"})
    assert "UTF-8" in refusal(decode, [(b"a", b"\xff")])
    for token in ("t", "t" * 20_000):
        assert sts_requests.read_identity_token({"WebIdentityToken": f"{token}\n"}) == token
    for parameters in ({}, {"WebIdentityToken": "t" * 20_001}):
        assert "20000" in refusal(sts_requests.read_identity_token, parameters)


def test_a_session_policy_has_limits():
    resources = ["box/${*}${?}${$}", *(f"box/{number}/${{jwt:sub}}" for number in range(10))]
    text = json.dumps(document(allow("*", *resources))).ljust(POLICY_BYTES_MAX)
    sts_requests.check_policy(text)
    assert refusal(sts_requests.check_policy, f"{text} ").startswith("session_too_large: A policy")
    with pytest.raises(PolicyError, match="at most 10 strings"):
        sts_requests.check_policy(json.dumps(document(allow("*", *resources, "${jwt:sub}"))))


def test_claims_are_described_without_the_expected_values():
    rules = [TrustRule("", "", {"groups": "x", "email": "x", "team": "x"}, None)]
    claims = {**ANN, "groups": ["a", "b"], "email": "e", "email_verified": "False"}
    expected = "email is not verified; groups is 'a', 'b'; sub is 'ann'; team is missing"
    assert describe_claims(claims, rules, lambda name: False) == expected
    assert describe_claims({}, [], lambda name: name == "sub") == "sub is unknown"
    assert find_claim({"a": {"b": 1}, "ab": 2, "a.": 3}, "a_b") == []
    for value in (None, True, "true", 1):
        assert find_claim({"email": "e", "email_verified": value}, "email") == ["e"]


def test_an_audience_that_is_added_again_has_another_admission():
    first = Issuer("1", "u", ("a", "b"), client_id="a")
    second = Issuer("2", "u", ("b", "c")).inherit_from(first)
    third = Issuer("3", "u", ("a", "b", "c")).inherit_from(second)
    clients = ("console a", "sts a", "sts b", "sts c")
    assert list(map(first.find_admission, clients)) == ["", "", "", None]
    assert list(map(third.find_admission, clients)) == [None, "3", "", "2"]
    assert not replace(second, is_strict=True).inherit_from(first).is_strict
    assert second.inherit_from(replace(first, is_strict=True)).is_strict
    assert not second.inherit_from(replace(first, is_strict=True), keeps_checks=False).is_strict
    assert second.clients == ["sts b", "sts c"]
    assert third.id == "1"


@pytest.mark.parametrize(
    ("token", "user_info", "expected"),
    [
        (("a", None), (None, None), ["a"]),
        (("a", None), ("b", None), ["a"]),
        (("a", None), (None, True), ["a"]),
        (("a", None), (None, False), []),
        (("a", None), ("b", True), ["b"]),
        (("a", True), ("b", True), ["a"]),
        (("a", True), ("a", False), []),
        (("a", False), ("a", True), []),
        ((None, None), ("b", None), ["b"]),
    ],
)
def test_an_address_is_judged_by_its_own_verification(token, user_info, expected):
    def to_claims(pair):
        return {
            n: v for n, v in zip(("email", "email_verified"), pair, strict=True) if v is not None
        }

    claims = add_user_info({**to_claims(token), "x": 1}, {**to_claims(user_info), "x": 2, "y": 3})
    assert find_claim(claims.values, "email") == expected
    assert (claims.values["x"], claims.values["y"], claims.gap) == (1, 3, "")


def test_a_person_lacks_the_claims_that_could_not_be_fetched():
    token = {**ANN, "email": "e", "groups": ["", "g"]}
    known = {"iss": ("https://a",), "sub": ("ann",), "groups": ("g",)}
    person = Person(issuer="https://a", issuer_name="idp", subject="ann", claims=known)
    assert KnownClaims(drop_unconfirmed_address(token), "why").to_person("idp") == person
    confirmed = drop_unconfirmed_address({**token, "email_verified": True})
    verified = KnownClaims(confirmed, "why").to_person("idp")
    assert (verified.display_name, verified.claims["email"]) == ("e", ("e",))
    complete = KnownClaims({**token, "preferred_username": "n" * 99}).to_person("idp")
    assert (complete.display_name, tuple(complete.claims)) == ("n" * 80, CLAIMS)


def test_single_claims_can_be_unknown():
    for claims, unknown in [
        (KnownClaims(ANN, "why", "email"), {"email"}),
        (read_token_claims(ANN, "why", "email"), {"email"}),
        (
            read_token_claims({**ANN, "_claim_names": {"groups": "a", "name": "a"}}),
            {"groups", "name"},
        ),
        (read_token_claims({**ANN, "_claim_names": {"name": "a"}, "name": "n"}), set()),
        (read_token_claims({**ANN, "_claim_names": 1, "hasgroups": False}), set()),
        (add_user_info(ANN, {"_claim_names": {"name": "a"}}), {"name"}),
        (add_user_info({**ANN, "name": "n"}, {"_claim_names": {"name": "a"}}), set()),
    ]:
        assert set(CLAIMS).difference(claims.to_person("idp").claims) == unknown


def test_a_qualifier_is_shared_only_by_trusted_issuers_with_other_users():
    issuers = {
        "First": Issuer("1", "https://a/"),
        "A": Issuer("5", "https://a/"),
        "twin": Issuer("2", "https://a/"),
        "k8s": Issuer("3", "https://a/", keys="other"),
        "b": Issuer("4", "https://b"),
    }
    trusted = {"one": ("A", "twin"), "two": ("A", "b"), "three": ("k8s",)}
    rules = [TrustRule(name, "", {}, key_id) for key_id in trusted for name in trusted[key_id]]
    index = QualifierIndex(issuers, rules)
    shared = [index.list_shared_qualifiers(key_id) for key_id in ("one", "two", "none", None)]
    assert shared == [set(), {"jwt"}, set(), {"jwt", "a"}]
    assert index.list_providers("b", "two") == {issuers["b"].provider}
    assert index.list_providers("b", "one") == index.list_providers("b", "none") == set()
    assert list(map(index.is_known, ("k8s", "first", "twin", "c"))) == [True, True, True, False]
    ann = Person(issuer="https://a/", issuer_name="A", subject="ann", claims={"sub": ("ann",)})
    ann = index.qualify(ann, "two")
    keys = ("jwt:sub", "twin:sub", "a:sub", "b:sub", "a:name", "b:name")
    assert list(map(ann.find_values, keys)) == [("ann",)] * 3 + [()] * 3
    assert ann.list_unknown_keys(keys) == {"a:name"}
    assert ann.list_ambiguous_keys(keys, is_for_one_key=True) == {"jwt:sub"}
    with_port = replace(ann, qualifiers=frozenset(["a:1"]))
    assert (with_port.find_values("a:1:sub"), with_port.list_unknown_keys(["a:1:sub"])) == (
        ("ann",),
        set(),
    )
    with_issuer = ("jwt:iss", "twin:sub")
    assert ann.list_ambiguous_keys(with_issuer, is_for_one_key=True) == set()
    assert ann.list_ambiguous_keys(with_issuer, is_for_one_key=False) == {"jwt:iss"}


def test_claim_keys_and_values_are_normalized():
    assert read_condition_key("https://A:1/X/:Sub") == "a:1/x:sub"
    assert read_condition_key("ldap:8443:sub") == "ldap:8443:sub"
    assert to_qualifier("https://A/b://c/") == "a/b://c"
    assert escape_claim("a/%2F*") == "a%2F%252F*"
    for key in ("aws:sub", "s3:name", "jwt:other", ":sub", "LDAP:groups"):
        with pytest.raises(PolicyError):
            read_condition_key(key)


def test_a_null_verification_in_the_token_does_not_hide_that_of_user_info():
    claims = add_user_info({"email": "a", "email_verified": None}, {"email_verified": False})
    assert find_claim(claims.values, "email") == []
