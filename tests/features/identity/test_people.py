"""Policies, the audit log and logouts know the person behind a session."""

import json
from datetime import datetime
from pathlib import Path
from random import Random
from textwrap import dedent
from urllib.parse import quote

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from dynamo.api.audit import AuditEntry
from dynamo.cli.root import root
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from dynamo.features.audit.messages import AuditSearch
from dynamo.features.audit.rules import AuditQuery
from dynamo.features.identity import logouts
from dynamo.features.identity.sessions import VerifiedLogin
from tests.features.access.policies import allow, deny, document
from tests.features.backup.conftest import Operator
from tests.features.identity.oidc_store import OidcStore
from tests.features.identity.sts_store import sts_error
from tests.features.identity.test_sign_in import sign_in
from tests.features.identity.test_sts import lifetime_s
from tests.support.cluster import S3_PORT
from tests.support.issuer import DISCOVERY, URL, key_set
from tests.support.keyed_store import APP, ROOT, request
from tests.support.s3 import ADMIN

GUIDE = Path(__file__).parents[3] / "docs/guides/single-sign-on.md"
OTHER_URL = "https://other.test"
ROLE = "arn:aws:iam::000000000000:role/app"


class Company(OidcStore):
    """The group "staff" may act as the key "app"."""

    def __init__(self, size=1):
        super().__init__(size)
        self.trust("app", groups="staff")

    def staff(self, subject="ann", **claims):
        return self.start_session(role="app", sub=subject, **{"groups": ["staff"], **claims})

    def add_other(self, url=OTHER_URL, key_id="app"):
        """Add an issuer that signs with key 2. Return a session of its "ann"."""
        self.add_issuer("other", url=url, keys=json.dumps(key_set(2)), client_id="")
        self.trust(key_id, "other", groups="staff")
        return self.start_session(role=key_id, iss=url, key=2, groups=["staff"])

    def can_write(self, session, key):
        return self.call(session, f"PUT /box/{quote(key)}").status == 200

    def set_bucket_policy(self, *statements):
        policy = document(*({"Principal": "*", **each} for each in statements))
        return self.call(ROOT, "PUT /box?policy", policy).status

    def dynamo(self, line):
        result = CliRunner().invoke(root, line, obj=Operator(self), catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.output

    def describe_problems(self):
        return str(list(self.features.access.policy_problems.problems()))


@pytest.fixture
def store():
    return Company()


def test_the_recipe_gives_each_person_a_private_folder(store):
    recipe = GUIDE.read_text().partition("## Private folders")[2]
    policy = next(part for part in recipe.split("\n\n") if '"Statement"' in part)
    policy = dedent(policy).replace("keycloak-home", "box").replace("Keycloak", "idp")
    store.set_policy(*json.loads(policy)["Statement"])
    folders = {"ann": "ann", "*": "*", "a?n": "a?n", "ann/x": "ann%2Fx", "ann%2Fx": "ann%252Fx"}
    for subject, own in folders.items():
        session = store.staff(subject)
        for folder in (*folders.values(), "ann/x"):
            is_own = folder.partition("/")[0] == own
            assert store.can_write(session, f"{folder}/file") == is_own
            listing = store.call(session, f"GET /box?prefix={quote(folder)}/")
            assert (listing.status == 200) == is_own
    assert not store.can_write(APP, "ann/file")
    assert not store.can_write(store.assume(parent=APP, RoleSessionName="ann"), "ann/file")
    bob = store.staff("bob")
    assert store.call(bob, "GET /v1/buckets/box/objects?delimiter=/").status == 200
    for route in ("objects", "deleted", "changes", "zip", "versions/ann/file"):
        for query in ("", "?delimiter=/", "?prefix=ann/&delimiter=/", "?prefix=&delimiter=z"):
            assert b"ann/file" not in store.call(bob, f"GET /v1/buckets/box/{route}{query}").body
    guests = store.make_key("guests")["id"]
    store.set_policy(*json.loads(policy)["Statement"], key=guests)
    assert not store.can_write(store.add_other(key_id=guests), "ann/file")


@pytest.mark.parametrize("qualifier", ["JWT", "idp", URL, URL.removeprefix("http://")])
def test_a_deny_locks_out_one_person_by_any_name_of_the_issuer(store, qualifier):
    condition = {"StringEquals": {f"{qualifier}:sub": "ann"}}
    store.set_policy(allow("*", "*"), deny("*", "*", Condition=condition))
    (console,) = sign_in(store, groups=["staff"], preferred_username="Bob")["sessions"][:1]
    clients = (store.staff(), console["credential"], store.staff("bob"), APP)
    assert list(map(store.can_read, clients)) == [False, False, True, True]
    assert store.describe_problems() == "[]"


@pytest.mark.parametrize("url", [OTHER_URL, URL])
def test_equal_subjects_of_two_issuers_are_different_people(store, url):
    people = (store.staff(), store.add_other(url))
    for variable, expected in [
        ("idp:sub", [True, False]),
        ("other:sub", [False, True]),
        ("jwt:sub", [False, False]),
        (f"{URL}:sub", [url != URL, False]),
    ]:
        store.set_policy(allow("PutObject", f"box/${{{variable}}}/*"))
        assert [store.can_write(each, "ann/a") for each in people] == expected
        assert ("several issuers" in store.describe_problems()) == (not any(expected))
    condition = {"StringEquals": {"jwt:iss": URL}}
    store.set_policy(allow("PutObject", "box/${jwt:sub}/*", Condition=condition))
    assert [store.can_write(each, "ann/a") for each in people] == [url != URL, False]
    store.set_policy(
        allow("*", "*"), deny("*", "*", Condition={"StringNotLike": {"jwt:sub": "ann"}})
    )
    assert not any(map(store.can_read, people))
    store.set_policy(allow("*", "*"), deny("*", "box/${opd:sub}"))
    assert "'opd:sub' names no issuer" in store.describe_problems()
    store.dynamo("issuer logout other ann")
    assert list(map(store.can_read, people)) == [True, False]


def test_a_bucket_policy_tells_the_issuers_of_different_keys_apart(store):
    ann = store.staff()
    stranger = store.add_other(key_id=store.make_key("guests")["id"])
    for principal, expected in (("*", [False, False]), ({"AWS": "app"}, [True, False])):
        store.set_bucket_policy(allow("PutObject", "box/${jwt:sub}/*", Principal=principal))
        assert [store.can_write(each, "ann/a") for each in (ann, stranger)] == expected


def test_folders_of_two_issuers_in_one_place_are_reported(store, tmp_path):
    warning = "its own bucket or prefix"
    guests = store.make_key("guests")["id"]
    for key_id in ("app", guests):
        store.set_policy(allow("*", "box/${jwt:sub}/*"), key=key_id)
    assert "Warning" not in store.dynamo("key trust guests --issuer idp --claim sub=ann")
    assert store.describe_problems() == "[]"
    store.call(ADMIN, "DELETE /v1/issuers/idp")
    store.add_issuer()
    store.trust("app", groups="staff")
    store.add_other(key_id=guests)
    assert warning in store.dynamo("key trust guests --issuer other --claim sub=ann")
    path = tmp_path / "policy.json"
    for resource, is_shared in [
        ("box/${other:sub}/*", True),
        ("box/${jwt:iss}/${jwt:sub}/*", False),
        ("guests/${jwt:sub}/*", False),
    ]:
        path.write_text(json.dumps(document(allow("*", resource))))
        assert (warning in store.dynamo(f"key policy guests {path}")) == is_shared
        assert store.describe_problems().count(warning) == 2 * is_shared
    store.set_bucket_policy(allow("GetObject", "box/${other:sub}/*"))
    assert warning in store.describe_problems()


def test_a_negated_condition_excludes_the_members_of_a_group(store):
    people = (store.staff(), store.staff(groups=["staff", "interns"]))
    for operator, expected in [
        ("StringNotEquals", [True, False]),
        ("StringNotLike", [True, False]),
        ("ForAnyValue:StringNotEquals", [True, True]),
        ("StringEquals", [False, True]),
    ]:
        store.set_policy(allow("*", "*", Condition={operator: {"jwt:groups": "interns"}}))
        assert list(map(store.can_read, people)) == expected


def test_a_variable_with_several_values_counts_against_its_holder(store):
    people = (store.staff(), store.staff(groups=["staff", "interns"]))
    store.set_policy(allow("*", "box/${jwt:groups, 'staff'}/*"))
    assert [store.can_write(each, "staff/a") for each in people] == [True, False]
    store.set_policy(allow("*", "*"), deny("*", "box/${jwt:groups}/*"))
    assert [store.can_write(each, "staff/a") for each in people] == [False, False]
    assert all(map(store.can_read, people))
    assert "may have several values" in store.dynamo("key policy app")


def test_a_deny_on_a_role_with_a_path_matches_or_warns(store):
    store.set_policy(allow("*", "*"))
    session = store.staff()
    for role, is_denied in (("team/app", True), ("team/root", False), ("team/*", False)):
        condition = {"ArnLike": {"aws:PrincipalArn": ROLE.replace("app", role)}}
        store.set_bucket_policy(deny("GetObject", "box/*", Condition=condition))
        assert store.can_read(session) != is_denied
        assert ("by their path" in store.describe_problems()) == ("*" in role)


def test_the_printed_names_of_a_session_deny_and_never_allow(store):
    session = store.staff()
    caller = store.sts(session, "GetCallerIdentity")
    for key, name in [
        ("aws:PrincipalArn", ROLE),
        ("aws:PrincipalArn", ROLE.replace("/", "/team/")),
        ("aws:PrincipalArn", caller.text("*/Arn")),
        ("aws:userid", caller.text("*/UserId")),
        ("aws:PrincipalType", "AssumedRole"),
        ("aws:PrincipalAccount", "000000000000"),
        ("aws:FederatedProvider", URL),
    ]:
        selects, exempts = (
            {operator: {key: name}} for operator in ("StringEquals", "StringNotLike")
        )
        for statements, expected in [
            ([allow("*", "*"), deny("*", "*", Condition=selects)], [False, True]),
            ([allow("*", "*", Condition=selects)], [False, False]),
            ([allow("*", "*", Condition=exempts)], [True, True]),
            ([allow("*", "*"), deny("*", "*", Condition=exempts)], [False, False]),
        ]:
            store.set_policy(*statements)
            assert [store.can_read(session), store.can_read(APP)] == expected, statements
    only_the_key = {"StringNotEquals": {"aws:userid": "app"}}
    store.set_policy(allow("*", "*"), deny("*", "*", Condition=only_the_key))
    assert store.can_read(session)
    assert store.set_bucket_policy(deny("*", "box/*", Principal={"AWS": f"{ROLE}2"})) == 400
    for arn in (ROLE, caller.text("*/Arn")):
        assert store.set_bucket_policy(allow("GetObject", "box/*", Principal={"AWS": arn})) == 400
        assert store.set_bucket_policy(deny("GetObject", "box/*", Principal={"AWS": arn})) == 204
        assert [store.can_read(session), store.can_read(APP)] == [False, True]
    store.set_bucket_policy(allow("*", "box/*", Condition={"ArnLike": {"aws:PrincipalArn": ROLE}}))
    assert "only select them for a Deny" in store.describe_problems()


def test_a_claim_that_is_not_known_counts_against_its_holder(store):
    interns = {"ForAnyValue:StringEquals": {"jwt:groups": "interns"}}
    store.set_policy(allow("*", "*"), deny("*", "box/secret/*", Condition=interns))
    noise = Random(1).randbytes(4000).hex(" ", 5).split()
    store.trust("app", sub="bob")
    store.issuer.pages["/userinfo"] = 500
    (unasked,) = sign_in(store, sub="bob")["sessions"]
    assert store.can_write(store.staff(), "secret/b")
    overage = store.start_session(sub="bob", _claim_names={"groups": "src1"})
    for session in (store.staff(groups=["staff", *noise]), unasked["credential"], overage):
        assert (store.can_read(session), store.can_write(session, "secret/b")) == (True, False)


def test_sts_wants_the_verification_of_an_address_if_the_issuer_supports_it(store):
    store.trust("app", email="*@a")
    assert store.log_in(role="team/app", email="ann@a").status == 200
    store.issuer.pages[DISCOVERY]["claims_supported"] = ["email_verified"]
    store.add_issuer(audiences=["store", "more"])
    assert b"supports email_verified" in store.log_in(role="app", email="ann@a").body
    assert store.log_in(role="app", email="ann@a", email_verified=True).status == 200
    store.set_policy(allow("*", "*"), deny("*", "*", Condition={"StringLike": {"jwt:upn": "x"}}))
    assert store.can_read(store.staff(email="ann@a"))


def test_a_logout_ends_one_persons_sessions_on_all_nodes_and_lists_their_keys():
    store = Company(2)
    store.add_issuer("twin", audiences=["twin"])
    store.trust("root", "twin", sub="*n*")
    store.trust(None, sub="ann")
    admin, console = (each["credential"] for each in sign_in(store)["sessions"])
    made = json.loads(store.call(admin, "POST /v1/keys", {"name": "hers"}).body)
    assert made["created_by"] == {"subject": "ann", "issuer": URL, "display_name": ""}
    store.call(admin, "POST /v1/keys/app/rotate", {})
    kept_token = store.token()
    ended = [console, store.start_session(), store.start_session(aud="twin")]
    colleague = store.start_session(aud="twin", sub="dan")
    for _ in range(2):
        output = store.dynamo("issuer logout idp ann")
        assert (made["id"] in output, "app" in output, "root" in output) == (True, True, False)
        for node in ("n1", "n2"):
            reads = [request(each, "GET /box/open") for each in (*ended, colleague)]
            statuses = [store.send(each, at=node, port=S3_PORT).status for each in reads]
            assert statuses == [403] * len(ended) + [200]
        assert store.call(admin, "GET /v1/keys").status == 403
        for token in (kept_token, store.token(iat=None)):
            assert sts_error(store.log_in(token)) == (400, "InvalidIdentityToken")
        ended.append(store.start_session(iat=store.cluster.wall_ms() // 1000 + 61))
        assert store.can_read(ended[-1])


def test_a_logout_covers_the_issuers_that_share_a_signing_key_and_names_the_others(store):
    store.set_policy(allow("*", "*"))
    store.add_issuer("cli", audiences=["cli"], client_id="", keys_url=f"{URL}/keys")
    store.trust("root", "cli", sub="ann")
    people = (store.start_session(aud="cli"), store.add_other(URL))
    output = store.dynamo("issuer logout idp ann")
    assert list(map(store.can_read, people)) == [False, True]
    assert ("logout other ann" in output, "cli" in output) == (True, False)


def test_a_logout_outlasts_clock_skew_and_changes_of_the_issuer(store):
    session = store.start_session()
    kept_token = store.token(iat=store.cluster.wall_ms() // 1000 + 59)
    store.dynamo("issuer logout idp ann")
    store.add_issuer(keys_url=f"{URL}/keys")
    assert not store.can_read(session)
    assert b"Try again after 20" in store.log_in(kept_token).body
    store.call(ADMIN, "DELETE /v1/issuers/idp")
    store.add_issuer()
    store.trust("root", sub="ann")
    assert b"logged out" in store.log_in(kept_token).body


def test_a_logout_ends_a_console_session_of_release_0_6(store):
    entries = store.features.identity.web_identity.registry.list_entries(store.rule)
    login = VerifiedLogin("root", "Bob (bob) (ann)", URL, "console", entries)
    session = store.cluster.run(store.features.identity.sessions.issue(login)).bearer
    store.dynamo("issuer logout idp bob")
    assert store.can_read(session)
    store.dynamo("issuer logout idp ann")
    assert not store.can_read(session)


def test_a_logout_is_forgotten_only_after_its_sessions_have_expired(store, monkeypatch):
    monkeypatch.setattr(logouts, "LOGOUTS_MAX", 2)
    store.dynamo("issuer logout idp ann")
    for seconds, status in ((0, 409), (86_401, 200)):
        store.skip_time(seconds)
        assert store.call(ADMIN, "POST /v1/issuers/idp/logout", {"subject": "bob"}).status == status


def test_the_sessions_of_a_withdrawn_audience_stay_ended(store):
    session = store.start_session()
    (console,) = sign_in(store)["sessions"]
    for audience in ("other", "store"):
        store.add_issuer(audiences=[audience])
        assert (store.can_read(session), store.can_read(console["credential"])) == (False, True)
    assert store.can_read(store.start_session())


def test_an_issuer_limits_the_duration_of_sessions(store):
    store.dynamo(f"issuer add idp {URL} --audience store --client-id console --max-session 20m")
    (console,) = sign_in(store)["sessions"]
    login = json.loads(store.call(console["credential"], "GET /v1/access").body)["session"]
    for expiry in (login["expires"], store.log_in().text(".//Expiration")):
        assert lifetime_s(store, expiry) == pytest.approx(1200, abs=2)


def test_the_audit_log_finds_people_by_issuer_and_subject(store):
    (console,) = sign_in(store, preferred_username="olga")["sessions"]
    store.call(console["credential"], "DELETE /box/open")
    store.call(store.assume(RoleSessionName="ann"), "DELETE /box/secret/a")
    store.log_in(sub="eve")
    sign_in(store, sub="mallory")

    def search(query):
        entries = json.loads(store.call(ADMIN, f"GET /v1/audit?{query}").body)["entries"]
        return [each.get("file", each["outcome"]) for each in entries]

    assert search("key=ann&only=deletes") == ["box/secret/a", "box/open"]
    assert search("key=ann&only=deletes&issuer=idp") == ["box/open"]
    assert search("key=eve") == search("key=mallory") == ["refused"]
    assert search("key=olga") == []
    assert "ann at idp (olga)" in store.dynamo("audit --issuer idp --deletes")
    fields = dict.fromkeys(("key", "address", "action", "target", "outcome", "status"), "")
    fields["kind"] = "delete"
    assert AuditQuery(key="ann").matches(AuditEntry(**fields, subject="olga (ann)", issuer=URL))


def test_the_first_page_of_the_audit_log_has_an_issuers_entry_behind_many_others(store):
    store.call(store.start_session(), "DELETE /box/open")
    for number in range(10):
        store.call(ROOT, f"DELETE /box/other{number}")
    for issuer in ("idp", URL):
        answer = store.call(ADMIN, f"GET /v1/audit?only=deletes&issuer={issuer}&limit=1")
        page = json.loads(answer.body)
        assert ([each["file"] for each in page["entries"]], page["next"]) == (["box/open"], None)


def test_the_audit_log_filters_the_entries_of_a_member_that_ignores_the_issuer(store, monkeypatch):
    def search_all_issuers(query, limit):
        return AuditSearch(replace(query, issuer="", issuer_url=None), limit)

    monkeypatch.setattr("dynamo.features.audit.api.AuditSearch", search_all_issuers)
    store.call(store.start_session(), "DELETE /box/open")
    store.call(ROOT, "DELETE /box/other")
    page = json.loads(store.call(ADMIN, "GET /v1/audit?only=deletes&issuer=idp").body)
    assert [each["file"] for each in page["entries"]] == ["box/open"]


def test_the_audit_log_has_the_old_and_new_settings_of_an_issuer(store):
    store.add_issuer("idp", audiences=["anyone"], client_secret="hidden-text")
    store.call(ADMIN, "DELETE /v1/issuers/idp")
    body = store.call(ADMIN, "GET /v1/audit?only=changes&limit=2").body
    removal, update = (entry["changes"][0] for entry in json.loads(body)["entries"])
    assert update["old"]["audiences"] != update["new"]["audiences"] == ["anyone"]
    assert (removal["old"], removal["new"]) == (update["new"], None)
    assert b"hidden-text" not in body


def test_the_audit_log_finds_entries_of_release_0_6_by_the_issuers_name(store, monkeypatch):
    def attribute_to(access, person):
        access.subject = person.subject
        access.issuer = person.issuer

    monkeypatch.setattr(EnforcedRequestAccess, "attribute_to", attribute_to)
    store.call(store.start_session(), "DELETE /box/open")
    store.add_other()
    for issuer, expected in (("idp", [None]), ("other", []), ("none", [])):
        page = store.call(ADMIN, f"GET /v1/audit?key=ann&only=deletes&issuer={issuer}")
        assert [each.get("issuer_name") for each in json.loads(page.body)["entries"]] == expected


def test_key_trust_warns_of_rules_that_do_not_tell_people_apart(store):
    assert "Warning" not in store.dynamo("key trust app --issuer idp --claim sub=ann")
    assert "every user" in store.dynamo("key trust app --issuer idp --claim aud=store")
    store.set_policy(allow("*", "box/${aws:userid}/*", "box/${jwt:sub}/*"))
    store.add_other()
    output = store.dynamo("key trust app --issuer other --claim sub=ann")
    assert "the same for all users" in output
    assert "several issuers" in output


def test_an_unverified_address_does_not_escape_a_deny():
    store = Company(1)
    is_contractor = {"StringLike": {"jwt:email": "*@contractor.com"}}
    store.set_policy(allow("*", "*"), deny("*", "*", Condition=is_contractor))
    assert not store.can_read(store.staff(email="x@contractor.com", email_verified=False))
    assert store.can_read(store.staff(email="x@example.com", email_verified=True))
    assert store.can_read(store.staff())


@pytest.mark.parametrize(("groups", "can_read"), [(["staff"], True), (["staff", "interns"], False)])
def test_a_distributed_claim_is_known_if_user_info_has_it(groups, can_read):
    store = Company(1)
    is_intern = {"StringEquals": {"jwt:groups": "interns"}}
    store.set_policy(allow("*", "*"), deny("*", "*", Condition=is_intern))
    store.issuer.pages["/userinfo"] = {"sub": "bob", "groups": groups}
    login = sign_in(store, sub="bob", _claim_names={"groups": "source"})
    assert store.can_read(login["sessions"][0]["credential"]) == can_read


def test_a_logout_lists_a_key_while_the_persons_secret_overlaps():
    store = Company(1)
    store.trust(None, groups="ops")
    session = sign_in(store, sub="al", groups=["ops"])["sessions"][0]["credential"]
    store.call(session, "POST /v1/keys/root/rotate", {})
    store.dynamo("key rotate root --overlap 1h -y")
    assert "root" in store.dynamo("issuer logout idp al")
    store.skip_time(4000)
    assert "root" not in store.dynamo("issuer logout idp al")


def test_a_session_without_a_claim_sees_no_bucket_that_is_named_after_it():
    store = Company(1)
    store.set_policy(allow("*", "${jwt:preferred_username}", "${jwt:preferred_username}/*"))
    assert b"<Name>box<" in store.call(store.staff(preferred_username="box"), "GET /").body
    nameless = store.staff("bob")
    assert b"<Name>" not in store.call(nameless, "GET /").body
    assert store.call(nameless, "GET /v1/buckets/box").status == 403


def test_each_word_of_a_scope_is_a_value():
    store = Company(1)
    is_reader = {"StringEquals": {"jwt:scope": "readonly"}}
    store.set_policy(allow("*", "*"), deny("PutObject", "*", Condition=is_reader))
    assert not store.can_write(store.staff(scope="openid readonly"), "x")
    assert store.can_write(store.staff(scope="openid"), "x")


def test_a_rotation_brings_the_announced_end_of_a_session_forward():
    store = Company(1)
    session = sign_in(store, sub="ann", groups=[])["sessions"][0]["credential"]
    store.dynamo("key rotate root --overlap 20m -y")
    end = json.loads(store.call(session, "GET /v1/access").body)["session"]["expires"]
    seconds_left = datetime.fromisoformat(end).timestamp() - store.cluster.wall_ms() / 1000
    assert 1190 < seconds_left <= 1200


def test_a_refusal_names_the_claims_that_are_unknown():
    store = Company(1)
    store.set_policy(allow("*", "*", Condition={"StringLike": {"jwt:email": "*@example.com"}}))
    session = store.staff(email="x@example.com", email_verified=False)
    assert b"not fetched: email." in store.call(session, "GET /box/open").body
    assert b"claims" not in store.call(store.staff(), "GET /box/open").body


def test_a_subject_may_begin_with_a_hyphen():
    store = Company(1)
    store.set_policy(allow("*", "*"))
    session = store.staff("-Ahc")
    store.dynamo("issuer logout idp -- -Ahc")
    assert not store.can_read(session)


def test_adding_an_issuer_again_says_if_its_session_limit_is_dropped():
    store = Company(1)
    command = f"issuer add idp {URL} --audience store"
    assert "no longer" not in store.dynamo(f"{command} --max-session 20m")
    assert "no longer shortened" in store.dynamo(command)


def test_the_name_of_an_issuer_can_have_dots():
    store = Company(1)
    store.dynamo(f"issuer add id.example.com {URL} --audience store")
    assert "id.example.com" in store.dynamo("issuer ls")


def test_a_logout_warns_of_a_subject_that_has_never_logged_in(store):
    store.staff("job")
    store.staff("job")
    sign_in(store, preferred_username="olga", email="olga@example.com")
    store.add_other()
    for arguments in ("idp olga@example.com", "idp olga", "idp app", "other job"):
        output = store.dynamo(f"issuer logout {arguments}")
        assert "never seen the subject" in output
        assert f"dynamo audit --issuer {arguments.split()[0]}" in output
    people = store.dynamo("audit --issuer idp")
    assert ("ann at idp (olga)" in people, people.count("job at idp")) == (True, 1)
    for subject in ("ann", "job"):
        assert "Warning" not in store.dynamo(f"issuer logout idp {subject}")


def test_a_logout_does_not_call_a_subject_unknown_while_audit_entries_are_missing():
    store = Company(3)
    store.cluster.nodes["n3"].kill()
    output = store.dynamo("issuer logout idp ann")
    assert "the audit entries of n3 are missing" in output
    assert "no session has ended" not in output


@pytest.mark.parametrize("end", ["issuer logout idp ann", "issuer rm idp -y", "key rm root -y", ""])
def test_a_request_with_an_ended_session_is_audited_with_its_subject(store, end):
    session = sign_in(store, preferred_username="olga")["sessions"][0]["credential"]
    if end:
        store.dynamo(end)
    else:
        store.skip_time(9 * 3600)
    for line in ("GET /box/open", "GET /v1/buckets/box/objects/open"):
        assert store.call(session, line).status in (400, 401, 403)
    for key in ("ann", quote("olga (ann)")):
        entries = json.loads(store.call(ADMIN, f"GET /v1/audit?key={key}&file=box/").body)[
            "entries"
        ]
        holders = [(entry["key"], entry["subject"], entry["issuer_name"]) for entry in entries]
        assert holders == [("nobody", "ann", "idp")] * 2


def test_an_issuer_can_be_relaxed_as_its_refusals_advise(store):
    store.issuer.pages[DISCOVERY] |= {
        "authorization_response_iss_parameter_supported": True,
        "claims_supported": ["email_verified"],
    }
    store.trust("app", email="*@a")
    response = {"iss": URL}
    for option, is_relaxed in (("", False), ("--relaxed", True), ("", True), ("--strict", False)):
        store.dynamo(f"issuer add idp {URL} --audience store --client-id console {option}")
        assert json.loads(store.dynamo("issuer ls --json"))["issuers"][0]["relaxed"] == is_relaxed
        for answer in (
            store.log_in(sub="bob", email="bob@a").body,
            sign_in(store),
            sign_in(store, response, iat=None),
            sign_in(store, response, aud=["console", "other"]),
            sign_in(store, response, sub="bob", email="bob@a"),
        ):
            is_admitted = "SessionToken" in str(answer) or "'sessions'" in str(answer)
            assert (is_admitted, "--relaxed" in str(answer)) == (is_relaxed, not is_relaxed)
    assert json.loads(store.add_issuer("new", relaxed=True).body)["relaxed"]
