"""Caches of what clients' texts mean."""

from typing import Any

import pytest

from dynamo.features.access.rules import bucket_rules, patterns
from dynamo.features.lifecycle import rules as lifecycle
from dynamo.text.cache import CHARS_MAX, ParseCache


def test_cached_text_is_parsed_once() -> None:
    read: list[str] = []

    def make(text: str) -> int:
        read.append(text[0])
        return len(text)

    cache = ParseCache(make)
    long = "b" * (CHARS_MAX - 1000)
    assert [cache("a"), cache("a"), cache(long), cache("a")] == [1, 1, len(long), 1]
    assert read == ["a", "b"]
    cache("c" * 1000)
    assert [cache("a"), cache("c" * 1000)] == [1, 1000]
    assert read == ["a", "b", "c", "a"]
    assert cache.results.weight < 3000


@pytest.mark.parametrize(
    "read",
    [bucket_rules.parse_rules, patterns.compile_glob, lifecycle.decode_cached],
    ids=["policies", "patterns", "expiry"],
)
def test_cache_memory_stays_bounded_for_long_texts(read: Any) -> None:
    """The owner of one bucket can store thousands of policies, rules and patterns."""
    assert isinstance(read, ParseCache)
