"""Claims that are empty, unverified or spread over several values."""

from dynamo.features.identity.rules.claims import add_user_info, read_token_claims

TOKEN = {"iss": "https://idp.test", "sub": "ann"}


def test_only_an_address_that_is_given_can_be_unverified():
    for email, is_unknown in (("ann@idp.test", True), ("", False)):
        claims = read_token_claims(TOKEN | {"email": email, "email_verified": False})
        assert claims.is_unknown("email") == is_unknown


def test_a_gap_concerns_every_absent_claim_by_default():
    claims = read_token_claims(TOKEN, "UserInfo did not answer.")
    assert [claims.is_unknown(name) for name in ("sub", "groups")] == [False, True]


def test_each_word_of_each_scope_counts():
    person = read_token_claims(TOKEN | {"scope": ["read write", "list"]}).to_person("idp")
    assert person.claims["scope"] == ("read", "write", "list")


def test_a_group_without_a_name_is_no_further_group():
    claims = add_user_info(TOKEN | {"groups": ["a"]}, {"groups": ["", "staff"]})
    assert claims.other_groups == ("staff",)
