"""Evaluates the parsed statements of bucket policies and identity policies.

An explicit Deny overrides any Allow. No maintained library evaluates such policies outside AWS.
"""

import re
from collections.abc import Iterable
from functools import cached_property
from itertools import filterfalse
from typing import Literal, Protocol

import attrs

from dynamo.features.access.rules.condition_keys import (
    KEYS_OF_CLIENTS,
    SESSION_ARN,
    depends_on_object,
)
from dynamo.features.access.rules.patterns import (
    Values,
    fill_variables,
    has_variables,
    list_variables,
    matches_pattern,
    matches_with_variables,
    variables_to_wildcards,
)
from dynamo.features.access.rules.people import Person, is_claim_key
from dynamo.features.access.rules.policy_conditions import Condition
from dynamo.features.access.rules.token_groups import TokenGroups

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


class StatementMatcher(Protocol):
    """Matches resources and conditions for a whole class of requests; see `effective_access`."""

    def matches(self, statement: Statement, request: PolicyRequest) -> bool: ...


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
    matcher: StatementMatcher | None = None


@attrs.frozen
class StatementElement:
    """A statement's list of principals, actions or resources, negated for `NotAction` etc."""

    items: tuple[str, ...]
    is_negated: bool = False

    def selects(self, is_match: bool) -> bool:
        """Apply the element's negation, if any, to the result of matching its items."""
        return is_match != self.is_negated


