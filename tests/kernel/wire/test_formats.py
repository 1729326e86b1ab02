"""Tests that the wire and the store change only under a new number. CONTRIBUTING.md says how."""

import hashlib
import re
from collections import Counter
from pathlib import Path

import pytest

from dynamo.kernel.peers.message_table import MessageDecoderTable
from dynamo.kernel.storage.state.store_format import FORMATS
from dynamo.kernel.wire.message import PeerMessage, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import OLDEST, SPEAKS
from dynamo.node.messages import PEER_MESSAGES
from tests.support.formats import describe_formats, encoded_structs

TABLE = Path(__file__).with_name("formats.txt")
NO_LINES = "e3b0c44298fc1c14"
"""The hash of a number that added no tag or field."""
RELEASED = {
    "format 1": NO_LINES,
    "format 2": NO_LINES,
    "protocol 1": "8887d0e0db3b8722",
    "protocol 2": "8190fa994ccf7667",
    "format 3": "b6ce3a9a226f5d73",
    "protocol 3": "1edbda819bd1dd48",
    "format 4": "260f8fe0bf2862e1",
    "protocol 4": "3e5c1b7ed5df306d",
    "format 5": "f29ca60e71028262",
    "protocol 5": "c7bc91117e42d58e",
    "format 6": NO_LINES,
    "format 7": "cc52bb12eb398c6c",
    "format 8": NO_LINES,
    "protocol 6": "2f695324b45aecf1",
    "protocol 7": "66cfee505a71904f",
    "protocol 8": "9441ce52fceb7f3b",
    "protocol 9": "c8054a580c3ace43",
    "protocol 10": "46518d21e67ab7a4",
    "protocol 11": "851ec1e06b351c3e",
    "protocol 12": NO_LINES,
    "protocol 13": "fdb154f3aceb0c1d",
    "protocol 14": "576446dc9bd9464a",
    "protocol 15": "97a0f6a0fae00a8c",
}
"""The hash of each part of the table that a release has. Only a new name for a class or a field may
change one."""
RETIRED = " (retired)"
"""Ends a line of the table that the code no longer has. Its tag, position or name stays taken."""
REQUESTS = [kind for kind in PEER_MESSAGES.message_types if issubclass(kind, PeerRequest)]


def read_table() -> dict[str, list[str]]:
    """Return the lines under each heading, such as "protocol 2", whether retired or not."""
    parts = re.split(r"^\[(.+)\]$", TABLE.read_text().replace(RETIRED, ""), flags=re.MULTILINE)[1:]
    return {
        name: text.strip().splitlines() for name, text in zip(parts[::2], parts[1::2], strict=True)
    }


def read_retired_lines() -> set[str]:
    lines = TABLE.read_text().splitlines()
    return {line.removesuffix(RETIRED) for line in lines if line.endswith(RETIRED)}


def test_the_table_has_every_tag_and_field() -> None:
    listed, found = {line for lines in read_table().values() for line in lines}, describe_formats()
    assert listed - found == read_retired_lines(), (
        "Other releases rely on these. Add something new instead."
    )
    assert sorted(found - listed) == [], f"Add these to {TABLE.name}, under a number not released."


def test_released_numbers_keep_their_meaning() -> None:
    table = read_table()
    hashes = {
        name: hashlib.sha256("\n".join(sorted(table.get(name, []))).encode()).hexdigest()[:16]
        for name in RELEASED
    }
    assert hashes == RELEASED


def test_the_code_has_each_number_of_the_table() -> None:
    known = {f"protocol {version}" for version in range(1, SPEAKS[1] + 1)}
    assert set(read_table()) <= known | {f"format {number}" for number in FORMATS}


def test_no_tag_has_two_meanings() -> None:
    """Retired tags count too. Only version 2 has reused tags, those of version 1."""
    lines = [line for name, part in read_table().items() if name != "protocol 1" for line in part]
    tags = Counter(re.findall(r" is ((?:request|reply|datagram) \d+)$", "\n".join(lines), re.M))
    assert len(tags) > 40
    assert [tag for tag, count in tags.items() if count > 1] == []


def test_a_position_in_an_array_is_retired_only_with_its_struct() -> None:
    in_use = {line.partition(".")[0] for line in describe_formats()}
    positions = [line for line in read_retired_lines() if re.match(r"\w+\.\d\d ", line)]
    assert [line for line in positions if line.partition(".")[0] in in_use] == []


def test_a_field_that_is_added_later_is_optional() -> None:
    """Older nodes and older rows do not have it."""
    earlier: set[str] = set()
    for lines in read_table().values():
        fields = [line for line in lines if ": " in line and line.partition(".")[0] in earlier]
        assert [line for line in fields if not line.endswith(", optional")] == []
        earlier |= {re.split(r"[. ]", line)[0] for line in lines}


def test_later_requests_are_not_sent_to_older_members() -> None:
    wanted = {
        line.partition(" ")[0]: int(name.split()[1])
        for name, lines in read_table().items()
        for line in lines
        if " is request " in line and int(name.split()[1]) > OLDEST
    }
    assert {kind.__name__: kind.since for kind in REQUESTS if kind.since > OLDEST} == wanted


def test_node_knows_every_message_and_request_class() -> None:
    defined = {struct for struct in encoded_structs() if issubclass(struct, PeerMessage)}
    assert defined == set(PEER_MESSAGES.message_types), "Add it to `MESSAGES` in its module."
    assert [kind for kind in REQUESTS if not hasattr(kind, "lane")] == []


def test_a_tag_that_is_used_twice_fails_immediately() -> None:
    class Peek(PeerRequest, frozen=True, tag=1):
        pass

    with pytest.raises(TypeError, match="Read and Peek both have the tag 1"):
        MessageDecoderTable([Peek])


def test_each_request_declares_its_reply_type() -> None:
    assert [kind.__name__ for kind in REQUESTS if kind.reply_type is PeerReply] == []
