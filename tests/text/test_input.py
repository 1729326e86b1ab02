"""The one reader for what people type."""

from typing import Annotated, Literal

import click
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli.apply.rules.declaration import parse_declaration
from dynamo.cli.apply.rules.yaml_tree import FileError
from dynamo.cli.support import option_types
from dynamo.errors import BadRequest
from dynamo.features.object_lock.periods import read_end
from dynamo.rest.json_body import decode_body
from dynamo.text import phrases
from dynamo.text.credentials import diagnose_credential, normalize_key
from dynamo.text.decoding import decode_text
from dynamo.text.keys import split_id_and_secret
from dynamo.text.quantities import (
    read_boolean,
    read_days,
    read_duration,
    read_fraction,
    read_integer,
    read_number,
    read_rate,
    read_seconds,
    read_size,
)
from dynamo.text.timestamps import read_deadline
from dynamo.text.values import DAYS, RATE, SECONDS, SIZE
from dynamo.text.xml_tree import parse_xml_tree

ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
SPELLINGS = {
    read_size: {
        10 * 2**30: ("10GiB", "10 gib", "10Gi", "10737418240", "10,737,418,240", "10\u00a0GiB"),
        10**10: ("10gb", "10G", "10 GB", " 10GB\r", '"10GB"', "1e10", "10_000MB", "10 000 MB"),
        500_000: ("500KB", "500kB", "500k", "0.5MB", "0,5 MB", ".5M", "500,000 bytes"),
        1_500_000_000: ("1.500GB",),
        0: ("0", "0B"),
    },
    read_rate: {
        10**7: ("10MB/s", "10MB", "10 mb/s", "10MBps", "80Mbit/s", "80Mbps", "10 MB / sec")
    },
    read_duration: {
        5400: ("90m", "1h30m", "1h 30min", "1.5h", "1,5 hours", "PT1H30M", "5400S"),
        30 * 86400: ("30d", "30D", "30 days", "P30D", "4w2d"),
        0.25: ("250ms", "0.25 s"),
    },
    read_seconds: {90: ("90", "90.0", "1m30s", "9e1")},
    read_days: {14: ("14", "14d", "2 weeks", "336h")},
    read_integer: {10_000: ("10000", "10,000", "10_000", "10'000", "10000.0", "1e4", "010000")},
    read_number: {0.8: ("0.8", "0,8", "8e-1"), 1.5: ("1.500",)},
    read_fraction: {0.8: ("0.8", "80%", "80 %")},
    read_boolean: {True: ("true", "True", "YES", "on", "1"), False: ("false", "No", "off", "0")},
}


@pytest.mark.parametrize("read", SPELLINGS)
def test_all_spellings_of_a_quantity_mean_the_same(read):
    for value, texts in SPELLINGS[read].items():
        assert {text: read(text) for text in texts} == dict.fromkeys(texts, value)


@pytest.mark.parametrize(
    ("read", "text", "cause"),
    [
        (read_size, "1,500 GB", "is ambiguous; write 1500 GB or 1.5 GB"),
        (read_size, "-5GB", "is negative"),
        (read_size, "10MB/s", "is not a size"),
        (read_size, "${QUOTA}", "is an unexpanded variable"),
        (read_rate, "10Mb/s", "may mean bits or bytes; write 10Mbit/s or 10MB/s"),
        (read_duration, "30", "has no unit"),
        (read_duration, "1M", "may mean months"),
        (read_duration, "7M", "write 7min for minutes, or 210d"),
        (read_duration, "P1M", "is not a duration"),
        (read_duration, "1h30", "is not a duration"),
        (read_days, "36h", "is not a whole number of days; write 2d"),
        (read_integer, "10.000", "is ambiguous; write 10000 or 10"),
        (read_integer, "2.5", "is not a whole number"),
        (read_number, "nan", "is not a number"),
        (split_id_and_secret, "secret-alone", "is not a key"),
    ],
)
def test_unparsable_input_is_rejected_with_its_cause(read, text, cause):
    with pytest.raises(ValueError, match=cause):
        read(text)


@pytest.mark.parametrize(
    ("read", "text", "meanings"),
    [
        (read_days, "1.000d", {"1000d": 1000, "1d": 1}),
        (read_days, "1.000", {"1000": 1000, "1": 1}),
        (read_days, "1.095 days", {"1095 days": 1095}),
        (read_duration, "1,125h", {"1125h": 1125 * 3600, "1.1250h": 4050}),
        (read_size, "1.500", {"1500": 1500}),
        (read_rate, "1,500 kbit/s", {"1500 kbit/s": 187_500, "1.5 kbit/s": 188}),
        (read_integer, "10.500", {"10500": 10_500}),
    ],
)
def test_the_advice_for_an_ambiguous_number_works(read, text, meanings):
    with pytest.raises(ValueError, match="is ambiguous") as refused:
        read(text)
    spellings = str(refused.value).partition("; write ")[2].split(" or ")
    assert {spelling: read(spelling) for spelling in spellings} == meanings


