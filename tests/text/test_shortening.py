"""A shortened message has no half word and no half command."""

import pytest

from dynamo.text.shortening import shorten_message


@pytest.mark.parametrize(
    ("chars_max", "expected"),
    [
        (33, "It failed. Run `dynamo doctor` x."),
        (32, "It failed. Run `dynamo doctor` …"),
        (31, "It failed. Run …"),
        (11, "It …"),
        (3, "It…"),
    ],
)
def test_a_message_ends_between_words_and_outside_commands(chars_max: int, expected: str) -> None:
    assert shorten_message("It failed. Run `dynamo doctor` x.", chars_max) == expected
