"""The form in which tags are stored, and their limits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.tags.rules import InvalidTags, decode_tags, encode_tags


@given(
    st.dictionaries(
        st.text("abé _.:/=+-@&1", min_size=1, max_size=5).filter(lambda name: "&" not in name),
        st.text("xyß =+/", max_size=5),
        max_size=10,
    )
)
def test_stored_tags_are_read_back_in_order(tags: dict[str, str]) -> None:
    assert list(decode_tags(encode_tags(tags.items())).items()) == list(tags.items())


@pytest.mark.parametrize(
    "tags",
    [
        [("", "x")],
        [("k" * 129, "")],
        [("k", "v" * 257)],
        [("aws:k", "v")],
        [("k&", "v")],
        [("k", "\n")],
        [("k", "1"), ("k", "2")],
        [(str(i), "") for i in range(11)],
    ],
)
def test_bad_tags_are_rejected(tags: list[tuple[str, str]]) -> None:
    with pytest.raises(InvalidTags):
        encode_tags(tags)


@pytest.mark.parametrize(
    ("tag", "reason"),
    [
        (("हिन्दी", ""), "key cannot have the combining mark U+093F DEVANAGARI VOWEL SIGN I."),
        (("k", "สวัสดี"), "value cannot have the combining mark U+0E31 THAI CHARACTER MAI HAN-AKAT."),
        (("k", "a\n"), "value cannot have the character U+000A."),
    ],
)
def test_a_refusal_names_the_character(tag: tuple[str, str], reason: str) -> None:
    with pytest.raises(InvalidTags) as refusal:
        encode_tags([tag])
    assert reason in str(refusal.value)
