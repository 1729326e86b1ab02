"""Tokens that clients have kept from a cluster with members of the first release."""

from unittest.mock import Mock

import pytest

from dynamo.errors import BadRequest
from dynamo.features.old_formats.context_tokens import CompatibleContextTokens
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.context_token import ContextTokenCodec
from tests.support.cluster import TestCluster

FILE = (b"12345678", "k")
CONTEXT = {"n1": 7}
UNSIGNED = "AYy7v7xeSPeSgaJuMQc"
"""The token of commit 8391103 for that file and context."""


def test_unsigned_tokens_stay_valid_only_in_a_cluster_that_has_issued_them() -> None:
    node = TestCluster(1).nodes["n1"]
    tokens = node.coordinator.tokens
    with pytest.raises(BadRequest):
        tokens.decode(UNSIGNED, *FILE)
    node.view.protocol.met = (1,)
    signed = tokens.encode(CONTEXT, *FILE)
    assert signed != UNSIGNED
    assert tokens.decode(signed, *FILE) == tokens.decode(UNSIGNED, *FILE) == CONTEXT
    with pytest.raises(BadRequest):
        tokens.decode(UNSIGNED, FILE[0], "other")


@pytest.mark.parametrize("birth", [5, 9])
def test_a_birth_verifies_tokens_but_only_the_random_key_signs(birth: int) -> None:
    old_token = ContextTokenCodec([None], Mock(layout=Layout(birth=birth))).encode(CONTEXT, *FILE)
    view = Mock(layout=Layout(birth=5, former_births=(9,), key=b"random"))
    tokens = CompatibleContextTokens([None], view)
    view.protocol.met = (1,)
    assert tokens.decode(old_token, *FILE) == CONTEXT
    assert tokens.encode(CONTEXT, *FILE) == ContextTokenCodec([None], view).encode(CONTEXT, *FILE)
    view.protocol.met = (2,)
    with pytest.raises(BadRequest):
        tokens.decode(old_token, *FILE)
