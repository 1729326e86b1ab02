"""Evaluates the parsed statements of bucket policies and identity policies.

An explicit Deny overrides any Allow. No maintained library evaluates such policies outside AWS.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cached_property
from itertools import filterfalse
from typing import Literal

import attrs

from dynamo.features.access.rules.condition_keys import SESSION_ARN, depends_on_object
from dynamo.features.access.rules.patterns import (
    Values,
    fill,
    has_variables,
    list_variables,
    matches_filled,
    matches_pattern,
    to_wildcards,
)
from dynamo.features.access.rules.people import Person, is_claim_key
from dynamo.features.access.rules.policy_conditions import Condition

EVERYBODY = "*"
"""The principal that matches all clients, including anonymous ones."""

NOBODY = ""
"""Placeholder for AWS service and federated principals, which match no client."""

Verdict = Literal["allow", "deny", "silent"]

Scope = Literal["one", "unread", "all", "some"]
"""What a check covers: one resource, or all or some of those under a prefix.

"unread" is one object whose attributes are not known yet. Like "some", it only asks whether the
action can be allowed, so a check of scope "one" must follow.
"""


@attrs.frozen
class PolicyRequest:
    """The request context against which a policy is evaluated."""

    key_id: str | None
    """The client's access key ID, or None if anonymous."""

    action: str
    """The action, a name in `dynamo.features.access.rules.s3_actions`."""

    resource: str
    """`BUCKET` or `BUCKET/KEY`."""

    values: Values
    """Resolves condition keys."""

    scope: Scope = "one"

    operation: str = ""
    """The S3 operation's primary action, which may differ from the action being checked."""

    alias: str = ""
    """An alternative resource name, compared with policy resources without wildcard expansion."""

    session_names: Values | None = None
    """Resolves condition keys to the other names of temporary credentials."""

    person: Person | None = None


@attrs.frozen
class Choice:
    """A statement's list of principals, actions or resources, negated for `NotAction` etc."""

    items: tuple[str, ...]
    is_negated: bool = False

    def has(self, found: bool) -> bool:
        """Apply the element's negation, if any, to the result of matching its items."""
        return found != self.is_negated


@attrs.frozen
class Statement:
    effect: Literal["allow", "deny"]

    principals: Choice
    """Ids of access keys, or `EVERYBODY`."""

    actions: Choice
    """Lowercase action patterns, without the `s3:` prefix."""

    resources: Choice
    """Patterns of resources, without the prefix `arn:aws:s3:::`."""

    conditions: tuple[Condition, ...]

    label: str
    """Names the statement in messages, by its position and its Sid."""

    names_all_keys: bool = False
    """True if `EVERYBODY` stands for an ARN with a wildcard, which excludes anonymous clients."""

    session_arns: frozenset[str] = frozenset()
    """The roles and sessions that a Deny names as its principal."""

    is_of_key: bool = False
    """True in the policy of an access key or a session."""

    @cached_property
    def claim_variables(self) -> frozenset[str]:
        keys = (key for text in self.texts() for key in list_variables(text))
        return frozenset(filter(is_claim_key, keys))

    @cached_property
    def claim_keys(self) -> frozenset[str]:
        keys = (condition.key for condition in self.conditions)
        return self.claim_variables.union(filter(is_claim_key, keys))

    @property
    def only_key(self) -> str | None:
        """The access key that is the statement's only principal, if there is one."""
        named = self.principals.items
        is_one = len(named) == 1 and named != (EVERYBODY,) and not self.principals.is_negated
        return named[0] if is_one and not self.session_arns else None

    def has_principal(self, key_id: str | None) -> bool:
        named = self.principals.items
        if key_id is None:
            return self.principals.has(EVERYBODY in named and not self.names_all_keys)
        return self.principals.has(EVERYBODY in named or key_id in named)

    def has_action(self, action: str) -> bool:
        name = action.lower()
        for pattern in self.actions.items:
            if matches_pattern(pattern, name):
                return not self.actions.is_negated
        return self.actions.is_negated

    def applies(self, question: PolicyRequest) -> bool:
        """Return True if the principal, action, resource and conditions all match."""
        is_named = self.has_principal(question.key_id) or self._names_session(question)
        if not (is_named and self.has_action(question.action)):
            return False
        person = question.person
        if person is None or not self.claim_keys:
            return self._matches(question)
        is_for_one_key = self.is_of_key or self.only_key is not None
        unknown = person.list_unknown(self.claim_keys)
        unknown |= {key for key in self.claim_variables if len(person.find_values(key)) > 1}
        ambiguous = person.list_ambiguous(self.claim_keys, is_for_one_key=is_for_one_key)
        if not (unknown or ambiguous):
            return self._matches(question)
        return self.effect == "deny" and self._widen(unknown, ambiguous)._matches(question)

    def _names_session(self, question: PolicyRequest) -> bool:
        if not self.session_arns or question.session_names is None:
            return False
        return not self.session_arns.isdisjoint(question.session_names("aws:principalarn"))

    def _widen(self, unknown: set[str], ambiguous: set[str]) -> Statement:
        """Return a Deny without the tests of unknown claims, and exemptions by ambiguous ones."""

        def is_decided(keys: Iterable[str], is_negated: bool) -> bool:
            return (unknown | ambiguous if is_negated else unknown).isdisjoint(keys)

        resources = self.resources
        if not resources.is_negated:
            resources = Choice(tuple(to_wildcards(each, unknown) for each in resources.items))
        elif not all(is_decided(list_variables(each), True) for each in resources.items):
            resources = Choice(("*",))
        kept = tuple(c for c in self.conditions if is_decided(c.list_keys(), c.is_negated))
        return attrs.evolve(self, resources=resources, conditions=kept)

    def _holds(self, condition: Condition, question: PolicyRequest) -> bool:
        """Test a condition. A session's other names only ever deny more."""
        if condition.holds(question.values):
            return True
        if self.effect == "allow" or question.session_names is None:
            return False
        return condition.lists_any(question.session_names(condition.key), question.values)

    def _matches(self, question: PolicyRequest) -> bool:
        if question.scope != "one":
            return self._applies_to_unread(question)
        is_covered = self.resources.has(any(_covers(p, question) for p in self.resources.items))
        return is_covered and all(self._holds(each, question) for each in self.conditions)

    def _applies_to_unread(self, question: PolicyRequest) -> bool:
        """Match the statement against objects whose names or attributes are unknown.

        For scope "all", an Allow must apply to every possible object, and a Deny to any. For the
        other scopes it is the reverse.
        """
        to_every = (self.effect == "allow") == (question.scope == "all")
        must_cover = to_every != self.resources.is_negated

        def is_unknown(keys: list[str]) -> bool:
            return any(depends_on_object(key, question.action) for key in keys)

        def matches(pattern: str) -> bool:
            if is_unknown(list_variables(pattern)):
                return not must_cover
            if question.scope == "unread":
                return _covers(pattern, question)
            return (_covers_prefix if must_cover else _may_overlap)(pattern, question)

        return self.resources.has(any(map(matches, self.resources.items))) and all(
            not to_every if is_unknown(each.list_keys()) else self._holds(each, question)
            for each in self.conditions
        )

    @property
    def denies_everything(self) -> bool:
        """True for an unconditional Deny of all actions on all resources."""
        if self.effect != "deny" or self.conditions:
            return False
        return all("*" in c.items and not c.is_negated for c in (self.actions, self.resources))

    def texts(self) -> Iterable[str]:
        """Yield the resources and condition values, which may contain policy variables."""
        yield from self.resources.items
        for condition in self.conditions:
            yield from condition.wanted

    @property
    def is_public(self) -> bool:
        """True if the statement is public, per "The meaning of public" in the AWS documentation."""
        if self.effect == "deny":
            return False
        is_for_all = EVERYBODY in self.principals.items or self.principals.is_negated
        return is_for_all and not any(condition.names_clients for condition in self.conditions)


