"""Finds statements whose claim keys do not fit the issuers and trust rules of the cluster."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Protocol

from dynamo.features.access.rules.patterns import list_variables
from dynamo.features.access.rules.people import ANY_ISSUER, Provider, is_claim_key, qualifier_of
from dynamo.features.access.rules.statements import Policy, Statement

_Folder = tuple[str, frozenset[Provider]]
"""The text of a Resource before its first claim, and the providers whose people it is for."""


class ClaimQualifierLookup(Protocol):
    """Implemented by `dynamo.features.identity.rules.qualifiers.QualifierIndex`."""

    def is_known(self, qualifier: str) -> bool:
        """Return True if the qualifier of a claim key stands for an issuer."""

    def list_shared_qualifiers(self, key_id: str | None) -> frozenset[str]:
        """Return the qualifiers of several issuers that one key trusts, or any keys for None."""

    def list_providers(self, qualifier: str, key_id: str | None) -> frozenset[Provider]:
        """Return the providers with a qualifier that one key trusts, or any keys for None."""


class PolicyClaimReviewer:
    def __init__(
        self, qualifiers: ClaimQualifierLookup, policies: Iterable[tuple[str, Policy]]
    ) -> None:
        """`policies` are those of all access keys, each with its key's ID."""
        self.qualifiers = qualifiers
        self._providers_by_folder = defaultdict[str, set[frozenset[Provider]]](set)
        for key_id, policy in policies:
            for statement in policy.statements:
                for parent, providers in self._list_folders(statement, key_id):
                    self._providers_by_folder[parent].add(providers)

    def list_warnings(self, policy: Policy, key_id: str | None) -> Iterator[str]:
        """Review the policy of an access key, or of a bucket for None."""
        policy_folders = {
            folder
            for statement in policy.statements
            for folder in self._list_folders(statement, key_id)
        }
        for statement in policy.statements:
            for key in sorted(statement.claim_keys):
                qualifier = qualifier_of(key)
                if not self.qualifiers.is_known(qualifier):
                    yield f"In {statement.label}, {key!r} names no issuer."
                elif self._is_ambiguous(qualifier, statement, key_id):
                    yield (
                        f"In {statement.label}, {key!r} may stand for people of several issuers, "
                        f"so it allows nothing. Replace {qualifier!r} with the name of an issuer."
                    )
            for parent, providers in self._list_folders(statement, key_id):
                folder_providers = {group for folder, group in policy_folders if folder == parent}
                if folder_providers.union(self._providers_by_folder.get(parent, ())) != {providers}:
                    yield (
                        f"In {statement.label}, the people of another issuer also get folders in "
                        f"{parent!r}, so those with equal claims share their files. Give each "
                        "issuer its own bucket or prefix."
                    )

    def _is_ambiguous(self, qualifier: str, statement: Statement, key_id: str | None) -> bool:
        shared_qualifiers = self.qualifiers.list_shared_qualifiers(
            key_id or statement.sole_principal_key
        )
        return qualifier in shared_qualifiers and f"{ANY_ISSUER}:iss" not in statement.claim_keys

    def _list_folders(self, statement: Statement, key_id: str | None) -> Iterator[_Folder]:
        if statement.effect == "deny" or statement.resources.is_negated:
            return
        for pattern in statement.resources.items:
            keys = list(filter(is_claim_key, list_variables(pattern)))
            if not keys or any(key.endswith(":iss") for key in keys):
                continue
            qualifier = qualifier_of(keys[0])
            providers = self.qualifiers.list_providers(
                qualifier, key_id or statement.sole_principal_key
            )
            if providers and not self._is_ambiguous(qualifier, statement, key_id):
                yield pattern.partition("${" + keys[0])[0], providers
