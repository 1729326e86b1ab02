"""Issues and verifies temporary credentials, without storing them or contacting another node."""

import base64
import hmac

import attrs
from msgspec.structs import asdict, replace

from dynamo.api.issuers import DURATION_S_MAX
from dynamo.errors import AccessDenied, BadRequest
from dynamo.features.access.credentials import Credentials, SessionEnded
from dynamo.features.access.keys import ID_CHARS
from dynamo.features.access.policy_problems import list_stored_policies
from dynamo.features.access.rules.entries import key_entry_name
from dynamo.features.access.rules.operation import StsSession, VerifiedSession
from dynamo.features.access.rules.people import Person, may_name_claims
from dynamo.features.identity.registry import IssuerRegistry
from dynamo.features.identity.rules.login_facts import LoginFacts
from dynamo.features.identity.rules.session_token import (
    TOKEN_CHARS_MAX,
    TokenContent,
    derive_secret,
    open_token,
    seal_token,
)
from dynamo.features.identity.rules.sts_requests import DURATION_S, check_policy
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ADMIN, ISSUER_PREFIX
from dynamo.text.keys import SESSION_ID_PREFIX
from dynamo.text.timestamps import timestamp


@attrs.frozen
class VerifiedLogin:
    """An authenticated subject, and the access key as which it may act."""

    key_id: str | None
    """None stands for the admin."""

    subject: str
    issuer: str = ""
    audience: str = ""
    entries: tuple[Bucket, ...] = ()
    """The bucket table entries that allowed the login. Deleting one ends its sessions."""

    secret: str = attrs.field(default="", repr=False)
    """The key's secret that the subject used, if any. Its sessions must not outlast that secret."""

    facts: LoginFacts | None = None
    duration_s_max: int = DURATION_S_MAX


@attrs.frozen
class TemporaryCredentials:
    id: str
    secret: str = attrs.field(repr=False)
    token: str = attrs.field(repr=False)
    expires_s: int

    @property
    def bearer(self) -> str:
        return f"{self.id}.{self.secret}.{self.token}"


