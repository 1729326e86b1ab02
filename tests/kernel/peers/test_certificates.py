"""The certificates that clients and members see, with real TLS but without a network."""

import os
import re
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from OpenSSL import SSL
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from dynamo.config import build
from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from dynamo.http.certificates import RELOAD_CHECK_S, RENEW_S, BadCertificate, ReloadingCertificate
from dynamo.http.connections import ConnectionTracker
from dynamo.http.optional_tls import FIRST_BYTE_TIMEOUT_S, TLS_REQUIRED_RESPONSE, OptionalTlsFactory
from dynamo.http.tls import TlsAcceptor
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.peers.member_tls import (
    MemberTls,
    PeerRequirements,
    accepts_plaintext,
    make_tls_connection,
    member_certificate,
)
from dynamo.kernel.wire.member_certificates import make_ca_certificate, member_common_name
from dynamo.node.client_ports import client_certificate
from tests.support.logs import hearing

NOW = datetime.now(UTC).timestamp()
LISTEN = {"api": "192.0.2.1:8001", "cluster": "192.0.2.1:7001"}
SECRET = "a secret"


def talk(server: SSL.Context, authority: bytes, host: str) -> str:
    """Connect as a client that trusts `authority`. Return the serial number of the certificate.

    Raise `ssl.SSLError` if the client does not trust the server.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authority.decode())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    from_server, from_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    here = context.wrap_bio(from_server, from_client, server_hostname=host)
    there = SSL.Connection(server, None)
    there.set_accept_state()
    while True:
        try:
            here.do_handshake()
            found: Any = here.getpeercert()
            return str(found["serialNumber"])
        except ssl.SSLWantReadError:
            there.bio_write(from_client.read())
        with suppress(SSL.WantReadError):
            there.do_handshake()
        from_server.write(there.bio_read(1 << 16))


def certificate(clock: Clock, *secrets: str, **sections: Any) -> Any:
    """Return the certificate of a node that derives it from these secrets."""
    config = build({"node": {"name": "n1"}, "listen": LISTEN, **sections})
    own: Any = SimpleNamespace(certificate_secrets=secrets)
    env: Any = SimpleNamespace(reactor=clock, wall_clock=lambda: NOW)
    return client_certificate(config, own, env)


@pytest.mark.parametrize(
    "host", ["192.0.2.1", "127.0.0.1", "::1", "localhost", "n1", "photos.s3.example.com"]
)
def test_clients_trust_a_node_under_all_its_names(host: str) -> None:
    """The name of a bucket may stand before a host name, as S3 clients write it."""
    made = certificate(Clock(), SECRET, advertise={"names": ["s3.example.com"]})
    talk(made.getContext(), derive_client_ca_pems([SECRET], "demo"), host)


def test_clients_do_not_trust_others() -> None:
    made = certificate(Clock(), SECRET)
    for secret, cluster, host in (
        ("another", "demo", "localhost"),
        (SECRET, "another", "localhost"),
        (SECRET, "demo", "n2"),
    ):
        with pytest.raises(ssl.SSLCertVerificationError):
            talk(made.getContext(), derive_client_ca_pems([secret], cluster), host)


def test_clients_know_the_authorities_of_all_secrets_while_a_secret_is_changed() -> None:
    both = derive_client_ca_pems(["old", "new"], "demo")
    for secret in ("old", "new"):
        talk(certificate(Clock(), secret).getContext(), both, "localhost")


def test_a_node_renews_its_own_certificate() -> None:
    clock, authority = Clock(), derive_client_ca_pems([SECRET], "demo")
    made = certificate(clock, SECRET)
    first = talk(made.getContext(), authority, "localhost")
    assert talk(made.getContext(), authority, "localhost") == first
    clock.advance(RENEW_S)
    assert talk(made.getContext(), authority, "localhost") != first


def test_a_name_that_is_no_host_name_does_no_harm() -> None:
    issue_server_certificate(SECRET, "demo", ["Büro 2", "bücher.example", "x" * 100], NOW)


def store(folder: Path, secret: str) -> None:
    """Write a certificate and its key, signed under `secret`, to the operator's files."""
    made = issue_server_certificate(secret, "demo", ["localhost"], NOW)
    (folder / "cert.pem").write_bytes(made.certificate)
    (folder / "key.pem").write_bytes(made.key)
    os.utime(folder / "cert.pem", (len(secret), len(secret)))


