"""A cluster in one process that trusts an issuer."""

import json

from dynamo.features.identity.rules.trust import Issuer
from tests.features.identity.sts_store import StsStore
from tests.support.issuer import URL, FakeIssuer, make_token
from tests.support.s3 import ADMIN


class OidcStore(StsStore):
    """The subject "ann" of the issuer "idp" may act as the key "root"."""

    def __init__(self, size=1):
        super().__init__(size)
        self.issuer = FakeIssuer(self.cluster.network)
        for node in self.cluster.up:  # The issuer has no TLS.
            node.features.identity.web_identity.client.trusts_network = True
        assert self.add_issuer().status == 200
        self.rule = self.trust("root", sub="ann")

    def add_issuer(self, name="idp", **settings):
        body = {"url": URL, "audiences": ["store"], "client_id": "console", **settings}
        return self.call(ADMIN, f"PUT /v1/issuers/{name}", body)

    def add_issuer_of_0_6(self):
        """Replace the issuer and its rule by ones that release 0.6.0 has stored."""
        self.call(ADMIN, "DELETE /v1/issuers/idp")
        registry = self.features.identity.web_identity.registry
        issuer = Issuer("old", URL, ("store",), client_id="console")
        self.cluster.run(registry.store_issuer("idp", issuer))
        self.rule = self.trust("root", sub="ann")

    def trust(self, key_id, issuer="idp", **claims):
        body = {"issuer": issuer, "claims": claims, "key_id": key_id, "admin": key_id is None}
        answer = self.call(ADMIN, "POST /v1/trust-rules", body)
        assert answer.status == 200, answer
        return json.loads(answer.body)["id"]

    def token(self, **claims):
        return make_token(self.cluster, **claims)

    def log_in(self, token=None, role=None, **claims):
        arn = {"RoleArn": f"arn:aws:iam::000000000000:role/{role}"} if role else {}
        token = token or self.token(**claims)
        return self.sts("", "AssumeRoleWithWebIdentity", WebIdentityToken=token, **arn)

    def start_session(self, **claims):
        answer = self.log_in(**claims)
        assert answer.status == 200, answer
        names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
        return ".".join(answer.text(f"*/Credentials/{name}") for name in names)

    def can_read(self, credential):
        return self.call(credential, "GET /box/open").status == 200