class SessionManager:
    """Implements `dynamo.features.access.credentials.SessionVerifier`."""

    def __init__(self, credentials: Credentials, registry: IssuerRegistry) -> None:
        self._registry = registry
        self._credentials = credentials
        self._keys = credentials.keys
        self._entries = credentials.keys.buckets.table

    async def issue(
        self,
        login: VerifiedLogin,
        name: str = "console",
        duration_s: int = DURATION_S,
        policy: str = "",
    ) -> TemporaryCredentials:
        """Start a session.

        Raises `AccessDenied`, `BadRequest` and `PolicyError`.
        """
        if policy:
            check_policy(policy)
        sealing_key = await self._keys.sealing.ensure_key()
        now = self._credentials.wall_clock()
        current_secret = self._list_parent_secrets(login.key_id, now)[0]
        parent_secret = login.secret or current_secret
        entries = list(login.entries)
        expires_s = int(now) + min(duration_s, login.duration_s_max)
        if login.key_id is not None:
            entries.append(self._entries.get(key_entry_name(login.key_id)))
            # Clients refresh their credentials by the announced expiry.
            expires_s = int(self._keys.cap_at_secret_expiry(login.key_id, parent_secret, expires_s))
        suffix = base64.b32encode(self._keys.random_bytes(ID_CHARS)).decode()[:ID_CHARS]
        session = StsSession(
            id=SESSION_ID_PREFIX + suffix,
            key_id=login.key_id,
            name=name,
            subject=login.subject,
            issuer=login.issuer,
            issued_ms=int(now * 1000),
            expires_s=expires_s,
            policy=policy,
        )
        secret = derive_secret(sealing_key, session.id, parent_secret)
        generations = {entry.name: entry.generation for entry in entries}
        content = TokenContent(session, secret, generations)
        needs_claims = bool(policy and login.facts) and self._may_use_claims(policy)
        token = seal_token(sealing_key, content, login.facts, needs_claims=needs_claims)
        if len(token) > TOKEN_CHARS_MAX:
            raise BadRequest(
                "session_too_large",
                f"The session token would have {len(token)} characters, but the limit is "
                f"{TOKEN_CHARS_MAX}. Shorten the policy.",
            )
        self._credentials.usage.record_use(login.key_id, now)
        return TemporaryCredentials(session.id, secret, token, expires_s)

    def _may_use_claims(self, session_policy: str) -> bool:
        stored_policies = (text for _, _, text in list_stored_policies(self._keys))
        return may_name_claims(session_policy) or any(map(may_name_claims, stored_policies))

    def verify(self, session_id: str, token: str, now: float) -> tuple[VerifiedSession, str]:
        # The other sealing keys may come from a backup, which lacks the latest revocations.
        sealing_key = self._keys.sealing.list_keys()[0]
        if (token_parts := open_token(sealing_key, session_id, token)) is None:
            raise AccessDenied(
                "bad_session",
                "The session token is damaged, or belongs to other credentials or another cluster.",
            )
        content, facts = token_parts
        session = VerifiedSession(**asdict(content.session), person=_read_person(content, facts))
        try:
            parent_secret = self._require_valid(sealing_key, content, now)
            if (person := session.person) is not None:
                self._require_logged_in(person, facts)
                person = self._registry.index_qualifiers().qualify(person, session.key_id)
        except AccessDenied as error:
            raise SessionEnded(error, session) from None
        session = replace(session, person=person)
        if session.key_id is not None:
            # A rotation since the login may have brought the end forward.
            expires_s = self._keys.cap_at_secret_expiry(
                session.key_id, parent_secret, session.expires_s
            )
            key_name = self._keys.table.keys[session.key_id].name
            session = replace(session, key_name=key_name, expires_s=int(expires_s))
        return session, content.secret

    def _require_logged_in(self, person: Person, facts: LoginFacts) -> None:
        issuer = self._registry.issuers[person.issuer_name]
        if self._registry.logouts.latest_logout_stamp(issuer, person.subject) > facts.logout:
            raise _revoked_error("an administrator has logged out their holder")
        if facts.client and issuer.find_admission(facts.client) != facts.admission:
            raise _revoked_error("their audience was withdrawn from the issuer")

    def _require_valid(self, sealing_key: bytes, content: TokenContent, now: float) -> str:
        """Return the secret of the session's parent. Raise `AccessDenied` if it has ended."""
        session = content.session
        if now >= session.expires_s:
            raise AccessDenied(
                "session_expired",
                f"The temporary credentials expired at {timestamp(session.expires_s * 1000)}. "
                "Request new ones.",
            )
        parent_secrets = self._list_parent_secrets(session.key_id, now)
        matching_secrets = [
            secret
            for secret in parent_secrets
            if hmac.compare_digest(derive_secret(sealing_key, session.id, secret), content.secret)
        ]
        if not matching_secrets:
            raise _revoked_error(
                f"their {'access key' if session.key_id else 'admin token'} was rotated"
            )
        for name, generation in content.entries.items():
            entry = self._entries.get(name)
            if not entry.exists or entry.generation != generation:
                raise _revoked_error("their access key, trust rule or issuer was removed")
        return matching_secrets[0]

    def _list_parent_secrets(self, key_id: str | None, now: float) -> tuple[str, ...]:
        """Return the valid secrets of a key or of the admin, the current one first."""
        if key_id is not None:
            return self._keys.secrets_of(key_id, now)
        if self._keys.has_admin_token:
            return (self._entries.get(ADMIN).properties.entry.hex(),)
        if self._credentials.admin_token is None:
            raise AccessDenied("access_denied", "This node has no admin token. Use another node.")
        return (self._credentials.admin_token,)


def _read_person(content: TokenContent, facts: LoginFacts) -> Person | None:
    """Return a session's holder, if an issuer has confirmed them."""
    session = content.session
    entry_name = next((name for name in content.entries if name.startswith(ISSUER_PREFIX)), "")
    if not entry_name:
        return None
    return Person(
        issuer=session.issuer,
        issuer_name=entry_name.removeprefix(ISSUER_PREFIX),
        subject=session.subject,
        display_name=facts.display_name,
        claims={**facts.claims, "sub": (session.subject,), "iss": (session.issuer,)},
        digests=facts.digests,
        salt=session.id,
    )


def _revoked_error(cause: str) -> AccessDenied:
    detail = f"The temporary credentials have ended, because {cause}. Request new ones."
    return AccessDenied("session_revoked", detail)