def test_a_point_that_separates_no_thousands_keeps_its_meaning():
    assert read_duration("1.5d") == read_duration("1.50d") == read_duration("P1.500D") == 129_600
    assert read_duration("0.125d") == 10_800
    assert read_seconds("1.500") == read_seconds("1.500s") == 1.5
    assert (read_size("0.125GB"), read_size("1.125 GB")) == (125 * 10**6, 1125 * 10**6)


@pytest.mark.parametrize(
    ("option_type", "text", "amount", "advice"),
    [
        (option_types.SIZE, "1.500GB", 1_500_000_000, "1500GB or 1.5GB."),
        (option_types.SIZE, "3.000GiB", 3 << 30, "3000GiB or 3GiB."),
        (option_types.RATE, "1.000MB/s", 10**6, "1000MB/s or 1MB/s."),
        (option_types.DURATION, "300.000s", 300, "300000s or 300s."),
        (option_types.SECONDS, "1.440min", 86.4, "1440min or 1.44min."),
        (option_types.SECONDS, "1.500s", 1.5, ""),
        (option_types.RETENTION, "P1.500D", 129_600, ""),
    ],
)
def test_an_option_warns_if_a_point_may_separate_thousands(
    capsys, option_type, text, amount, advice
):
    assert option_type.convert(text, None, None) == amount
    assert capsys.readouterr().err.strip().partition("; write ")[2] == advice


@pytest.mark.parametrize("name", ["RETENTION", "DAYS", "PROTECTION"])
def test_three_decimals_are_refused_where_they_could_erase_data(name):
    with pytest.raises(click.BadParameter, match="write 1000d or 1d"):
        getattr(option_types, name).convert("1.000d", None, None)


def test_three_decimals_may_end_a_key_but_not_a_lock():
    assert read_deadline("1.000d", 0, is_local=False) == 86_400_000
    assert read_end("1970-01-01T00:00:12.345Z", 0) == 12_345
    with pytest.raises(ValueError, match="is ambiguous"):
        read_end("in 1.000d", 0)


def test_an_apply_file_may_have_three_decimals_except_in_a_retention():
    declaration = parse_declaration("buckets: {docs: {max: 2.000GiB}}", {}, None)
    assert declaration.buckets["docs"].settings["max"] == 2 << 30
    assert "write 2000GiB or 2GiB" in dict(declaration.list_ambiguous_points())[1]
    with pytest.raises(FileError, match="is ambiguous"):
        parse_declaration("buckets: {docs: {versioning: on, keep_old: 1.000d}}", {}, None)


@given(st.integers(1, 10**17))
def test_printed_values_can_be_parsed(count):
    for printed in (phrases.render_size(count), phrases.format_size(count)):
        assert read_size(printed) == read_rate(f"{printed}/s") == pytest.approx(count, rel=0.06)
    for printed in (phrases.render_duration(count), phrases.format_seconds(count)):
        assert read_duration(printed) == pytest.approx(count, rel=0.26)
    assert read_integer(phrases.render_number(count)) == count
    assert read_size(f"~{phrases.format_count(count, 'byte')}") == count
    days = count % 40_000
    assert read_days(phrases.format_count(days, "day")) == days


@given(st.text("0123456789.,_' -+eEkKMiBbsdhPT/%$²٣", max_size=12))
def test_parser_returns_a_number_or_suggests_a_fix(text):
    for read in SPELLINGS:
        try:
            assert isinstance(read(text), int | float)
        except ValueError as error:
            assert "; " in str(error)  # noqa: PT017


def test_the_id_of_a_key_may_have_a_dot():
    assert split_id_and_secret("backup%2Euser.pass.word") == ("backup.user", "pass.word")
    assert split_id_and_secret("backup.user:password") == ("backup", "user:password")
    assert split_id_and_secret("minio:pass:word") == ("minio", "pass:word")


class Rule(msgspec.Struct, forbid_unknown_fields=True):
    days: Annotated[int, msgspec.Meta(ge=1), DAYS]