@attrs.frozen
class Policy:
    statements: tuple[Statement, ...]

    needs_release_0_6: bool = False
    """True if earlier releases cannot parse the policy, or would admit anonymous clients by it."""

    @property
    def needs_release_0_7(self) -> bool:
        """True if earlier releases cannot parse the policy."""
        return any(each.claim_keys or each.session_arns for each in self.statements)

    @cached_property
    def denies_everything(self) -> bool:
        return any(statement.denies_everything for statement in self.statements)

    def verdict(self, question: PolicyRequest) -> Verdict:
        found = self.find(question)
        return "silent" if found is None else found.effect

    def find(self, question: PolicyRequest) -> Statement | None:
        """Return the deciding statement: the first Deny that applies, or else the first Allow."""
        found = None
        for statement in self.statements:
            if statement.applies(question):
                if statement.effect == "deny":
                    return statement
                found = found or statement
        return found

    def naming(self, key_id: str | None) -> Policy:
        """Return the statements that name this access key as a principal."""
        return Policy(tuple(each for each in self.statements if key_id in each.principals.items))

    @property
    def is_public(self) -> bool:
        return any(statement.is_public for statement in self.statements)

    @property
    def key_ids(self) -> frozenset[str]:
        named = (item for each in self.statements for item in each.principals.items)
        return frozenset(filterfalse(SESSION_ARN.fullmatch, named)) - {EVERYBODY, NOBODY}


def _covers(pattern: str, question: PolicyRequest) -> bool:
    """Return True if a resource pattern matches the requested resource."""
    if question.alias and question.alias == fill(pattern, question.values):
        return True
    if has_variables(pattern):
        return matches_filled(pattern, question.resource, question.values)
    return matches_pattern(pattern, question.resource)


def _covers_prefix(pattern: str, question: PolicyRequest) -> bool:
    return pattern.endswith("*") and _covers(pattern, question)


def _may_overlap(pattern: str, question: PolicyRequest) -> bool:
    """Return False only if the pattern cannot match any resource under the requested prefix."""
    filled = fill(pattern, question.values)
    prefix = question.resource
    if filled is None:
        # Other variables may have a value in the actual request, but a missing claim has none.
        others = set(filterfalse(is_claim_key, list_variables(pattern)))
        return fill(to_wildcards(pattern, others), question.values) is not None
    head = re.split("[*?]", filled, maxsplit=1)[0]
    return head.startswith(prefix) or (head != filled and prefix.startswith(head))
