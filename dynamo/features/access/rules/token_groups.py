"""Applies policies to a person whose token lists only some of their groups.

The token's groups are enough to gain access. Whatever takes access away sees all groups.
"""

import attrs

from dynamo.features.access.rules.patterns import bind_variable, list_variables
from dynamo.features.access.rules.policy_conditions import Condition


@attrs.frozen
class TokenGroups:
    key: str
    """The condition key by which a statement names the groups."""

    groups: tuple[str, ...]
    all_groups: tuple[str, ...] | None
    """None if they are unknown."""

    def decide(self, condition: Condition) -> bool | None:
        """Return a condition's result, if the token's groups prove it."""
        return condition.decide_by_subset(self.groups) if condition.key == self.key else None

    def bind(self, texts: tuple[str, ...], *, grants_access: bool) -> tuple[str, ...]:
        """Replace the variable in a list of alternatives, unless its value is unknown.

        `grants_access` is True if a match makes an Allow apply, or exempts from a Deny.
        """
        choices = self._list_choices(grants_access)
        bound_texts: list[str | None] = []
        for text in texts:
            if choices and self.key in list_variables(text):
                bound_texts += (bind_variable(text, self.key, values) for values in choices)
            else:
                bound_texts.append(text)
        return tuple(text for text in bound_texts if text is not None)

    def _list_choices(self, grants_access: bool) -> list[tuple[str, ...]]:
        """Return what the variable stands for. An empty tuple selects its default."""
        if len(self.groups) > 1:
            return []
        if self.all_groups is None:
            return [self.groups] if grants_access else []
        if len(self.all_groups) == 1:
            return [self.all_groups]
        if grants_access:
            return [self.groups]
        return [self.groups, *((group,) for group in self.all_groups)]