class Body(msgspec.Struct, forbid_unknown_fields=True):
    name: str = ""
    n: int | Literal["quorum"] = 1
    force: bool = False
    max_bytes: Annotated[int, SIZE] | None = None
    limit: Annotated[int, RATE] = 0
    rules: list[Rule] = []
    overlap: Annotated[int, SECONDS] = 0


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_text_is_read_in_each_encoding_that_windows_saves(encoding):
    assert decode_text("größe: 1\r\n".encode(encoding)) == "größe: 1\r\n"
    assert decode_body('{"name": "größe"}\r\n'.encode(encoding), Body) == Body("größe")
    xml = '\r\n<?xml version="1.0" encoding="utf-16"?>\r\n<A>größe</A>'
    assert parse_xml_tree(xml.encode(encoding)).text == "größe"
    with pytest.raises(ValueError, match="declares a document type"):
        parse_xml_tree('<!DOCTYPE A [<!ENTITY e "x">]><A>&e;</A>'.encode(encoding))


def test_a_body_takes_quantities_in_quotes_and_leaves_texts_alone():
    sent = {"name": "007", "n": "3", "force": "true", "max_bytes": "1KiB", "limit": "1MB/s"}
    sent["rules"] = [{"days": "2w"}, {"days": 3.0}]
    expected = Body("007", 3, True, 1024, 10**6, [Rule(14), Rule(3)])
    assert decode_body(msgspec.json.encode(sent), Body) == expected


@pytest.mark.parametrize(
    ("body", "says"),
    [
        (b'{"max_bytes": "1,500 GB"}', 'max_bytes: "1,500 GB" is ambiguous'),
        (b'{"rules": [{"days": "1.000d"}]}', '"1.000d" is ambiguous'),
        (b'{"rules": [{"days": 1}, {"days": "0d"}]}', "rules[1].days cannot be 0. Give a whole"),
        (b'{"rules": [{"day": 1}]}', 'no field "rules[0].day". Did you mean days?'),
        (b'{"rules": [{}]}', "The field rules[0].days is missing."),
        (b'{"n": "all"}', 'n cannot be "all". Give a whole number or "quorum".'),
        (b'{\n"n": 1,\n}', "has a comma after the last entry"),
        (b'{\n"n": 1 // one\n}', "has a comment in line 2"),
        (b'{"n": 1 "force": true}', "lacks a comma"),
        ("{“n”: 1}".encode(), "has curly quotes"),
        (b"{'n': 1}", "has single quotes"),
        (b'{"n": ${N}}', "has an unexpanded variable"),
        (b'{"n": 1', "ends too early"),
        ('{\n"name": "größe"}'.encode("cp1252"), "is not UTF-8 in line 2"),
        (b'{"name": "\\ud800"}', "an unpaired surrogate"),
        (b"[]", "has no fields"),
    ],
)
def test_a_rejected_body_names_the_field_or_the_line(body, says):
    with pytest.raises(BadRequest) as refused:
        decode_body(body, Body)
    assert says in str(refused.value)


KEY_ID = "DKMGNZESVJQVBRW3TOV5P5"


@pytest.mark.parametrize("text", [f"{KEY_ID}:a-b", f'"{KEY_ID}.a-b"'])
def test_the_command_takes_a_key_with_a_colon_or_in_quotes(text):
    assert normalize_key(text) == f"{KEY_ID}.a-b"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "It is empty"),
        ("$KEY", "an unexpanded variable"),
        ("'hidden'", "has quotes"),
        (f"Bearer {KEY_ID}.hidden", "the word Bearer"),
        (KEY_ID, "only the id"),
        (f"{KEY_ID}:hidden", "has a dot between"),
        (f"hidden.{KEY_ID}", "comes first"),
    ],
)
def test_a_rejected_credential_is_explained_and_not_repeated(text, why):
    assert why in diagnose_credential(text)
    assert "hidden" not in diagnose_credential(text)


@pytest.mark.parametrize(
    "text",
    [
        *("90d", "in 90 days", "90 days from now", "1807776000", "2027-04-15T08:00:00Z"),
        *("2027-04-15 10:00 +02:00", "2027-04-15 08:00 UTC (90 days from now)"),
    ],
)
def test_expiry_is_absolute_or_relative(text):
    assert read_deadline(text, 1_800_000_000, is_local=False) == 1_807_776_000_000


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("90", "has no unit"),
        ("1.000", "has no unit; write 1000s"),
        ("31.01.2090", "write '2090-01-31 00:00Z'$"),
        ("31.02.2090", "is not a time; write it like 90d"),
        ("2027-04-15", "no time zone"),
        ("soon", "is not a time"),
        ("9999-12-31T23:00:00-12:00", "1970 to 9999"),
    ],
)
def test_ambiguous_expiry_is_rejected(text, why):
    with pytest.raises(ValueError, match=why):
        read_deadline(text, 1_800_000_000, is_local=False)
