"""Long lists of groups keep their text, and a part of one is never read as the whole."""

import zlib
from bisect import bisect
from random import Random
from string import ascii_letters, digits
from uuid import UUID

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.features.access.rules.people import CLAIMS
from dynamo.features.identity.rules.login_facts import LoginFacts, decode_facts, encode_facts

FREE_BYTES = 2832
FREE_BYTES_OF_0_7 = FREE_BYTES + (4400 - 4096) * 3 // 4
NAMES = {
    "entra": lambda random: str(UUID(bytes=random.randbytes(16), version=4)),
    "okta": lambda random: "00g" + "".join(random.choices(ascii_letters + digits, k=17)),
    "ldap": lambda random: f"CN=équipe-{random.randbytes(4).hex()},OU=Groups,DC=example,DC=com",
    "sid": lambda random: f"S-1-5-21-3623811015-3361044348-30300820-{random.randrange(10**6)}",
}


def make_facts(groups):
    return LoginFacts(claims={**dict.fromkeys(CLAIMS, ()), "groups": tuple(groups)})


def measure_plain_form(groups):
    return len(zlib.compress(msgspec.msgpack.encode(make_facts(groups))))


@pytest.mark.parametrize("style", NAMES)
def test_groups_whose_text_fitted_a_token_of_release_0_7_keep_it(style):
    random = Random(1)
    names = [NAMES[style](random) for _ in range(900)]
    count = bisect(range(900), FREE_BYTES_OF_0_7, key=lambda end: measure_plain_form(names[:end]))
    groups = names[: count - 1]
    facts = make_facts(groups)
    data = encode_facts(facts, "id", FREE_BYTES)
    assert len(data) <= FREE_BYTES
    assert sorted(decode_facts(data).claims["groups"]) == sorted(groups)


@pytest.mark.long
@settings(max_examples=60)
@given(st.lists(st.text("ab\0\x1fé", min_size=1), max_size=4), st.integers(0, 250))
def test_a_list_of_groups_is_complete_or_unknown(odd_groups, missing_bytes):
    groups = [*odd_groups, *(f"{'long' * 16}-{number}" for number in range(150))]
    bytes_max = measure_plain_form(groups) - missing_bytes
    data = encode_facts(make_facts(groups), "id", bytes_max)
    assert len(data) <= bytes_max
    assert set(decode_facts(data).claims.get("groups", groups)) == set(groups)
