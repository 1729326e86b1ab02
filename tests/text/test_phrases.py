"""Numbers and lists as people say them."""

import pytest

from dynamo.text.phrases import (
    format_count,
    format_names,
    format_seconds,
    format_size,
    render_template,
)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.0, "0.01 s"),
        (0.043, "0.04 s"),
        (0.94, "0.9 s"),
        (9.94, "9.9 s"),
        (9.96, "10 s"),
        (119, "119 s"),
        (121, "2 min"),
        (7100, "118 min"),
        (7300, "2 hours"),
        (172_900, "2 days"),
    ],
)
def test_a_time_has_the_unit_that_suits_it(seconds: float, text: str) -> None:
    assert format_seconds(seconds) == text


@pytest.mark.parametrize(
    ("size", "text"),
    [(1, "1 byte"), (999, "999 bytes"), (1200, "1.2 kB"), (5.44e9, "5.4 GB"), (3.4e13, "34 TB")],
)
def test_a_size_has_the_unit_that_suits_it(size: float, text: str) -> None:
    assert format_size(size) == text


def test_counts_and_names() -> None:
    """A long list of names ends with the number of the others."""
    assert format_count(1, "copy", "copies") == "1 copy"
    assert format_count(1024, "copy", "copies") == "1,024 copies"
    assert format_count(2, "write") == "2 writes"
    assert format_names(["n2", "n1"]) == "n1 and n2"
    assert format_names(["n1"]) == "n1"
    assert format_names(f"n{number}" for number in range(1, 9)) == "n1, n2, n3, n4 and 4 others"


def test_a_template_escapes_its_values_but_not_its_own_text() -> None:
    name = "a\x1b[2J\nb"
    assert render_template(t"{name}\n{1234:,} {'é'!r}") == "a\\x1b[2J\\nb\n1,234 'é'"
    assert render_template(t"{name:lines}") == "a\\x1b[2J\nb"
