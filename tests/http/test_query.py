"""The parser of queries."""

from urllib.parse import urlencode

from hypothesis import given
from hypothesis import strategies as st

from dynamo.http.query import count_parameters, find_values, parse_query, split_query


@given(st.lists(st.tuples(st.binary().filter(lambda name: b" " not in name), st.binary())))
def test_query_parameters_round_trip(pairs: list[tuple[bytes, bytes]]) -> None:
    query = urlencode(pairs).encode()
    assert parse_query(query) == tuple(pairs)
    assert count_parameters(query) == len(pairs)


def test_empty_pieces_are_no_parameters() -> None:
    assert parse_query(b"&a&&b=&") == ((b"a", b""), (b"b", b""))
    assert count_parameters(b"&a&&b=&") == 2


def test_a_signature_can_tell_a_missing_value_from_an_empty_one() -> None:
    assert split_query(b"%61cl&b=&c=%2B+") == [
        (b"acl", b"", b""),
        (b"b", b"=", b""),
        (b"c", b"=", b"%2B+"),
    ]


def test_an_escaped_name_is_found_like_a_plain_one() -> None:
    assert find_values(b"prefix=a+b&x=1&%70refix=c%2B=", b"prefix") == [b"a b", b"c+="]
