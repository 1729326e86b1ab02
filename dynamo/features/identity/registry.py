"""Stores issuers and trust rules in the bucket table, which all members replicate."""

import hashlib
from collections.abc import Iterator
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from dynamo.api.problems import Remedy
from dynamo.errors import BucketExists, CallersFault, NoSuchBucket, OperationRefused
from dynamo.features.access.keys import NoSuchKey
from dynamo.features.access.rules.entries import key_entry_name
from dynamo.features.identity.logouts import LogoutRegistry
from dynamo.features.identity.rules.github import OWNER_ADVICE, admits_strangers
from dynamo.features.identity.rules.qualifiers import QualifierIndex
from dynamo.features.identity.rules.trust import (
    IDENTITY_PREFIXES,
    Issuer,
    TrustRule,
    decode_issuer,
    decode_rule,
)
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import ACCESS_KEY_PREFIX, ISSUER_PREFIX, TRUST_PREFIX
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.keys import is_key_id

ISSUERS_MAX = 100
RULES_MAX = 5000
"""Maximum trust rules in a cluster. Every login scans them all."""


class NoSuchIssuer(CallersFault):
    code = "no_such_issuer"
    http_status = 404

    def __init__(self, name: str) -> None:
        super().__init__(f"There is no issuer {name[:64]!r}. `dynamo issuer ls` lists them.")