def test_new_files_are_used_without_a_restart_and_broken_ones_are_not(tmp_path: Path) -> None:
    store(tmp_path, "old")
    clock, tls = Clock(), {"cert": str(tmp_path / "cert.pem"), "key": str(tmp_path / "key.pem")}
    made = certificate(clock, tls=tls)
    old, newer = (derive_client_ca_pems([secret], "demo") for secret in ("old", "newer"))
    talk(made.getContext(), old, "localhost")
    (tmp_path / "key.pem").write_bytes(
        issue_server_certificate("x", "demo", ["localhost"], NOW).key
    )
    clock.advance(RELOAD_CHECK_S)
    events: list[Any] = []
    with hearing(events.append):
        talk(made.getContext(), old, "localhost")
    assert ["does not belong to" in str(event["why"]) for event in events] == [True]
    store(tmp_path, "newer")
    talk(made.getContext(), old, "localhost")
    clock.advance(RELOAD_CHECK_S)
    talk(made.getContext(), newer, "localhost")


def test_files_that_could_not_be_read_are_read_again_until_they_work(tmp_path: Path) -> None:
    """An operator may give them to the right user, and that does not change what is in them."""
    (file := tmp_path / "cert.pem").touch()
    clock, problems = Clock(), [""]
    loads: list[str] = []

    def load() -> Any:
        loads.append(problems[0])
        if problems[0]:
            raise BadCertificate(problems[0])
        return None, 0.0, b""

    made = ReloadingCertificate([file], load, clock.seconds)
    file.write_bytes(b"new")
    events: list[Any] = []
    with hearing(events.append):
        for problems[0] in ("not readable", "not readable", "", "not asked"):
            clock.advance(RELOAD_CHECK_S)
            made.getContext()
    assert loads == ["", "not readable", "not readable", ""]
    assert [event["log_level"].name for event in events] == ["error", "info"]


def test_a_new_file_with_the_time_of_the_old_one_is_noticed(tmp_path: Path) -> None:
    """Also by asking when the certificate ends, because a client may not come for weeks."""
    store(tmp_path, "old")
    clock, tls = Clock(), {"cert": str(tmp_path / "cert.pem"), "key": str(tmp_path / "key.pem")}
    made, times = certificate(clock, tls=tls), (tmp_path / "cert.pem").stat()
    later = issue_server_certificate("old", "demo", ["localhost"], NOW + 86400)
    for name, data in (("cert.pem", later.certificate), ("key.pem", later.key)):
        before = (tmp_path / name).stat()
        (tmp_path / name).write_bytes(data)
        os.utime(tmp_path / name, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert (tmp_path / "cert.pem").stat().st_mtime_ns == times.st_mtime_ns
    ends = made.expires
    clock.advance(RELOAD_CHECK_S)
    assert made.expires - ends == 86400


@pytest.mark.parametrize("content", [None, b"", b"noise"])
def test_a_node_does_not_start_with_a_broken_certificate(
    tmp_path: Path, content: bytes | None
) -> None:
    store(tmp_path, SECRET)
    if content is None:
        (tmp_path / "cert.pem").unlink()
    else:
        (tmp_path / "cert.pem").write_bytes(content)
    tls = {"cert": str(tmp_path / "cert.pem"), "key": str(tmp_path / "key.pem")}
    with pytest.raises(BadCertificate, match=r"cert\.pem"):
        certificate(Clock(), tls=tls)


def locked(pem: bytes) -> bytes:
    key = load_pem_private_key(pem, None)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"abc"))