@attrs.frozen
class Statement:
    effect: Literal["allow", "deny"]

    principals: StatementElement
    """Ids of access keys, or `EVERYBODY`."""

    actions: StatementElement
    """Lowercase action patterns, without the `s3:` prefix."""

    resources: StatementElement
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
    def sole_principal_key(self) -> str | None:
        """The access key that is the statement's only principal, if there is one."""
        principals = self.principals.items
        is_single_key = (
            len(principals) == 1 and principals != (EVERYBODY,) and not self.principals.is_negated
        )
        return principals[0] if is_single_key and not self.session_arns else None

    def has_principal(self, key_id: str | None) -> bool:
        principals = self.principals.items
        if key_id is None:
            return self.principals.selects(EVERYBODY in principals and not self.names_all_keys)
        return self.principals.selects(EVERYBODY in principals or key_id in principals)

    def names_key(self, key_id: str) -> bool:
        """Return True if a key is a principal by name, or a condition admits only named keys."""
        return (key_id in self.principals.items and not self.principals.is_negated) or any(
            condition.key in KEYS_OF_CLIENTS and condition.restricts_clients
            for condition in self.conditions
        )

    def has_action(self, action: str) -> bool:
        name = action.lower()
        for pattern in self.actions.items:
            if matches_pattern(pattern, name):
                return not self.actions.is_negated
        return self.actions.is_negated

    def applies(self, request: PolicyRequest) -> bool:
        """Return True if the principal, action, resource and conditions all match."""
        is_named = self.has_principal(request.key_id) or self._names_session(request)
        if not (is_named and self.has_action(request.action)):
            return False
        person = request.person
        if person is None or not self.claim_keys:
            return self._matches(request)
        is_for_one_key = self.is_of_key or self.sole_principal_key is not None
        ambiguous_keys = person.list_ambiguous_keys(self.claim_keys, is_for_one_key=is_for_one_key)
        statement = self
        for key in sorted(self.claim_keys - ambiguous_keys):
            if (groups := person.find_token_groups(key)) is not None:
                token_groups = TokenGroups(key, groups, person.claims.get("groups"))
                if False in map(token_groups.decide, self.conditions):
                    return False
                statement = statement._bind_groups(token_groups)
        return statement._matches_person(request, person, ambiguous_keys)

    def _bind_groups(self, groups: TokenGroups) -> Statement:
        """Return a copy with the groups in place of their variable, less the tests they pass."""

        def bind(texts: tuple[str, ...], is_negated: bool) -> tuple[str, ...]:
            return groups.bind(texts, grants_access=(self.effect == "allow") != is_negated)

        is_negated = self.resources.is_negated
        resources = StatementElement(bind(self.resources.items, is_negated), is_negated)
        conditions = tuple(
            attrs.evolve(
                condition, policy_values=bind(condition.policy_values, condition.is_negated)
            )
            for condition in self.conditions
            if not groups.decide(condition)
        )
        return attrs.evolve(self, resources=resources, conditions=conditions)

    def _matches_person(
        self, request: PolicyRequest, person: Person, ambiguous_keys: set[str]
    ) -> bool:
        """Match the statement. A test that the claims do not decide counts against the person."""
        unknown_keys = person.list_unknown_keys(self.claim_keys)
        unknown_keys |= {key for key in self.claim_variables if len(person.find_values(key)) > 1}
        if not (unknown_keys or ambiguous_keys):
            return self._matches(request)
        digested_keys = self._select_digested(unknown_keys - ambiguous_keys, person)
        if not all(
            condition.holds_for_digests(person)
            for condition in self.conditions
            if condition.key in digested_keys
        ):
            return False
        is_decided = unknown_keys == digested_keys and not ambiguous_keys
        if self.effect == "allow" and not is_decided:
            return False
        return self._omit_tests(unknown_keys, ambiguous_keys)._matches(request)

    def _select_digested(self, keys: set[str], person: Person) -> set[str]:
        """Return the claim keys whose digests decide all of this statement's tests on them."""
        inexact_keys = self.claim_variables.union(
            condition.key for condition in self.conditions if not condition.compares_whole_values
        )
        return set(filter(person.find_digests, keys - inexact_keys))

    def _names_session(self, request: PolicyRequest) -> bool:
        if not self.session_arns or request.session_names is None:
            return False
        return not self.session_arns.isdisjoint(request.session_names("aws:principalarn"))

    def _omit_tests(self, unknown_keys: set[str], ambiguous_keys: set[str]) -> Statement:
        """Return a copy without the tests of unknown claims, and exemptions by ambiguous ones."""

        def is_decided(keys: Iterable[str], is_negated: bool) -> bool:
            return (unknown_keys | ambiguous_keys if is_negated else unknown_keys).isdisjoint(keys)

        resources = self.resources
        if not resources.is_negated:
            resources = StatementElement(
                tuple(variables_to_wildcards(pattern, unknown_keys) for pattern in resources.items)
            )
        elif not all(is_decided(list_variables(pattern), True) for pattern in resources.items):
            resources = StatementElement(("*",))
        conditions = tuple(
            condition
            for condition in self.conditions
            if is_decided(condition.list_keys(), condition.is_negated)
        )
        return attrs.evolve(self, resources=resources, conditions=conditions)

    def _condition_holds(self, condition: Condition, request: PolicyRequest) -> bool:
        """Test a condition. A session's other names only ever deny more."""
        if condition.holds(request.values):
            return True
        if self.effect == "allow" or request.session_names is None:
            return False
        return condition.selects_any(request.session_names(condition.key), request.values)

    def _matches(self, request: PolicyRequest) -> bool:
        if request.matcher is not None:
            return request.matcher.matches(self, request)
        if request.scope != "one":
            return self._applies_to_unknown_objects(request)
        is_covered = self.resources.selects(
            any(_covers_resource(pattern, request) for pattern in self.resources.items)
        )
        return is_covered and all(
            self._condition_holds(condition, request) for condition in self.conditions
        )

    def _applies_to_unknown_objects(self, request: PolicyRequest) -> bool:
        """Match the statement against objects whose names or attributes are unknown.

        For scope "all", an Allow must apply to every possible object, and a Deny to any. For the
        other scopes it is the reverse.
        """
        needs_every_object = (self.effect == "allow") == (request.scope == "all")
        must_cover = needs_every_object != self.resources.is_negated

        def is_unknown(keys: list[str]) -> bool:
            return any(depends_on_object(key, request.action) for key in keys)

        def matches(pattern: str) -> bool:
            if is_unknown(list_variables(pattern)):
                return not must_cover
            if request.scope == "unread":
                return _covers_resource(pattern, request)
            return (_covers_prefix if must_cover else _may_overlap)(pattern, request)

        return self.resources.selects(any(map(matches, self.resources.items))) and all(
            not needs_every_object
            if is_unknown(condition.list_keys())
            else self._condition_holds(condition, request)
            for condition in self.conditions
        )

    @property
    def denies_everything(self) -> bool:
        """True for an unconditional Deny of all actions on all resources."""
        if self.effect != "deny" or self.conditions:
            return False
        return all(
            "*" in element.items and not element.is_negated
            for element in (self.actions, self.resources)
        )

    def texts(self) -> Iterable[str]:
        """Yield the resources and condition values, which may contain policy variables."""
        yield from self.resources.items
        for condition in self.conditions:
            yield from condition.policy_values

    @property
    def is_public(self) -> bool:
        """True if the statement is public, per "The meaning of public" in the AWS documentation."""
        if self.effect == "deny":
            return False
        is_for_everybody = EVERYBODY in self.principals.items or self.principals.is_negated
        return is_for_everybody and not any(
            condition.restricts_clients for condition in self.conditions
        )


