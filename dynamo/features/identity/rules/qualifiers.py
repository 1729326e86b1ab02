"""Finds the issuers for which the qualifier of a claim key, such as `jwt` in `jwt:sub`, stands."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from dynamo.features.access.rules.people import ANY_ISSUER, Person, Provider, to_qualifier
from dynamo.features.identity.rules.trust import Issuer, TrustRule


class QualifierIndex:
    """Implements `dynamo.features.access.rules.claim_review.ClaimQualifiers`."""

    def __init__(self, issuers: Mapping[str, Issuer], rules: Iterable[TrustRule]) -> None:
        """`rules` are those in effect."""
        qualifiers = defaultdict[Provider, frozenset[str]](frozenset)
        for name, issuer in issuers.items():
            qualifiers[issuer.provider] |= {ANY_ISSUER, name.lower(), to_qualifier(issuer.url)}
        trusted = defaultdict[str | None, set[Provider]](set)
        for rule in rules:
            for key_id in (rule.key_id, None):
                trusted[key_id].add(issuers[rule.issuer].provider)
        self._of_issuers = {name: qualifiers[each.provider] for name, each in issuers.items()}
        self._of_providers = qualifiers
        self._trusted = trusted
        self._shared: dict[str | None, frozenset[str]] = {}
        for key_id, providers in trusted.items():
            counts = Counter(each for provider in providers for each in qualifiers[provider])
            self._shared[key_id] = frozenset(each for each in counts if counts[each] > 1)

    def is_known(self, qualifier: str) -> bool:
        return any(qualifier in each for each in self._of_issuers.values())

    def list_shared(self, key_id: str | None) -> frozenset[str]:
        return self._shared.get(key_id, frozenset())

    def list_providers(self, qualifier: str, key_id: str | None) -> frozenset[Provider]:
        trusted = self._trusted.get(key_id, ())
        return frozenset(each for each in trusted if qualifier in self._of_providers[each])

    def qualify(self, person: Person, key_id: str | None) -> Person:
        """Return a person with the qualifiers that apply to their session of an access key."""
        return replace(
            person,
            qualifiers=self._of_issuers[person.issuer_name],
            shared_in_key=self.list_shared(key_id),
            shared_in_cluster=self.list_shared(None),
        )