def cut_short(pem: bytes) -> bytes:
    first, _, *rest = pem.splitlines(keepends=True)
    return b"".join((first, *rest))


@pytest.mark.parametrize(
    ("changed", "change", "why"),
    [
        ("key", lambda made: locked(made.key), "is encrypted with a passphrase"),
        ("key", lambda made: made.certificate, "has a certificate, but no private key"),
        ("key", lambda made: cut_short(made.key), "has a private key that is damaged"),
        ("cert", lambda made: made.key, "has a private key, but no certificate"),
        ("cert", lambda made: cut_short(made.certificate), "has a certificate that is damaged"),
    ],
)
def test_a_rejection_names_the_setting_the_file_and_the_cause(
    tmp_path: Path, changed: str, change: Callable[[Any], bytes], why: str
) -> None:
    store(tmp_path, SECRET)
    tls = {"cert": str(tmp_path / "cert.pem"), "key": str(tmp_path / "key.pem")}
    Path(tls[changed]).write_bytes(
        change(issue_server_certificate(SECRET, "demo", ["localhost"], NOW))
    )
    with pytest.raises(BadCertificate, match=re.escape(f"tls.{changed}: {tls[changed]} {why}")):
        certificate(Clock(), tls=tls)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_one_file_from_windows_may_have_the_key_and_the_chain_in_any_order(
    tmp_path: Path, encoding: str
) -> None:
    made, ca = (
        issue_server_certificate(SECRET, "demo", ["localhost"], NOW),
        derive_client_ca_pems([SECRET], "demo"),
    )
    file = tmp_path / "all.pem"
    file.write_text((ca + made.key + made.certificate).decode(), encoding, newline="\r\n")
    shown = certificate(Clock(), tls={"cert": str(file), "key": str(file)})
    assert talk(shown.getContext(), ca, "localhost")


# Members.


def member(name: str, *secrets: str) -> MemberTls:
    return MemberTls(secrets, "demo", name, count(2).__next__)


def meet(dialler: IOpenSSLContextFactory, dialled: IOpenSSLContextFactory, expected: str) -> bytes:
    """Connect two members, and return what the second one hears. Raise `SSL.Error` if one of them
    refuses the other."""
    certified = member_common_name(expected) if expected else ""
    here = make_tls_connection(dialler, PeerRequirements(certified, needs_proof=False))
    here.set_connect_state()
    there = make_tls_connection(dialled, PeerRequirements("", needs_proof=False))
    there.set_accept_state()
    for _ in range(4):
        for one, other in ((here, there), (there, here)):
            with suppress(SSL.WantReadError):
                one.do_handshake()
            with suppress(SSL.WantReadError):
                other.bio_write(one.bio_read(1 << 16))
    here.send(b"hello")
    there.bio_write(here.bio_read(1 << 16))
    heard: bytes = there.recv(5)
    return heard


STEPS: list[tuple[Sequence[str], Sequence[str]]] = [
    (["old"], ["old"]),
    (["old"], ["old", "new"]),
    (["old", "new"], ["old", "new"]),
    (["old", "new"], ["new", "old"]),
    (["new", "old"], ["new", "old"]),
    (["new", "old"], ["new"]),
    (["new"], ["new"]),
]


@pytest.mark.parametrize(("one", "other"), STEPS)
def test_members_trust_each_other_at_each_step_of_a_change_of_the_secret(
    one: Sequence[str], other: Sequence[str]
) -> None:
    for first, second in ((one, other), (other, one)):
        for expected in ("n2", ""):
            assert meet(member("n1", *first), member("n2", *second), expected) == b"hello"


