"""The secrets that members have in the steps of a change, and the certificates of clients."""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest
from cryptography import x509

from dynamo.config import ConfigError
from dynamo.config.client_certificates import derive_client_ca_pems, issue_chain
from dynamo.config.rotated_secrets import RotatedSecrets
from dynamo.config.secret_folder import SecretFolder
from dynamo.features.secret_rotation.rules import (
    ACCEPT,
    DROP,
    USE,
    SecretChange,
    fingerprint,
    secrets_for_step,
)


@pytest.mark.parametrize("seed", range(20))
def test_members_accept_each_other_whenever_they_hear_of_a_step_or_restart(seed: int) -> None:
    rng, members = Random(seed), [RotatedSecrets(("s0",))] * 3
    states: list[tuple[SecretChange, str]] = []
    for old, new in (("s0", "s1"), ("s1", "s2"), ("s2", "s3")):
        change = SecretChange(ACCEPT, fingerprint(old), fingerprint(new), b"", b"")
        while change.step <= DROP:
            states.append((change, "" if change.step == DROP else new))
            while not all(
                change.is_step_complete(tuple(map(fingerprint, m.secrets))) for m in members
            ):
                at = rng.randrange(3)
                heard = rng.choice([states[-1], rng.choice(states)])
                own = members[at] = secrets_for_step(members[at], *heard, "s0")
                assert own.apply(["s0"]) == own.secrets, "a start with the first settings"
                assert all(one.secrets[0] in other.secrets for one in members for other in members)
            change = change.advance()
        assert {member.secrets for member in members} == {(new,)}


def test_operator_secret_overrides_an_unfinished_rotation() -> None:
    left_out = RotatedSecrets(("old", "new"), ("old",))
    assert left_out.apply(["new"]) == ("new",)
    assert RotatedSecrets(("new",), ("old",)).apply(["old", "next"]) == ("new", "next")


@pytest.mark.parametrize("step", [ACCEPT, USE, DROP])
def test_a_snapshot_of_an_unfinished_rotation_does_not_retire_a_later_secret(step: int) -> None:
    """The configuration lists all secrets so far, the latest first."""
    snapshot = RotatedSecrets(("s1", "s0"), ("s0",))
    started = RotatedSecrets(snapshot.apply(["s2", "s1", "s0"]), snapshot.former)
    change = SecretChange(step, fingerprint("s0"), fingerprint("s1"), b"", b"")
    assert secrets_for_step(started, change, "s1", "") == started


def test_rotation_is_incomplete_until_cluster_file_has_the_new_secret(
    tmp_path: Path,
) -> None:
    folder, using = SecretFolder(tmp_path), RotatedSecrets(("new", "old"), ("old",))
    folder.write_rotated(using)
    (folder.path / "cluster").mkdir()
    with pytest.raises(ConfigError):
        folder.write_rotated(RotatedSecrets(("new",), ("old",)))
    assert folder.read_rotated() == using


def is_trusted(folder: Path, secrets: list[str], trusted: str) -> bool:
    """Return True if a client with the authority of one secret accepts a node with these."""
    made = issue_chain(secrets, "demo", ["localhost"], datetime.now(UTC).timestamp())
    (folder / "node.pem").write_bytes(made.certificate + made.key)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder / "node.pem")
    client = ssl.create_default_context(cadata=derive_client_ca_pems([trusted], "demo").decode())
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = client.wrap_bio(down, up, server_hostname="localhost")
    for side in (asking, server.wrap_bio(up, down, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        asking.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def test_clients_trust_a_node_by_the_first_authority_or_by_the_present_one(tmp_path: Path) -> None:
    found = [is_trusted(tmp_path, ["first", "now"], each) for each in ("first", "now", "other")]
    assert found == [True, True, False]
    assert not is_trusted(tmp_path, ["now"], "first")


@pytest.mark.long
def test_clients_trust_a_node_by_any_authority_of_several_rotations(tmp_path: Path) -> None:
    secrets = [f"s{number}" for number in range(7)]
    assert all(is_trusted(tmp_path, secrets, each) for each in secrets)


def test_the_authorities_suit_keytool_go_and_nss() -> None:
    first, second = x509.load_pem_x509_certificates(derive_client_ca_pems(["old", "new"], "demo"))
    new = x509.load_pem_x509_certificate(derive_client_ca_pems(["new"], "demo"))
    assert first.public_key() == new.public_key()
    assert len({each.serial_number for each in (first, second, new)}) == 3
    assert new.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length is None
    assert new.subject.rfc4514_string() == "CN=dynamo cluster", "existing clients have this name"


def test_a_host_that_joins_after_an_exclusion_is_not_a_recipient() -> None:
    change = SecretChange(ACCEPT, b"old", b"new", b"sealed", b"").exclude("c", "abc")
    assert (change.new, change.sealed_new) == (b"", b"")
    assert change.list_excluded("abcd") == ("c", "d")
    assert change.exclude("b", "abcd").recipients == ("a",)
