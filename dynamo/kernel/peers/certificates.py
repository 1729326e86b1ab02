"""Chooses the certificate that other members see: the operator's, or one made from the secret."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from OpenSSL import crypto

from dynamo.http.certificates import (
    BadCertificate,
    FileCertificate,
    Loaded,
    explain_refusal,
    read_chain,
    read_pair,
    read_pem_file,
)
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.hosts import host_of
from dynamo.kernel.peers.member_tls import MemberTls, certified_names, member_context
from dynamo.kernel.settings import ClusterConfig, Settings
from dynamo.kernel.wire.member_certificates import certified_name, certify
from dynamo.text.pem import CertificateWithKey

_WRONG_TIME = (9, 10)
"""OpenSSL's codes for a certificate that has not begun, and for one that has ended."""

_UNSIGNED = (2, 7, 18, 19, 20, 21)
"""OpenSSL's codes for a certificate whose chain leads to none of the authorities."""


def member_certificate(
    config: Settings,
    serial: Callable[[], int],
    seconds: Callable[[], float],
    on_new_authorities: Callable[[], None] = lambda: None,
) -> FileCertificate | MemberTls | None:
    """Return the certificate that other nodes see, or None if the cluster has no secret.

    `serial()` returns a random number above 1, and `seconds` is a monotonic clock.
    `on_new_authorities` is called when the operator's file with the authorities has changed. Raise
    `BadCertificate` if the operator's files do not work.
    """
    cluster, name = config.cluster, config.node.name
    if not cluster.secrets:
        return None
    if cluster.tls.ca is None:
        return MemberTls(cluster.secrets, cluster.name, name, serial)
    files = [cluster.tls.ca]
    if cluster.tls.cert is not None and cluster.tls.key is not None:
        files += [cluster.tls.cert, cluster.tls.key]
    derived = certify(cluster.secrets[0], cluster.name, name, serial())
    load = partial(_load_for_members, files, name, derived)
    return FileCertificate(files, load, seconds, on_new_authorities)


def takes_plain(cluster: ClusterConfig, members: Iterable[MemberRecord]) -> bool:
    """Return True if some of these members may still talk without TLS.

    They have an earlier version, or the cluster is being given a secret. If the operator signs the
    certificates, all members need one. Otherwise somebody with the secret could claim to be such a
    member.
    """
    if cluster.tls.cert is not None:
        return False
    return cluster.accepts_open or any(
        member.is_running and not member.speaks_tls for member in members
    )


def _load_for_members(files: Sequence[Path], name: str, derived: CertificateWithKey) -> Loaded:
    """Load the authorities of all members, and the certificate of the member `name`.

    `files` are those in `cluster.tls`. If it only has the authorities, the member shows the
    certificate `derived`. Raise `BadCertificate` if others would refuse the certificate.
    """
    authorities, own = read_pem_file("cluster.tls.ca", files[0], read_chain), files[1:]
    shown = read_pair("cluster.tls", *own) if own else derived
    with explain_refusal("cluster.tls"):
        context = member_context(shown, authorities)
        certificate, *chain = x509.load_pem_x509_certificates(shown.certificate)
    where = (
        f"cluster.tls.cert: {files[1]}"
        if own
        else "cluster.tls.ca: The certificate that is made from the cluster's secret"
    )
    store = context.get_cert_store()
    assert store is not None
    try:
        crypto.X509StoreContext(
            store,
            crypto.X509.from_cryptography(certificate),
            [crypto.X509.from_cryptography(each) for each in chain],
        ).verify_certificate()
    except crypto.X509StoreContextError as error:
        if error.errors[0] in _WRONG_TIME:
            why = "It has ended or not begun, or its authority has. Check the clock, or renew it."
        elif own and error.errors[0] not in _UNSIGNED:
            why = f"OpenSSL says: {error.errors[2]}."
        elif own:
            why = "No authority in that file has signed it. Add the one that has."
        else:
            why = "Add the content of secrets/members.pem to that file."
        raise BadCertificate(f"{where} is not valid under {files[0]}. {why}") from None
    if certified_name(name) not in certified_names(certificate):
        raise BadCertificate(
            f"{where} does not contain the name of this node, {host_of(name)!r}, as its common "
            "name or as a host name."
        )
    if not _is_for_both_sides(certificate):
        raise BadCertificate(
            f"{where} is not for both sides of a connection. Allow serverAuth and clientAuth."
        )
    return context, certificate.not_valid_after_utc.timestamp(), authorities


def _is_for_both_sides(certificate: x509.Certificate) -> bool:
    """Return True if the certificate may be used by the client and by the server."""
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    return {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= set(usage)
