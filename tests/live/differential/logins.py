"""Logs in with claims of every shape and of growing size, and records what each session may do."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise, product
from random import Random
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from uuid import UUID

import attrs
import jwt

from tests.features.access.policies import allow, document
from tests.live.differential.callers import read_session, sts_request
from tests.live.differential.claim_rules import CLAIMS, NAMED, ROLE, install_rules, try_rules
from tests.live.differential.node import SEED, Node, api_request
from tests.live.differential.outcomes import AT_LIMIT, Facts, Outcome
from tests.support.issuer import DISCOVERY, key_set, private_key
from tests.support.scripted_node import Reply, ScriptedNode, scripted_node

_TEXTS = (None, "", NAMED, "other", f"other {NAMED}")
_LISTS = (None, [], NAMED, [NAMED], ["other"], [NAMED, "other"])
_MARKERS = {
    "groups": ({"hasgroups": True}, {"_claim_names": {"groups": "source"}}),
    "email": ({"email_verified": True}, {"email_verified": False}),
}
"""Claims that say how far another one can be trusted."""

_COUNTS = (2, 4, 8, 16, 32, *(round(48 * 1.06**step) for step in range(44)))
_SERIES = (
    ("UUIDs", "the token"),
    ("UUIDs", "a token for STS"),
    ("UUIDs", "a session policy"),
    ("paths", "UserInfo"),
    ("paths", "another claim"),
    ("LDAP names", "the token"),
)
_SYLLABLES = [*map("".join, product("bdfgklmprstw", "aeiou"))]


@attrs.frozen
class Login:
    token: dict[str, Any]
    user_info: dict[str, Any] | None = attrs.Factory(dict)
    """None if the endpoint fails."""

    sts_parameters: dict[str, str] | None = None
    """None for a login through the console."""


@attrs.frozen
class Issuer:
    """An OpenID Connect issuer on loopback, and the node that trusts it."""

    node: Node
    server: ScriptedNode

    def serve(self, line: str, page: Any) -> None:
        reply = Reply(500 if page is None else 200, page, {"content-type": "application/json"})
        self.server.prepared[line] = [reply]

    def try_login(self, login: Login, claim: str) -> Facts:
        sessions = self._sign_in(login) if login.sts_parameters is None else self._assume(login)
        facts = {"keys": sorted(sessions)}
        return facts | (try_rules(self.node, claim, sessions[ROLE]) if sessions else {})

    def _sign_in(self, login: Login) -> dict[str, str]:
        form = {"redirect_uri": f"{self.node.process.url}/"}
        begun = self.node.require(api_request("POST /v1/sign-in/sso/start", form), "").json()
        nonce = dict(parse_qsl(urlsplit(begun["url"]).query))["nonce"]
        token = self._sign_token(login.token | {"nonce": nonce})
        self.serve("POST /token", {"id_token": token, "access_token": "a", "token_type": "Bearer"})
        user_info = None if login.user_info is None else {"sub": "ann", **login.user_info}
        self.serve("GET /userinfo", user_info)
        form |= {"code": "code", "verifier": begun["verifier"]}
        answer = self.node.send(api_request("POST /v1/sign-in/sso/finish", form), "")
        return {each["key_id"]: each["credential"] for each in answer.json().get("sessions", ())}

    def _assume(self, login: Login) -> dict[str, str]:
        request = sts_request(
            "AssumeRoleWithWebIdentity",
            RoleArn=f"arn:aws:iam::000000000000:role/{ROLE}",
            WebIdentityToken=self._sign_token(login.token),
            **login.sts_parameters,
        )
        answer = self.node.send(request, "")
        return {ROLE: read_session(answer.body)} if answer.status == 200 else {}

    def _sign_token(self, claims: dict[str, Any]) -> str:
        now = int(time.time())
        usual = {"iss": self.server.url, "aud": "store", "sub": "ann", "tid": "acme"}
        payload = {**usual, "iat": now, "exp": now + 600, **claims}
        return jwt.encode(payload, private_key(1), "ES256", {"kid": "key-1"})


@contextmanager
def _run_issuer(node: Node) -> Iterator[Issuer]:
    with scripted_node() as server:
        issuer = Issuer(node, server)
        url = server.url
        endpoints = {f"{n}_endpoint": f"{url}/{n}" for n in ("authorization", "token", "userinfo")}
        issuer.serve(f"GET {DISCOVERY}", {"issuer": url, "jwks_uri": f"{url}/keys", **endpoints})
        issuer.serve("GET /keys", key_set(1))
        settings = {"url": url, "client_id": "store", "audiences": ["store"]}
        node.administer("PUT /v1/issuers/sso", settings)
        install_rules(node, "sso")
        yield issuer


def run_claims(node: Node) -> dict[str, Outcome]:
    with _run_issuer(node) as issuer:
        return {
            f"{claim}: {case}": _to_outcome(issuer.try_login(login, claim))
            for claim in CLAIMS
            for case, login in _list_logins(claim)
        }


def _list_logins(claim: str) -> Iterator[tuple[str, Login]]:
    """Cross the shapes of a claim in the token with those in UserInfo."""
    values = _LISTS if claim == "groups" else _TEXTS
    shapes = [{} if value is None else {claim: value} for value in values]
    shapes += [
        shape | marker for marker in _MARKERS.get(claim, ()) for shape in ({}, {claim: NAMED})
    ]
    named_shapes = {json.dumps(shape).replace('"', ""): shape for shape in shapes}
    # A node remembers what UserInfo has added, so a failure is tried before and after that.
    responses = {"fails at first": None, **named_shapes, "fails later": None}
    for (response, user_info), (name, token) in product(responses.items(), named_shapes.items()):
        yield f"token {name}, UserInfo {response}", Login(token, user_info)
    for name, token in named_shapes.items():
        yield f"token {name}, STS", Login(token, sts_parameters={})


def run_tokens(node: Node) -> dict[str, Outcome]:
    with _run_issuer(node) as issuer:
        return {
            f"{count} {style} in {place}": _to_outcome(facts)
            for style, place in _SERIES
            for count, facts in _run_series(issuer, style, place).items()
        }


def _run_series(issuer: Issuer, style: str, place: str) -> dict[int, Facts]:
    """Return the facts by the number of names.

    A session's random ID and times change its size by a few bytes, so facts that differ with
    slightly more or fewer names become `AT_LIMIT`.
    """
    random = Random(SEED)
    names = [_draw_name(random, style) for _ in range(_COUNTS[-1])]

    def try_count(count: int) -> Facts:
        return issuer.try_login(_place_names(names[:count], place), "groups")

    results = {count: try_count(count) for count in _COUNTS}
    for low, high in [pair for pair in pairwise(_COUNTS) if results[pair[0]] != results[pair[1]]]:
        margin = 1 + low // 200
        for count, neighbor in ((low, low + margin), (high, high - margin)):
            facts = results[count]
            nearby = try_count(neighbor)
            facts |= {n: AT_LIMIT for n in facts | nearby if facts.get(n) != nearby.get(n)}
    return results


def _draw_name(random: Random, style: str) -> str:
    if style == "UUIDs":
        return str(UUID(int=random.getrandbits(128), version=4))
    team, unit = ("".join(random.choices(_SYLLABLES, k=random.randint(3, 8))) for _ in range(2))
    return f"/{unit}/{team}" if style == "paths" else f"CN={team},OU={unit},DC=example,DC=com"


def _place_names(names: list[str], place: str) -> Login:
    one_group = {"groups": [NAMED]}
    all_groups = {"groups": [NAMED, *names]}
    policy = json.dumps(document(allow("GetObject", "rule-*", *(f"docs/{n}" for n in names))))
    logins = {
        "the token": Login(all_groups),
        "UserInfo": Login(one_group, all_groups),
        "another claim": Login(one_group | {"scope": " ".join(names)}),
        "a token for STS": Login(all_groups, sts_parameters={}),
        "a session policy": Login(one_group, sts_parameters={"Policy": policy}),
    }
    return logins[place]


def _to_outcome(facts: Facts) -> Outcome:
    return Outcome(bool(facts["keys"]), 0, facts)
