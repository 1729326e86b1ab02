"""Finds the issuers for which the qualifier of a claim key, such as `jwt` in `jwt:sub`, stands."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from dynamo.features.access.rules.people import ANY_ISSUER, Person, Provider, to_qualifier
from dynamo.features.identity.rules.trust import Issuer, TrustRule


class QualifierIndex:
    """Implements `dynamo.features.access.rules.claim_review.ClaimQualifierLookup`."""

    def __init__(self, issuers: Mapping[str, Issuer], rules: Iterable[TrustRule]) -> None:
        """`rules` are those in effect."""
        qualifiers = defaultdict[Provider, frozenset[str]](frozenset)
        for name, issuer in issuers.items():
            qualifiers[issuer.provider] |= {ANY_ISSUER, name.lower(), to_qualifier(issuer.url)}
        trusted_providers = defaultdict[str | None, set[Provider]](set)
        for rule in rules:
            for key_id in (rule.key_id, None):
                trusted_providers[key_id].add(issuers[rule.issuer].provider)
        self._qualifiers_by_issuer = {
            name: qualifiers[issuer.provider] for name, issuer in issuers.items()
        }
        self._qualifiers_by_provider = qualifiers
        self._providers_by_key = trusted_providers
        self._shared_by_key: dict[str | None, frozenset[str]] = {}
        for key_id, providers in trusted_providers.items():
            counts = Counter(name for provider in providers for name in qualifiers[provider])
            self._shared_by_key[key_id] = frozenset(name for name in counts if counts[name] > 1)

    def is_known(self, qualifier: str) -> bool:
        return any(qualifier in names for names in self._qualifiers_by_issuer.values())

    def list_shared_qualifiers(self, key_id: str | None) -> frozenset[str]:
        return self._shared_by_key.get(key_id, frozenset())

    def list_providers(self, qualifier: str, key_id: str | None) -> frozenset[Provider]:
        trusted_providers = self._providers_by_key.get(key_id, ())
        return frozenset(
            provider
            for provider in trusted_providers
            if qualifier in self._qualifiers_by_provider[provider]
        )

    def qualify(self, person: Person, key_id: str | None) -> Person:
        """Return a person with the qualifiers that apply to their session of an access key."""
        return replace(
            person,
            qualifiers=self._qualifiers_by_issuer[person.issuer_name],
            shared_in_key=self.list_shared_qualifiers(key_id),
            shared_in_cluster=self.list_shared_qualifiers(None),
        )