class IssuerRegistry:
    """Lookups are local. Changes need a majority, and raise `QuorumNotMet` without one."""

    def __init__(self, buckets: BucketCoordinator) -> None:
        self._buckets = buckets
        self.issuers: dict[str, Issuer] = {}
        self._rules: dict[str, TrustRule] = {}
        self._qualifiers: QualifierIndex | None = None
        self.logouts = LogoutRegistry(buckets)
        buckets.table.watch_entries(self._update)

    def index_qualifiers(self) -> QualifierIndex:
        """Implement `dynamo.features.access.policy_problems.QualifierIndexSource`."""
        if self._qualifiers is None:
            rules = filter(self._is_in_effect, self._rules.values())
            self._qualifiers = QualifierIndex(self.issuers, rules)
        return self._qualifiers

    def review_rules(self) -> Iterator[Problem]:
        """Implement `dynamo.features.access.policy_problems.QualifierIndexSource`."""
        for rule_id, rule in self._rules.items():
            issuer = self.issuers.get(rule.issuer)
            if issuer and admits_strangers(issuer.url, rule.claims) and self._is_in_effect(rule):
                yield _describe_open_rule(rule_id, rule)

    def _update(self, entry: Bucket) -> None:
        if entry.name.startswith((*IDENTITY_PREFIXES, ACCESS_KEY_PREFIX)):
            self._qualifiers = None
        name = entry.name.partition("/")[2]
        if entry.name.startswith(ISSUER_PREFIX):
            self.issuers.pop(name, None)
            if entry.exists:
                self.issuers[name] = decode_issuer(entry.properties.entry)
        elif entry.name.startswith(TRUST_PREFIX):
            self._rules.pop(name, None)
            if entry.exists:
                self._rules[name] = decode_rule(entry.properties.entry)

    def find_url(self, name: str) -> str | None:
        issuer = self.issuers.get(name)
        return None if issuer is None else issuer.url

    def list_rules(self, issuer: Issuer) -> dict[str, TrustRule]:
        """Return an issuer's rules by ID, unless the issuer or their key has been removed."""
        return {
            rule_id: rule
            for rule_id, rule in sorted(self._rules.items())
            if rule.issuer_id == issuer.id and self._is_in_effect(rule)
        }

    def _is_in_effect(self, rule: TrustRule) -> bool:
        issuer = self.issuers.get(rule.issuer)
        if issuer is None or issuer.id != rule.issuer_id:
            return False
        if rule.key_id is None:
            return True
        key = self._buckets.table.get(key_entry_name(rule.key_id))
        return key.exists and key.since < rule.key_stamp

    def list_entries(self, rule_id: str) -> tuple[Bucket, ...]:
        """Return the entries on which the sessions of a rule depend."""
        names = (TRUST_PREFIX + rule_id, ISSUER_PREFIX + self._rules[rule_id].issuer)
        return tuple(map(self._buckets.table.get, names))

    async def store_issuer(self, name: str, issuer: Issuer, *, keeps_checks: bool = True) -> Issuer:
        """Add an issuer, or replace its settings and keep its rules. Raises `OperationRefused`.

        With `keeps_checks`, an existing issuer stays as strict as it is.
        """

        def edit(properties: BucketProperties) -> BucketProperties:
            old_issuer = decode_issuer(properties.entry)
            if old_issuer.url != issuer.url:
                raise OperationRefused(
                    "issuer_exists",
                    f"The issuer {name} has the URL {old_issuer.url}, and its trust rules apply "
                    "only to that URL. Choose another name, or remove the issuer first.",
                )
            return _encode_entry(issuer.inherit_from(old_issuer, keeps_checks=keeps_checks))

        if name not in self.issuers and len(self.issuers) >= ISSUERS_MAX:
            raise OperationRefused(
                "too_many_issuers", f"There are {ISSUERS_MAX} issuers. Remove one first."
            )
        entry_name = ISSUER_PREFIX + name
        change = await self._buckets.create_or_update(
            entry_name, _encode_entry(issuer), change=True, edit=edit
        )
        return decode_issuer(change.bucket.properties.entry)

    async def remove_issuer(self, name: str) -> None:
        """Remove an issuer if it exists, which also ends its rules."""
        with suppress(NoSuchBucket):
            await self._buckets.delete(ISSUER_PREFIX + name)

    async def fetch_issuer(self, name: str) -> Issuer:
        """Read an issuer from a majority. Raises `NoSuchIssuer`."""
        entry = await self._buckets.read_latest(ISSUER_PREFIX + name)
        if not entry.exists:
            raise NoSuchIssuer(name)
        return decode_issuer(entry.properties.entry)

    async def add_rule(self, rule: TrustRule) -> str:
        """Store a rule idempotently, and return its ID. Raises `NoSuchKey`, `OperationRefused`."""
        digest = hashlib.sha256(msgspec.msgpack.encode(rule, order="sorted"))
        if rule.key_id is not None:
            key = is_key_id(rule.key_id) and await self._buckets.read_latest(
                key_entry_name(rule.key_id)
            )
            if not (key and key.exists):
                raise NoSuchKey(rule.key_id)
            digest.update(b"%d" % key.since)
            rule = replace(rule, key_stamp=max(key.stamp, key.since + 1))
        rule_id = digest.hexdigest()[:16]
        rule_count = sum(map(self._is_in_effect, self._rules.values()))
        if rule_id not in self._rules and rule_count >= RULES_MAX:
            raise OperationRefused(
                "too_many_rules", f"There are {RULES_MAX} trust rules. Remove one first."
            )
        with suppress(BucketExists):
            await self._buckets.create_or_update(
                TRUST_PREFIX + rule_id, _encode_entry(rule), change=False
            )
        return rule_id

    async def remove_rule(self, rule_id: str) -> None:
        """Remove a rule if it exists."""
        with suppress(NoSuchBucket):
            await self._buckets.delete(TRUST_PREFIX + rule_id)


def _describe_open_rule(rule_id: str, rule: TrustRule) -> Problem:
    role = "the admin" if rule.key_id is None else f"the key {rule.key_id!r}"
    return Problem(
        "trust_rule_open",
        "note",
        rule_id,
        f"The trust rule {rule_id} lets anybody's repository on GitHub act as {role}.",
        "It stays in effect, but a new rule like it is refused.",
        (
            Remedy(f"Make a narrower rule with `dynamo key trust`. {OWNER_ADVICE}"),
            Remedy("Then remove this one.", f"dynamo key untrust {rule_id}"),
        ),
    )


def _encode_entry(content: Issuer | TrustRule) -> BucketProperties:
    return BucketProperties(entry=msgspec.msgpack.encode(content))
