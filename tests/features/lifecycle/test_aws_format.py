"""Tests of lifecycle rules in AWS's JSON form."""

from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import DynamoError
from dynamo.features.lifecycle.aws_format import read_rules, rules_from_json, rules_to_json

_prefixes = st.sampled_from(["", "logs/", " <&> ", "0"])
_tag = {"Key": "class", "Value": ""}
_days = st.integers(1, 100)
_filters = st.one_of(
    st.fixed_dictionaries({"Prefix": _prefixes}),
    st.fixed_dictionaries({"Filter": st.fixed_dictionaries({}, optional={"Prefix": _prefixes})}),
    st.just({"Filter": {"Tag": _tag}}),
    st.just({"Filter": {"ObjectSizeGreaterThan": 0}}),
    st.just({"Filter": {"And": {"Prefix": "a", "Tags": [_tag], "ObjectSizeLessThan": 9}}}),
)
_actions = st.one_of(
    st.fixed_dictionaries({"Expiration": st.fixed_dictionaries({"Days": _days})}),
    st.just({"Expiration": {"Date": "2031-01-01T00:00:00.000Z"}}),
    st.just({"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 2}}),
    st.just({"NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2}}),
)


@given(_filters, _actions, st.sampled_from(["Enabled", "Disabled"]))
def test_rule_is_read_back_as_it_was_written(rule_filter, action, status) -> None:
    document = {"Rules": [{"ID": "x", "Status": status, **rule_filter, **action}]}
    assert rules_to_json(rules_from_json(document)) == document


def test_output_of_the_aws_cli_is_accepted_and_missing_ids_are_stable() -> None:
    rule = {
        "Status": "Enabled",
        "Filter": {},
        "Expiration": {"ExpiredObjectDeleteMarker": False},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2},
    }
    rules = [rule, {**rule, "ID": "rule-1"}]
    document = {"TransitionDefaultMinimumObjectSize": "all_storage_classes_128K", "Rules": rules}
    assert rules_to_json(rules_from_json(document))["Rules"] == [{**rule, "ID": "rule-2"}, rules[1]]


@pytest.mark.parametrize(
    ("expiration", "says"),
    [("", "is empty. Give it"), ("<Days>1</Days><Date>2031-01-01</Date>", "Keep one of")],
)
def test_an_expiration_needs_exactly_one_element(expiration, says) -> None:
    rule = f"<Rule><Status>Enabled</Status><Filter/><Expiration>{expiration}</Expiration></Rule>"
    with pytest.raises(DynamoError, match=says):
        read_rules(ElementTree.fromstring(f"<Rules>{rule}</Rules>"), lambda: "id")


def test_the_date_that_means_none_to_minio_deletes_nothing() -> None:
    unset = {"Date": "0001-01-01T00:00:00Z"}
    rule = {"ID": "x", "Status": "Enabled", "Filter": {}}
    for actions in (
        {"Expiration": {"Days": 7}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 3}},
    ):
        exported = rule | actions | {"Expiration": actions.get("Expiration", {}) | unset}
        assert rules_to_json(rules_from_json({"Rules": [exported]})) == {"Rules": [rule | actions]}
    with pytest.raises(DynamoError, match="0001-01-01 means no date"):
        rules_from_json({"Rules": [rule | {"Expiration": unset}]})
