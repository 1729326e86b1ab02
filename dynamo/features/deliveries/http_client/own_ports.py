"""The ports of the cluster itself, which no delivery may call."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.settings import Address, Settings


def list_own_ports(settings: Settings, view: ClusterView) -> Iterator[Address]:
    """Yield the addresses of all members, as far as this node knows them."""
    listen, advertise = settings.listen, settings.advertise
    yield from filter(None, (listen.api, listen.cluster, listen.s3, listen.admin, advertise.s3))
    for member in view.members():
        for text in filter(None, (member.api, member.cluster, member.s3)):
            with suppress(ValueError):
                address = Address.parse(text)
                yield address
                if address.host == advertise.cluster.host and listen.cluster.is_wildcard:
                    # The member runs on this machine, and may listen on all interfaces too.
                    yield address._replace(host=listen.cluster.host)