def test_member_rejects_unknown_peers_and_wrong_members_at_an_address() -> None:
    with pytest.raises(SSL.Error):
        meet(member("n1", SECRET), member("n2", "a guess"), "")
    with pytest.raises(SSL.Error):
        meet(member("n1", "a guess"), member("n2", SECRET), "")
    with pytest.raises(SSL.Error):
        meet(member("n1", SECRET), member("n3", SECRET), "n2")


# Members whose certificates the operator signs.

OPERATOR = Ed25519PrivateKey.generate()
NAMED = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "our authority")])
BOTH_SIDES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


def sign(
    name: str, key: Ed25519PrivateKey, host: str = "", days: int = 3650, uses: Any = BOTH_SIDES
) -> bytes:
    """Return a certificate of the operator's authority. With the authority's own key, it is that of
    the authority."""
    is_authority = key is OPERATOR
    subject = NAMED if is_authority else x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    made = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(NAMED)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=10))
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
    )
    if host:
        made = made.add_extension(
            x509.SubjectAlternativeName(map(x509.DNSName, host.split())), False
        )
    if not is_authority:
        made = made.add_extension(x509.ExtendedKeyUsage(uses), False)
    return made.sign(OPERATOR, None).public_bytes(Encoding.PEM)


def operated(
    folder: Path,
    member: str,
    clock: Clock | None = None,
    on_new_authorities: Callable[[], None] = lambda: None,
    **signed: Any,
) -> Any:
    """Return what a member shows if the operator signed a certificate `signed` for it.

    Without `signed`, the member only knows the operator's authority, and that of the secret.
    """
    folder = folder / member
    folder.mkdir(exist_ok=True)
    (folder / "ca.pem").write_bytes(sign("", OPERATOR))
    tls = {"ca": str(folder / "ca.pem")}
    if signed:
        key = Ed25519PrivateKey.generate()
        (folder / "cert.pem").write_bytes(sign(key=key, **signed))
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (folder / "key.pem").write_bytes(private)
        tls |= {"cert": str(folder / "cert.pem"), "key": str(folder / "key.pem")}
    else:
        with (folder / "ca.pem").open("ab") as both:
            both.write(make_ca_certificate(SECRET, "demo"))
    cluster = {"secret": SECRET, "tls": tls}
    config = build({"node": {"name": member}, "listen": LISTEN, "cluster": cluster})
    seconds = (clock or Clock()).seconds
    return member_certificate(config, count(2).__next__, seconds, on_new_authorities)


def test_members_show_the_certificates_of_their_operator(tmp_path: Path) -> None:
    """The secret alone is not enough any more. The name may be the common name or a host name."""
    one = operated(tmp_path, "n1", name="n1")
    other = operated(tmp_path, "n2", name="rack 7", host="n2")
    for dialler, dialled, name in ((one, other, "n2"), (other, one, "n1"), (one, other, "")):
        assert meet(dialler, dialled, name) == b"hello"
    for dialler, dialled, name in (
        (one, other, "n3"),
        (one, member("n2", SECRET), "n2"),
        (member("n2", SECRET), one, "n1"),
    ):
        with pytest.raises(SSL.Error):
            meet(dialler, dialled, name)


def test_a_running_cluster_gets_certificates_of_its_operator_one_node_at_a_time(
    tmp_path: Path,
) -> None:
    """First all members trust both authorities. Then each shows the new kind of certificate."""
    derived, between = member("n1", SECRET), operated(tmp_path, "n2")
    clock = Clock()
    done = operated(tmp_path, "n3", clock, name="n3")
    trusted = tmp_path / "n3" / "ca.pem"
    trusted.write_bytes(trusted.read_bytes() + make_ca_certificate(SECRET, "demo"))
    clock.advance(RELOAD_CHECK_S)
    for one, other, name in (
        (derived, between, "n2"),
        (between, derived, "n1"),
        (between, done, "n3"),
        (done, between, "n2"),
    ):
        assert meet(one, other, name) == b"hello"


