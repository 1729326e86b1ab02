"""Two tries of one plain write that did not know of each other, and a conditional write between."""

from functools import reduce
from itertools import permutations

from dynamo.core.versions.proposals import Proposal, propose_version
from dynamo.core.versions.record import EMPTY, RETRY_KEY_BYTES, make_draft


def draft(name):
    return make_draft(write=name.encode().ljust(RETRY_KEY_BYTES), size=0, etag=name)


def plain(name, actor, stamp, known=EMPTY):
    return known.put(draft(name), actor=actor, stamp=stamp, latest=True)


def conditional(name, known, ballot):
    return propose_version(Proposal(b"b", b"k", ballot), draft(name), 50, known).record


def winners(*records):
    """Return the version that is left, for each order of merges."""
    merged = (reduce(lambda a, b: a.merge(b, latest=True), each) for each in permutations(records))
    return {record.versions[0].etag for record in merged}


def test_a_later_try_does_not_undo_what_followed_the_earlier_one():
    early, late = plain("put", "n1", 10), plain("put", "n2", 11)
    first = conditional("first", early, 100)
    assert winners(early, late, first) == {"first"}
    assert winners(early, late, first, conditional("second", first, 200), late) == {"second"}


def test_a_try_wins_if_the_condition_was_about_another_write():
    early, late = plain("put", "n1", 10), plain("put", "n2", 12)
    other = plain("other", "n1", 11, early)
    assert winners(early, late, other, conditional("first", other, 100)) == {"put"}
