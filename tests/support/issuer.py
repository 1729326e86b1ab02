"""An OpenID Connect issuer on a simulated network."""

import json
from urllib.parse import parse_qsl

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from tests.support.receiver import Receiver

IP = "10.0.2.9"
URL = f"http://{IP}:8080/realm"
DISCOVERY = "/.well-known/openid-configuration"


def derive_key(number):
    return ec.derive_private_key(number, ec.SECP256R1())


def private_key(number):
    return jwt.Key.load(derive_key(number), "ES256")


def key_set(*numbers):
    keys = {n: ECAlgorithm.to_jwk(derive_key(n).public_key(), as_dict=True) for n in numbers}
    return {"keys": [{**key, "kid": f"key-{number}"} for number, key in keys.items()]}


def make_token(cluster, key=1, kid=None, **claims):
    """Sign a token with the key of this number. A claim with the value None is omitted."""
    now = cluster.wall_ms() // 1000
    claims = {"iss": URL, "aud": "store", "sub": "ann", "iat": now, "exp": now + 600, **claims}
    payload = json.dumps({name: value for name, value in claims.items() if value is not None})
    headers = {"kid": kid or f"key-{key}"}
    return jwt.PyJWS().encode(payload.encode(), private_key(key), "ES256", headers)


class FakeIssuer(Receiver):
    """`pages` has the response for each path: JSON, bytes, a status, or None to send nothing."""

    def __init__(self, network):
        super().__init__(network, IP)
        self.answer = self._respond
        endpoints = {f"{n}_endpoint": f"{URL}/{n}" for n in ("authorization", "token", "userinfo")}
        discovery = {"issuer": URL, "jwks_uri": f"{URL}/keys", **endpoints}
        self.pages = {DISCOVERY: discovery, "/keys": key_set(1)}

    def requests_to(self, path):
        return [each for each in self.posted if each.path.decode() == f"/realm{path}"]

    def last_form(self):
        return dict(parse_qsl(self.requests_to("/token")[-1].body.decode()))

    def _respond(self, request):
        page = self.pages.get(request.path.decode().removeprefix("/realm"), 404)
        if page is None or isinstance(page, int):
            return page
        body = page if isinstance(page, bytes) else json.dumps(page).encode()
        request.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        return None