@attrs.frozen
class Policy:
    statements: tuple[Statement, ...]

    @property
    def has_claims(self) -> bool:
        """True if the policy tests the claims or the names of temporary credentials."""
        return any(statement.claim_keys or statement.session_arns for statement in self.statements)

    @cached_property
    def denies_everything(self) -> bool:
        return any(statement.denies_everything for statement in self.statements)

    def find(self, request: PolicyRequest) -> Statement | None:
        """Return the deciding statement: the first Deny that applies, or else the first Allow."""
        first_allow = None
        for statement in self.statements:
            if statement.applies(request):
                if statement.effect == "deny":
                    return statement
                first_allow = first_allow or statement
        return first_allow

    def filter_by_principal(self, key_id: str | None) -> Policy:
        """Return the statements that name this access key as a principal."""
        return Policy(
            tuple(
                statement for statement in self.statements if key_id in statement.principals.items
            )
        )

    @property
    def is_public(self) -> bool:
        return any(statement.is_public for statement in self.statements)

    @property
    def key_ids(self) -> frozenset[str]:
        principals = (item for statement in self.statements for item in statement.principals.items)
        return frozenset(filterfalse(SESSION_ARN.fullmatch, principals)) - {EVERYBODY, NOBODY}


def _covers_resource(pattern: str, request: PolicyRequest) -> bool:
    """Return True if a resource pattern matches the requested resource."""
    if request.alias and request.alias == fill_variables(pattern, request.values):
        return True
    if has_variables(pattern):
        return matches_with_variables(pattern, request.resource, request.values)
    return matches_pattern(pattern, request.resource)


def _covers_prefix(pattern: str, request: PolicyRequest) -> bool:
    return pattern.endswith("*") and _covers_resource(pattern, request)


def _may_overlap(pattern: str, request: PolicyRequest) -> bool:
    """Return False only if the pattern cannot match any resource under the requested prefix."""
    resolved_pattern = fill_variables(pattern, request.values)
    prefix = request.resource
    if resolved_pattern is None:
        # Other variables may have a value in the actual request, but a missing claim has none.
        other_variables = set(filterfalse(is_claim_key, list_variables(pattern)))
        return (
            fill_variables(variables_to_wildcards(pattern, other_variables), request.values)
            is not None
        )
    head = re.split("[*?]", resolved_pattern, maxsplit=1)[0]
    return head.startswith(prefix) or (head != resolved_pattern and prefix.startswith(head))