def test_members_hear_of_new_authorities_but_not_of_a_renewed_certificate(tmp_path: Path) -> None:
    """Then they prove themselves again, also on connections that are open."""
    clock, heard = Clock(), Deferred[None]()
    made = operated(tmp_path, "n1", clock, lambda: heard.callback(None), name="n1")
    trusted = tmp_path / "n1" / "ca.pem"
    present = trusted.read_bytes()
    operated(tmp_path, "n1", name="n1")
    trusted.write_bytes(present)
    clock.advance(RELOAD_CHECK_S)
    made.getContext()
    assert not heard.called
    trusted.write_bytes(present + make_ca_certificate(SECRET, "demo"))
    clock.advance(RELOAD_CHECK_S)
    made.getContext()
    assert heard.called


@pytest.mark.parametrize(
    ("signed", "why"),
    [
        ({"name": "n2"}, "does not contain the name of this node, 'n1'"),
        ({"name": "n1", "days": -1}, "It has expired."),
        ({"name": "n1", "uses": BOTH_SIDES[:1]}, "Allow serverAuth and clientAuth"),
    ],
)
def test_a_member_does_not_start_with_a_certificate_that_others_reject(
    tmp_path: Path, signed: dict[str, Any], why: str
) -> None:
    with pytest.raises(BadCertificate, match=re.escape(why)):
        operated(tmp_path, "n1", **signed)


def test_the_secret_alone_is_not_enough_if_the_operator_signs_certificates() -> None:
    """Without them, a member that does not advertise TLS may sign its requests instead."""
    old = MemberRecord("n2", 1, "192.0.2.2:7001", 1)
    assert not old.speaks_tls
    files = {"ca": "ca.pem", "cert": "cert.pem", "key": "key.pem"}
    for tls, plain in ((None, True), ({"ca": "ca.pem"}, True), (files, False)):
        config = build({"listen": LISTEN, "cluster": {"secret": SECRET, "tls": tls}})
        assert accepts_plaintext(config.cluster, [old]) is plain
        assert not accepts_plaintext(config.cluster, [])


# One port for both.


class Echo(Protocol):
    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.transport.write(data)


def connect(listener: OptionalTlsFactory) -> tuple[Any, StringTransport]:
    wire = StringTransport()
    wire.protocol = listener.buildProtocol(None)  # type: ignore[attr-defined]
    wire.protocol.makeConnection(wire)  # type: ignore[attr-defined]
    return wire, wire


def listen(clock: Clock, accepts_plaintext: bool = True, limit: int = 10) -> OptionalTlsFactory:
    echo, tls = Factory.forProtocol(Echo), TlsAcceptor(member("n1", SECRET))
    return OptionalTlsFactory(
        echo, tls, clock, lambda: accepts_plaintext, ConnectionTracker(clock, limit)
    )


@pytest.mark.parametrize("accepts_plaintext", [True, False])
def test_first_byte_distinguishes_plaintext_from_tls(accepts_plaintext: bool) -> None:
    listener = listen(Clock(), accepts_plaintext)
    plain, _ = connect(listener)
    plain.protocol.dataReceived(b"GET / HTTP/1.1\r\n")
    assert plain.value() == (b"GET / HTTP/1.1\r\n" if accepts_plaintext else TLS_REQUIRED_RESPONSE)
    assert plain.disconnecting is not accepts_plaintext
    secured, _ = connect(listener)
    secured.protocol.dataReceived(b"\x16\x03")
    assert not secured.disconnected


def test_silent_connections_are_closed_after_a_while_or_if_there_are_too_many() -> None:
    clock = Clock()
    listener = listen(clock, limit=10)
    wires = [connect(listener)[0] for _ in range(12)]
    assert [wire.disconnected for wire in wires[:4]] == [True, True, False, False]
    wires[2].protocol.dataReceived(b"x")
    clock.advance(FIRST_BYTE_TIMEOUT_S)
    assert [wire.disconnected for wire in wires].count(False) == 1
    assert listener.connections.open == {}
