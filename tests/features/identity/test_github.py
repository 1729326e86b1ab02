"""A new trust rule for GitHub Actions must fix an owner of repositories."""

import json

import pytest

from dynamo.features.identity.rules.github import admits_strangers
from dynamo.features.identity.rules.trust import Issuer, TrustRule
from tests.features.identity.sts_store import StsStore
from tests.support.s3 import ADMIN

GITHUB = "https://token.actions.githubusercontent.com"


def parse(text: str) -> dict[str, str]:
    return dict(claim.split("=") for claim in text.split())


@pytest.mark.parametrize(
    "claims",
    [
        "ref=refs/heads/main",
        "aud=dynamo environment=production actor=ann",
        "job_workflow_ref=acme/shared/.github/workflows/a.yml@refs/heads/main",
        "sub=repo:*",
        "sub=repo:*:ref:refs/heads/main",
        "sub=repo:*/site:*",
        "sub=repo:acme*",
        "sub=*acme/site*",
        "sub=*:repo:acme/site",
        "sub=environment:production",
        "sub=job_workflow_ref:acme/shared/*",
        "repository=*/*",
        "repository=* ref=refs/heads/main",
        "repository_owner=acme*",
        "repository_id=1*",
        "repository_visibility=private",
    ],
)
def test_rule_without_an_owner_admits_strangers_only_at_the_shared_issuer(claims: str) -> None:
    assert admits_strangers(GITHUB, parse(claims))
    assert admits_strangers(f"{GITHUB}/", parse(claims))
    assert not admits_strangers(f"{GITHUB}/enterprise", parse(claims))
    assert not admits_strangers("https://idp.example.com", parse(claims))


@pytest.mark.parametrize(
    "claims",
    [
        "ref=refs/heads/main repository=acme/site",
        "repository=acme/*",
        "repository_id=74",
        "repository_owner=acme",
        "repository_owner_id=65",
        "enterprise=acme",
        "enterprise_id=2",
        "workflow_ref=acme/site/*",
        "sub=repo:acme/site:ref:refs/heads/main",
        "sub=repo:acme/*",
        "sub=repo:acme@65/*",
        "sub=repository_owner_id:65:*",
        "sub=environment:production:repository_owner:acme",
    ],
)
def test_rule_with_an_owner_admits_no_stranger(claims: str) -> None:
    assert not admits_strangers(GITHUB, parse(claims))


def test_only_a_new_open_rule_is_refused_and_a_stored_one_is_reported() -> None:
    store = StsStore(1)
    registry = store.features.identity.web_identity.registry
    issuer = store.cluster.run(registry.store_issuer("github", Issuer("id", GITHUB, ("dynamo",))))
    body = {"issuer": "github", "claims": {"sub": "repo:*"}, "key_id": "root"}
    refusal = store.call(ADMIN, "POST /v1/trust-rules", body)
    assert refusal.status == 400
    assert "repository_owner=OWNER" in json.loads(refusal.body)["detail"]
    assert not registry.list_rules(issuer)
    narrow = body | {"claims": {"sub": "repo:*", "repository_owner": "acme"}}
    assert store.call(ADMIN, "POST /v1/trust-rules", narrow).status == 200
    problems = store.features.access.policy_problems.problems
    assert not list(problems())

    rule = TrustRule("github", "id", {"sub": "repo:*"}, "root")
    rule_id = store.cluster.run(registry.add_rule(rule))
    assert json.loads(store.call(ADMIN, "POST /v1/trust-rules", body).body)["id"] == rule_id
    for_admin = body | {"key_id": None, "admin": True}
    assert store.call(ADMIN, "POST /v1/trust-rules", for_admin).status == 400
    assert [problem.code for problem in problems()] == ["trust_rule_open"]
    store.call(ADMIN, f"DELETE /v1/trust-rules/{rule_id}")
    assert not list(problems())
