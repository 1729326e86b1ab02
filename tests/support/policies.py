"""Asks a policy about a request."""

from dynamo.features.access.rules.statements import Policy, PolicyRequest, Verdict


def verdict_of(policy: Policy, request: PolicyRequest) -> Verdict:
    statement = policy.find(request)
    return "silent" if statement is None else statement.effect
